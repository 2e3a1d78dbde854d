import { createServer, type IncomingMessage } from 'node:http'
import { type AddressInfo, connect } from 'node:net'
import { setImmediate, setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
// @ts-expect-error: its types are a package of their own
import express from 'express'
import fastify from 'fastify'
import { Log } from '../../ts/common/log.ts'
import { Cluster, type HearsayError, type ListenOptions } from '../../ts/index.ts'
import { child } from '../support/child.ts'
import { ask } from '../support/http.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION } from '../support/steady.ts'
import { until } from '../support/until.ts'

type Events = [type: string, data: Record<string, unknown>][]

/**
 * Opens an event stream and resolves once it has started. `found` resolves with its events when `enough`
 * returns true or the stream ends.
 */
async function follow(
  url: string,
  enough: (type: string, data: Events[0][1]) => boolean,
  init: RequestInit = {},
): Promise<{ found: Promise<Events> }> {
  const ended = new AbortController()
  const { body } = await fetch(url, { ...init, signal: ended.signal })
  const read = async (): Promise<Events> => {
    const found: Events = []
    let text = ''
    for await (const chunk of body as unknown as AsyncIterable<Uint8Array>) {
      text += Buffer.from(chunk).toString('utf8')
      const parts = text.split('\n\n')
      text = parts.pop() ?? ''
      for (const part of parts) {
        const [, type, data] = /^event: (.*)\ndata: (.*)$/.exec(part) ?? []
        if (type === undefined || data === undefined) continue
        const event: Events[0] = [type, JSON.parse(data)]
        found.push(event)
        if (enough(...event)) return found
      }
    }
    return found
  }
  return { found: read().finally(() => ended.abort()) }
}

async function refused(
  t: ExecutionContext,
  cluster: Cluster,
  options: ListenOptions,
  message: RegExp,
): Promise<void> {
  const error = (await t.throwsAsync(cluster.listen(options))) as HearsayError
  t.regex(error.message, message)
  t.true(['ERR_HEARSAY_OPTION', 'ERR_HEARSAY_BIND'].includes(error.code))
}

staggerTests()

test('the health, readiness, metrics, members, state, ring and info routes work', async (t) => {
  await using tc = await createSteadyCluster(2, (i) => ({ tags: { role: i === 0 ? 'api' : 'db' } }))
  const [a] = tc.clusters as [Cluster, Cluster]
  const { port, url } = await a.listen({ port: 0 })
  t.is(url, `http://127.0.0.1:${port}`)
  t.like(await ask(port, '/healthz'), { status: 200, text: 'ok\n' })
  t.like(await ask(port, '/readyz'), { status: 200, text: 'ready\n' })
  t.is((await ask(port, '/readyz?members=2')).status, 200)
  t.is((await ask(port, '/readyz?members=3')).status, 503)
  t.is((await ask(port, '/readyz?members=x')).status, 400)
  const metrics = await ask(port, '/metrics')
  t.regex(metrics.headers['content-type'] ?? '', /^text\/plain; version=0\.0\.4/)
  t.regex(metrics.text, /^hearsay_members\{liveness="alive"\} 2$/m)

  const { json } = await ask(port, '/v1/members')
  t.deepEqual(
    json.members.map((member: { name: string }) => member.name),
    ['m0', 'm1'],
  )
  t.is((await ask(port, '/v1/members?tag=role=db')).json.members.length, 1)
  t.is((await ask(port, '/v1/members?status=dead')).json.members.length, 0)
  t.is((await ask(port, '/v1/members?status=gone')).status, 400)
  t.like((await ask(port, '/v1/info')).json, { name: 'm0', node: process.version, health: { healthy: true } })
  t.is((await ask(port, '/v1/health')).json.healthy, true)

  const put = await ask(port, '/v1/state/flags%2Fbeta', { method: 'PUT', body: { value: { on: true } } })
  t.is(put.status, 200)
  t.deepEqual(a.state.get('flags/beta'), { on: true })
  t.deepEqual((await ask(port, '/v1/state/flags/beta')).json, { key: 'flags/beta', value: { on: true } })
  for (const key of ['flags/a', 'x', '..', 'ü/🙂']) a.state.set(key, key)
  t.deepEqual((await ask(port, '/v1/state?prefix=flags/&limit=1')).json, {
    keys: ['flags/a'],
    more: true,
    size: 2,
    stored: 5,
  })
  t.deepEqual((await ask(port, '/v1/state?prefix=flags/&after=flags/a')).json.keys, ['flags/beta'])
  t.like((await ask(port, '/v1/state?prefix=flags/&countMax=1')).json, {
    keys: ['flags/a', 'flags/beta'],
    size: 1,
  })
  t.is((await ask(port, '/v1/state/?name=..')).json.value, '..')
  t.is((await ask(port, `/v1/state/${encodeURIComponent('ü/🙂')}`)).json.value, 'ü/🙂')
  t.is((await ask(port, '/v1/state/flags/a', { method: 'DELETE' })).json.deleted, true)
  t.is((await ask(port, '/v1/state/flags/a')).status, 404)
  t.is((await ask(port, '/v1/state/x', { method: 'PUT', body: '{' })).status, 400)
  t.is((await ask(port, '/v1/state/x', { method: 'PUT', body: {} })).status, 400)
  t.is((await ask(port, '/v1/state/x', { method: 'PUT', body: { value: 1, ttlMs: -1 } })).status, 400)
  for (const wrong of [{ ephemeral: 1 }, { ephemeral: true, ttlMs: 1_000 }]) {
    t.is((await ask(port, '/v1/state/x', { method: 'PUT', body: { value: 1, ...wrong } })).status, 400)
  }
  const ephemeral = { method: 'PUT', body: { value: 1, ephemeral: true } }
  t.is((await ask(port, '/v1/state/online/1', ephemeral)).status, 200)
  await tc.converged()
  t.is(tc.clusters[1]?.state.get('online/1'), 1)
  t.is((await ask(port, `/v1/state/${'k'.repeat(600)}`, { method: 'PUT', body: { value: 1 } })).status, 400)
  t.is((await ask(port, '/v1/state/%ff')).status, 400)
  for (const malformed of ['//', 'http://a:b/']) t.is((await ask(port, malformed)).status, 400, malformed)

  const owners = (await ask(port, '/v1/ring/user:42?owners=2')).json.owners
  t.deepEqual(owners, a.ring().owners('user:42', 2))
  t.deepEqual((await ask(port, '/v1/ring/user:42?tag=role=db')).json.owners, ['m1'])

  t.is((await ask(port, '/v1/nothing')).status, 404)
  const post = await ask(port, '/v1/members', { method: 'POST' })
  t.is(post.status, 405)
  t.is(post.headers.allow, 'GET')
  t.is((await ask(port, '/metrics', { method: 'HEAD' })).text, '')
})

test('broadcast, query and force-leave work over HTTP', async (t) => {
  await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
  const [a, b] = tc.clusters as [Cluster, Cluster, Cluster]
  const { port, url } = await a.listen({ port: 0 })
  const heard = new Promise((resolve) => b.subscribe('hi', resolve))
  const sent = await ask(port, '/v1/broadcast/hi', { method: 'POST', body: { value: { n: 1 } } })
  t.deepEqual(sent.json.reached, { members: 3, of: 3 })
  t.deepEqual(await heard, { n: 1 })

  b.respond('sum', (numbers) => (numbers as number[]).reduce((x, y) => x + y, 0))
  a.respond('sum', () => {
    throw new Error('no <b>sum</b> here')
  })
  const answers = await follow(`${url}/v1/query/sum`, (type) => type === 'end', {
    method: 'POST',
    body: JSON.stringify({ value: [1, 2] }),
  })
  const by = new Map((await answers.found).map(([, data]) => [data.from, data]))
  t.is(by.get('m1')?.value, 3)
  t.like(by.get('m0')?.error, { code: 'ERR_HEARSAY_RESPONDER', message: 'no <b>sum</b> here' })

  const long = await ask(port, `/v1/query/${'t'.repeat(1_000)}`, { method: 'POST', body: { value: 1 } })
  t.is(long.status, 400)
  t.is(long.json.error.code, 'ERR_HEARSAY_TOPIC')

  const alive = await ask(port, '/v1/force-leave/m2', { method: 'POST' })
  t.is(alive.status, 400)
  t.regex(alive.json.error.message, /not dead/)
  t.is((await ask(port, '/v1/force-leave/nobody', { method: 'POST' })).status, 404)
  await tc.kill(2)
  await until(() => a.member('m2')?.liveness === 'dead' && b.member('m2')?.liveness === 'dead', {
    everyMs: 50,
  })
  t.is((await ask(port, '/v1/force-leave/m2', { method: 'POST' })).status, 200)
  await until(() => b.member('m2')?.liveness === 'left')
  t.is(a.member('m2')?.liveness, 'left')
})

test('the event stream starts with a snapshot, and watch streams key changes', async (t) => {
  await using tc = await createSteadyCluster(2, { tags: { note: '</script>\n<b>' } })
  const [a] = tc.clusters as [Cluster, Cluster]
  const { url } = await a.listen({ port: 0 })
  const seen = await follow(`${url}/v1/events?log&samples`, (type) => type === 'memberJoined')
  // On a busy machine, a round can end without answers.
  let answers = 0
  const reports = await follow(`${url}/v1/events?samples`, (type, data) => {
    if (type === 'report' && 'value' in data) answers++
    return type === 'reported' && answers >= 2
  })
  const changes = await follow(`${url}/v1/watch/a/`, (type) => type === 'delete')
  // Without `no-transform`, compression middleware would buffer the stream.
  const { headers, body } = await fetch(`${url}/v1/events`)
  t.regex(headers.get('cache-control') ?? '', /no-transform/)
  await body?.cancel()
  await tc.add()
  a.state.set('b', 1)
  a.state.set('a/x', 1)
  a.state.delete('a/x')
  const found = await seen.found
  t.is(found[0]?.[0], 'snapshot')
  t.is((found[0]?.[1].members as unknown[] | undefined)?.length, 2)
  t.is((found.at(-1)?.[1].member as { name: string } | undefined)?.name, 'm2')
  t.true(found.some(([type]) => type === 'sample'))
  t.true(found.some(([type, data]) => type === 'log' && data.message === 'memberJoined'))
  t.deepEqual(
    (await changes.found).map(([type, data]) => [type, data.key]),
    [
      ['set', 'a/x'],
      ['delete', 'a/x'],
    ],
  )
  const answered = (await reports.found).filter(([type, data]) => type === 'report' && 'value' in data)
  t.true(answered.length >= 2)
  for (const [, data] of answered) t.regex((data.value as { version: string }).version, /^\d+\.\d+/)
})

test('without a token, only local requests that are not cross-site are served', async (t) => {
  await using a = await Cluster.start()
  const { port } = await a.listen({ port: 0 })
  t.is((await ask(port, '/v1/info', { headers: { host: `localhost:${port}` } })).status, 200)
  const denied = {
    'a name that was made to lead here': { host: 'evil.example' },
    'a proxy': { 'x-forwarded-for': '192.0.2.1' },
    'another page': { origin: 'https://evil.example' },
    'a page without an origin': { origin: 'null' },
  }
  for (const [name, headers] of Object.entries(denied)) {
    const { status, json } = await ask(port, '/v1/leave', { method: 'POST', headers })
    t.is(status, 403, name)
    t.is(json.error.code, 'HTTP_403')
  }
  t.is((await ask(port, '/healthz', { headers: { host: '10.0.0.1' } })).status, 200)
  t.is(a.size, 1)
})

test('data routes require the exact token', async (t) => {
  await using a = await Cluster.start({ logger: {} })
  await refused(t, a, { host: '0.0.0.0', port: 0 }, /token is needed: other machines can reach 0\.0\.0\.0/)
  const { port } = await a.listen({ port: 0, token: 'let-me-in' })
  for (const path of ['/v1/info', '/v1/events', '/metrics', '/v1/state/x']) {
    const { status, headers } = await ask(port, path)
    t.is(status, 401, path)
    t.regex(headers['www-authenticate'] ?? '', /^Bearer/)
  }
  const by = (authorization: string) => ask(port, '/v1/info', { headers: { authorization } })
  for (const wrong of ['Bearer let-me', 'Bearer let-me-in-', 'Basic let-me-in', 'Bearer', 'let-me-in']) {
    t.is((await by(wrong)).status, 401, wrong)
  }
  t.is((await by('Bearer let-me-in')).status, 200)
  t.is((await by('bearer  let-me-in ')).status, 200)
  for (const open of ['/', '/healthz', '/readyz']) t.is((await ask(port, open)).status, 200, open)
})

test('listen() names an invalid option, and the address of a port in use', async (t) => {
  await using a = await Cluster.start()
  await refused(t, a, { port: -1 }, /port must be an integer in 0\.\.65535/)
  await refused(t, a, { token: '' }, /token must be 1\.\.1024 visible/)
  await refused(t, a, { token: 'two words' }, /token/)
  await refused(t, a, { path: 'x' }, /path must be/)
  await refused(t, a, { prot: 1 } as never, /unknown option prot/)
  const { port } = await a.listen({ port: 0 })
  await refused(t, a, { port }, new RegExp(`cannot serve HTTP on 127\\.0\\.0\\.1:${port}: .*EADDRINUSE`))
})

test('listen() and requestHandler() reject after stop()', async (t) => {
  const a = await Cluster.start()
  await a.stop()
  await t.throwsAsync(a.listen({ port: 0 }), { code: 'ERR_HEARSAY_STOPPED' })
  await t.throwsAsync(a.requestHandler({ authorize: () => true }), { code: 'ERR_HEARSAY_STOPPED' })
})

test.serial('a server stops following the log when it closes or fails to listen', async (t) => {
  await using a = await Cluster.start()
  let follows = 0
  const { follow } = Log.prototype
  Log.prototype.follow = function (this: Log, follower) {
    const end = follow.call(this, follower)
    follows++
    return () => {
      follows--
      end()
    }
  }
  try {
    const server = await a.listen({ port: 0 })
    await t.throwsAsync(a.listen({ port: server.port }), { code: 'ERR_HEARSAY_BIND' })
    await setImmediate()
    t.is(follows, 1)
    await server.close()
    await setImmediate()
    t.is(follows, 0)
  } finally {
    Log.prototype.follow = follow
  }
})

test('the status page is a single file with a strict Content-Security-Policy', async (t) => {
  await using a = await Cluster.start({ name: '<img src=x onerror=alert(1)>' })
  const { port } = await a.listen({ port: 0 })
  const { status, headers, text } = await ask(port, '/')
  t.is(status, 200)
  const policy = headers['content-security-policy'] as string
  t.regex(
    policy,
    /^default-src 'none'; script-src 'sha256-[^;]+; style-src 'sha256-[^;]+; connect-src 'self'/,
  )
  t.notRegex(policy, /unsafe/)
  t.notRegex(text, /<(?:script|link)[^>]*(?:src|href)="(?!data:)/)
  t.false(text.includes('onerror'))
})

test('requestHandler() can be mounted in the server of an application', async (t) => {
  await using a = await Cluster.start({ logger: {} })
  const handler = await a.requestHandler({ path: '/cluster/', authorize: () => true })
  const guarded = await a.requestHandler({ authorize: ({ headers }) => headers.cookie === 'admin=1' })
  const server = createServer((request, response) => {
    if (request.url?.startsWith('/guarded')) {
      request.url = request.url.slice('/guarded'.length)
      guarded(request, response)
    } else handler(request, response, () => response.end('mine'))
  }).listen(0, '127.0.0.1')
  await new Promise((resolve) => server.once('listening', resolve))
  const { port } = server.address() as AddressInfo
  t.is((await ask(port, '/other')).text, 'mine')
  t.is((await ask(port, '/clusters')).text, 'mine')
  t.is((await ask(port, '//')).text, 'mine')
  t.is((await ask(port, '/cluster/healthz')).text, 'ok\n')
  const bare = await ask(port, '/cluster?x')
  t.like([bare.status, bare.headers.location], [308, './cluster/'])
  t.is((await ask(port, '/cluster/')).status, 200)
  t.is((await ask(port, '/guarded/v1/info')).status, 403)
  t.is(
    (await ask(port, '/guarded/v1/info', { headers: { cookie: 'admin=1', host: 'example.com' } })).status,
    200,
  )
  server.closeAllConnections()
  await new Promise((resolve) => server.close(resolve))
})

test('requestHandler() accepts raw bodies and bodies parsed by Express or Fastify', async (t) => {
  await using a = await Cluster.start({ logger: {} })
  const app = express()
  const handler = await a.requestHandler({ authorize: () => true })
  app.use('/raw', handler)
  app.use('/json', express.json(), handler)
  app.use('/bytes', express.raw({ type: () => true }), handler)
  app.use(
    '/lost',
    (request: IncomingMessage, _response: unknown, next: () => void) =>
      void request.resume().once('end', next),
    handler,
  )
  const server = app.listen(0, '127.0.0.1')
  await new Promise((resolve) => server.once('listening', resolve))
  const wrapped = fastify({ forceCloseConnections: true })
  wrapped.all('/cluster/*', await a.requestHandler({ path: '/cluster', authorize: () => true }))
  await wrapped.listen({ port: 0, host: '127.0.0.1' })
  const put = (port: number, path: string, headers = { 'content-type': 'application/json' }) =>
    ask(port, `${path}/v1/state/k`, { method: 'PUT', headers, body: { value: path } })
  const { port } = server.address() as AddressInfo
  for (const path of ['/raw', '/json', '/bytes']) {
    t.is((await put(port, path)).status, 200, path)
    t.is(a.state.get('k'), path)
  }
  // A body parser skips other content types.
  t.is((await put(port, '/json', { 'content-type': 'text/plain' })).status, 200)
  t.regex((await put(port, '/lost')).json.error.message, /was read before/)
  const fast = (wrapped.server.address() as AddressInfo).port
  t.is((await put(fast, '/cluster')).status, 200)
  t.is(a.state.get('k'), '/cluster')
  t.regex((await ask(fast, '/cluster/')).text, /<title>hearsay/)
  t.is((await ask(fast, '/cluster/v1/state/k')).json.value, '/cluster')
  for (const [at, path] of [
    [port, '/json'],
    [port, '/bytes'],
    [fast, '/cluster'],
  ] as const) {
    const headers = { 'content-type': 'application/json' }
    const putId = (id: string) =>
      ask(at, `${path}/v1/state/id`, { method: 'PUT', headers, body: `{"value":[{"id":${id}}]}` })
    t.is((await putId('9007199254740991')).status, 200, path)
    t.is((await putId('-1234567890123456789')).status, 400, path)
    t.deepEqual(a.state.get('id'), [{ id: Number.MAX_SAFE_INTEGER }])
  }
  await wrapped.close()
  server.close()
  server.closeAllConnections()
})

test('the HTTP server closes with the cluster and does not keep the process alive', async (t) => {
  const a = await Cluster.start()
  const { port } = await a.listen({ port: 0 })
  const stream = await follow(`http://127.0.0.1:${port}/v1/events`, () => false)
  t.is((await ask(port, '/v1/leave', { method: 'POST' })).status, 202)
  t.is((await stream.found).at(-1)?.[0], 'end')
  await t.throwsAsync(
    new Promise((_, reject) => {
      connect(port, '127.0.0.1').once('error', reject)
    }),
    { code: 'ECONNREFUSED' },
  )
  const ended = await child(`
    const cluster = await Cluster.start()
    await cluster.listen({ port: 0 })
    cluster.unref()
    console.log('up')`)
  t.like(ended, { code: 0, stdout: 'up\n' })
})

test('node:http is not loaded before listen()', async (t) => {
  const ended = await child(
    `
    const cluster = await Cluster.start()
    const loaded = () => process.moduleLoadList.includes('NativeModule http')
    const before = loaded()
    await cluster.listen({ port: 0 })
    console.log(before, loaded())
    await cluster.stop()`,
    { fromDist: true },
  )
  t.is(ended.stdout, 'false true\n')
})

test('a client that stops reading is disconnected, and the member keeps serving', async (t) => {
  await using a = await Cluster.start()
  const { port } = await a.listen({ port: 0 })
  const socket = connect(port, '127.0.0.1')
  const closed = new Promise((resolve) => socket.once('close', resolve))
  socket.on('error', () => {})
  socket.write(`GET /v1/watch HTTP/1.1\r\nHost: localhost\r\n\r\n`)
  // The watch has started once its headers arrive.
  await new Promise((resolve) => socket.once('data', () => resolve(socket.pause())))
  const value = 'x'.repeat(500_000)
  for (let n = 0; n < 60; n++) {
    a.state.set(`k${n}`, value)
    await sleep(5)
  }
  socket.resume()
  await closed
  t.is((await ask(port, '/healthz')).status, 200)
})
