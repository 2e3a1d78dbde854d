import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { createRequire } from 'node:module'
import { type AddressInfo, connect } from 'node:net'
import { text } from 'node:stream/consumers'
import test from 'ava'
import { Cluster } from '../../ts/index.ts'
import { routes } from '../../ts/operation/http/routes.ts'
import { keyId } from '../../ts/operation/operator/key-id.ts'
import { ask, collect, type Line } from '../support/http.ts'
import { staggerTests } from '../support/stagger.ts'

const [token, readToken] = ['token-that-may-change', 'token-that-may-only-read']
const bearer = (secret: string) => ({ authorization: `Bearer ${secret}` })
const JSON_TYPE = { 'content-type': 'application/json' }
const changes = routes
  .filter(({ method }) => method !== 'GET')
  .map(({ method, at }) => ({ method, at, path: at.endsWith('/') ? `${at}x` : at }))
const codes = (cluster: Cluster) => cluster.health().problems.map(({ code }) => code)

staggerTests()

test('a cross-origin request cannot make changes, however it is authorized', async (t) => {
  await using a = await Cluster.start({ logger: {} })
  const foreign = [
    { origin: 'https://other.example', 'sec-fetch-site': 'cross-site' },
    { origin: 'https://other.example' },
    { origin: 'null' },
    { 'sec-fetch-site': 'cross-site' },
    { origin: 'https://blog.shop.example', 'sec-fetch-site': 'same-site' },
  ]
  for (const options of [{}, { token }, { authorize: () => true }]) {
    const { port } = await a.listen({ port: 0, ...options })
    for (const { method, path } of changes) {
      for (const from of foreign) {
        const headers = { ...bearer(token), ...JSON_TYPE, ...from }
        const body = method === 'DELETE' ? undefined : { value: 1 }
        t.is(
          (await ask(port, path, { method, headers, body })).status,
          403,
          `${method} ${path} ${JSON.stringify(from)}`,
        )
      }
    }
  }
  t.is(a.state.size, 0)
  t.true(a.health().live)
})

test('same-origin and allowed origins can make changes with a JSON body, even behind a proxy', async (t) => {
  await using a = await Cluster.start()
  const { port, url } = await a.listen({
    port: 0,
    authorize: () => true,
    allowedOrigins: ['https://Admin.example:443/'],
  })
  const post = async (headers: Record<string, string>) =>
    (await ask(port, '/v1/broadcast/t', { method: 'POST', headers, body: { value: 1 } })).status
  const own: Record<string, string>[] = [
    { origin: url },
    { origin: 'https://shop.example', 'sec-fetch-site': 'same-origin' },
    { origin: 'http://shop.example', 'x-forwarded-host': 'shop.example' },
    { origin: 'https://admin.example', 'sec-fetch-site': 'cross-site' },
  ]
  for (const from of own) {
    t.is(await post({ ...from, ...JSON_TYPE }), 200)
    t.is(await post(from), 415)
    for (const type of ['text/plain', 'text/plain; application/json', 'application/x-www-form-urlencoded'])
      t.is(await post({ ...from, 'content-type': type }), 415)
  }
  t.is(await post({ 'content-type': 'application/x-www-form-urlencoded' }), 200, 'curl -d')
  t.is(await post({ origin: 'https://admin.example.other.example', ...JSON_TYPE }), 403)
  for (const wrong of ['*', 'null', 'admin.example', 'https://*.example', 'https://a.example/path'])
    await t.throwsAsync(a.requestHandler({ token, allowedOrigins: [wrong] }), { code: 'ERR_HEARSAY_OPTION' })
})

test('without a token, a request with a known proxy header is rejected', async (t) => {
  await using a = await Cluster.start()
  const { port } = await a.listen({ port: 0 })
  const status = async (headers: Record<string, string>) => (await ask(port, '/v1/state', { headers })).status
  const names =
    'Via Forwarded X-Forwarded-For X-Forwarded-Host X-Forwarded-Proto X-Forwarded-Port X-Real-IP CF-Connecting-IP True-Client-IP Fastly-Client-IP X-Azure-ClientIP X-Envoy-External-Address CDN-Loop X-Original-Forwarded-For'
  for (const name of names.split(' ')) t.is(await status({ [name]: 'x' }), 403, name)
  t.is(await status({ 'sec-fetch-site': 'cross-site' }), 403)
  t.is(
    await status({ 'sec-fetch-site': 'none', traceparent: 'x', 'x-request-id': 'x', 'user-agent': 'x' }),
    200,
  )
})

test('HTTP/1.0, as from a plain nginx, needs a token except for probes', async (t) => {
  await using a = await Cluster.start()
  const [open, guarded] = [await a.listen({ port: 0 }), await a.listen({ port: 0, token })]
  const get = (port: number, path: string) => {
    const socket = connect(port, '127.0.0.1')
    socket.write(`GET ${path} HTTP/1.0\r\nHost: 127.0.0.1:${port}\r\nAuthorization: Bearer ${token}\r\n\r\n`)
    return text(socket)
  }
  t.regex(await get(open.port, '/v1/state'), /^HTTP\/1.1 403 .*set the option token/s)
  t.regex(await get(open.port, '/healthz'), /^HTTP\/1.1 200 /)
  t.regex(await get(guarded.port, '/v1/state'), /^HTTP\/1.1 200 /)
})

test('a member with keys, and every requestHandler, needs a credential', async (t) => {
  await using plain = await Cluster.start()
  await using keyed = await Cluster.start({ keys: [randomBytes(32)] })
  const calls = [
    (options: object) => keyed.listen({ port: 0, ...options }),
    (options: object) => keyed.requestHandler(options),
    (options: object) => plain.requestHandler(options),
  ]
  const code = 'ERR_HEARSAY_OPTION'
  for (const call of calls) {
    for (const options of [{}, { token: undefined }, { readToken: undefined, authorize: undefined }])
      await t.throwsAsync(call(options), { code, message: /^token is needed: .*option token.*HEARSAY_TOKEN/ })
    for (const options of [{ token: 'x'.repeat(15) }, { token, readToken: 'x'.repeat(15) }])
      await t.throwsAsync(call(options), { code, message: /oken must have at least 16 .*openssl rand/ })
    for (const options of [{ token: 'x'.repeat(16) }, { readToken }, { authorize: () => true }])
      await t.notThrowsAsync(call(options))
  }
  const { port } = await keyed.listen({ port: 0, readToken })
  t.deepEqual([(await ask(port, '/healthz')).status, (await ask(port, '/v1/state')).status], [200, 401])
})

test('without keys, listen() serves local callers, even if its token is unset', async (t) => {
  const lines: Line[] = []
  await using a = await Cluster.start({ logger: collect(lines) })
  const warned = () => lines.filter(({ level }) => level === 'warn').map(({ fields }) => fields.option)
  t.is((await ask((await a.listen({ port: 0 })).port, '/v1/state')).status, 200)
  t.deepEqual(warned(), [])
  t.is((await ask((await a.listen({ port: 0, token: undefined })).port, '/v1/state')).status, 200)
  t.deepEqual(warned(), ['token'])
  // The member cannot get keys later, which these servers would bypass.
  await t.throwsAsync(a.rotateKeys([randomBytes(32)]), { code: 'ERR_HEARSAY_KEYS' })
})

test('only the result true of authorize admits a request', async (t) => {
  await using a = await Cluster.start({ logger: {} })
  let result: unknown
  const { port } = await a.listen({ port: 0, authorize: async () => result as boolean })
  const put = () => ask(port, '/v1/state/k', { method: 'PUT', body: { value: 1 } })
  for (result of [{ ok: false }, [], new Response(null, { status: 401 }), new Error('denied'), 'false', 1])
    t.like(await put(), {
      status: 403,
      json: { error: { message: 'not authorized: authorize must return true' } },
    })
  for (result of [false, undefined, null])
    t.like(await put(), { status: 403, json: { error: { message: 'not authorized' } } })
  t.is(a.state.size, 0)
  result = true
  t.is((await put()).status, 200)
})

test('clients that disconnect while authorize runs do not fill the event stream', async (t) => {
  await using a = await Cluster.start({ logger: {} })
  const closed: Promise<unknown>[] = []
  const { port } = await a.listen({
    port: 0,
    async authorize({ headers, socket }) {
      if (headers.cookie !== 'impatient') return true
      closed.push(once(socket.destroy(), 'close'))
      await closed.at(-1)
      return true
    },
  })
  for (let n = 0; n < 100; n++)
    await t.throwsAsync(ask(port, '/v1/events', { headers: { cookie: 'impatient' } }))
  await Promise.all(closed)
  t.is((await ask(port, '/v1/events', { skipsAnswer: true })).status, 200)
})

test('the read token reads everything and changes nothing', async (t) => {
  await using a = await Cluster.start({ logger: {} })
  a.state.set('x', 'before')
  const headers = bearer(readToken)
  for (const options of [{}, { token }, { authorize: () => true }]) {
    const { port } = await a.listen({ port: 0, readToken, ...options })
    for (const path of ['/metrics', '/v1/info', '/v1/members', '/v1/state/x', '/v1/keys', '/v1/locks'])
      t.is((await ask(port, path, { headers })).status, 200, path)
    for (const { method, path } of changes)
      t.like(await ask(port, path, { method, headers }), {
        status: 403,
        json: { error: { message: 'this token is read-only' } },
      })
    const anonymous = await ask(port, '/v1/state/other', { method: 'DELETE' })
    t.is(anonymous.status, 'authorize' in options ? 200 : 401)
    const full = await ask(port, '/v1/state/other', { method: 'DELETE', headers: bearer(token) })
    t.is(full.status, Object.keys(options).length === 0 ? 401 : 200)
  }
  t.is(a.state.get('x'), 'before')
  t.deepEqual(codes(a), [])
  await t.throwsAsync(a.listen({ port: 0, token, readToken: token }), {
    message: 'readToken must differ from token',
  })
})

test('every change over HTTP is logged, without values and secrets', async (t) => {
  const lines: Line[] = []
  await using a = await Cluster.start({ keys: [randomBytes(32)], logger: collect(lines) })
  const { port } = await a.listen({ port: 0, token, readToken, allowBackup: true })
  const headers = bearer(token)
  const key = randomBytes(32)
  const logged = (message: string) =>
    lines.filter((line) => line.message === message).map(({ fields }) => fields)
  await ask(port, '/v1/state', { headers })
  await ask(port, '/v1/state/k', { method: 'PUT', headers, body: { value: 'SECRET' } })
  await ask(port, '/v1/keys', {
    method: 'POST',
    headers,
    body: { change: 'install', key: key.toString('base64') },
  })
  await ask(port, '/v1/keys', {
    method: 'POST',
    headers,
    body: { change: 'use', id: key.toString('base64') },
  })
  t.like(logged('change requested over HTTP'), [
    { method: 'PUT', route: '/v1/state/', target: 'k', credential: 'token', remoteAddress: '127.0.0.1' },
    { route: '/v1/keys', change: 'install', keyId: keyId(key) },
    { route: '/v1/keys', change: 'use', keyId: undefined },
  ])
  t.like(logged('change over HTTP failed'), [{ change: 'use', status: 409 }])
  for (let n = 0; n < 5; n++) await ask(port, '/v1/leave', { method: 'POST', headers: bearer(readToken) })
  t.deepEqual(
    logged('change over HTTP denied').map(({ status }) => status),
    [403],
  )
  for (const secret of ['SECRET', token, readToken, key.toString('base64')])
    t.false(JSON.stringify(lines).includes(secret))

  lines.length = 0
  for (const { method, path } of changes) await ask(port, path, { method, headers, skipsAnswer: true })
  t.deepEqual(
    logged('change requested over HTTP').map(({ method, route }) => [method, route]),
    changes.map(({ method, at }) => [method, at]),
  )
})

test('an error in authorize is logged but not sent, and weak settings cause one warning each', async (t) => {
  const lines: Line[] = []
  await using a = await Cluster.start({ logger: collect(lines) })
  const error = new Error('postgres://app:SECRET@db')
  const failing = await a.listen({ port: 0, authorize: () => Promise.reject(error) })
  const vague = await a.listen({ port: 0, authorize: () => ({ ok: false }) as never })
  const short = await a.listen({ port: 0, token: 'x' })
  for (const _ of [1, 2]) {
    t.like(await ask(failing.port, '/v1/info'), {
      status: 500,
      json: { error: { message: 'the request could not be authorized' } },
    })
    t.is((await ask(vague.port, '/v1/info')).status, 403)
    t.is((await ask(short.port, '/v1/info', { headers: bearer('x') })).status, 200)
  }
  const warnings = lines.filter(({ level }) => level === 'warn')
  t.deepEqual(
    warnings.map(({ message }) => message),
    [
      'an HTTP token has fewer than 16 characters',
      'authorize threw an error',
      'authorize did not return a boolean',
    ],
  )
  t.is(warnings[1]?.fields.err, error)
})

test('the internal operator topic cannot be reached over HTTP', async (t) => {
  await using a = await Cluster.start({ keys: [randomBytes(32)] })
  const { port } = await a.listen({ port: 0, token })
  const headers = bearer(token)
  const body = { value: { install: randomBytes(32).toString('base64') } }
  for (const route of ['broadcast', 'query'])
    t.is(
      (await ask(port, `/v1/${route}/%00hearsay%2Foperator`, { method: 'POST', headers, body })).status,
      400,
    )
  t.is((await ask(port, '/v1/keys', { headers })).json.keys.length, 1)
})

test("no spelling of a path gets past the application's guard", async (t) => {
  await using a = await Cluster.start({ logger: {} })
  a.state.set('k', 1)
  const options = { authorize: () => true }
  const routed = await a.requestHandler({ ...options, path: '/cluster' })
  const express = createRequire(import.meta.url)('express')
  const guard =
    (isGuarded = (_url: string) => true) =>
    (request: IncomingMessage, response: ServerResponse, next: () => void) =>
      isGuarded(request.url ?? '') && request.headers.cookie !== 'admin'
        ? response.writeHead(401).end()
        : next()
  const apps = {
    prefix: express().use('/cluster', guard()).use(routed),
    route: express()
      .use('/cluster/v1/state', guard())
      .use('/cluster', await a.requestHandler(options)),
    raw: express().use(
      guard((url) => url.startsWith('/cluster')),
      routed,
    ),
    normalized: express().use(
      guard((url) => new URL(url, 'http://a').pathname.startsWith('/cluster')),
      routed,
    ),
  }
  const prefixes = [
    '/cluster',
    '/./cluster',
    '/a/../cluster',
    '/%2e/cluster',
    '//a/cluster',
    '/\\a/cluster',
    'http://a/cluster',
    '/cluster/.',
    '/cluster/a/%2E.',
    '/cluster//a',
  ]
  const paths = [
    ...prefixes.map((prefix) => `${prefix}/v1/state/k`),
    '/cluster\\v1/state/k',
    '/cluster/v1\\state/k',
    '/cluster/v1/state/../../../k',
    '/cluster/v1/state/..\\..\\..\\k',
  ]
  for (const [name, app] of Object.entries(apps)) {
    const server = app.listen(0, '127.0.0.1')
    t.teardown(() => void server.close())
    await once(server, 'listening')
    const { port } = server.address() as AddressInfo
    t.is((await ask(port, '/cluster/v1/state/k', { headers: { cookie: 'admin' } })).status, 200, name)
    for (const path of paths) {
      const { status } = await ask(port, path, { method: 'PUT', body: { value: 2 } })
      t.true([400, 401, 404].includes(status), `${name}: ${path} got ${status}`)
    }
  }
  t.deepEqual(a.state.entries(), [['k', 1]])
})
