import { type IncomingMessage, request } from 'node:http'
import { text } from 'node:stream/consumers'
import test from 'ava'
import { counters } from '../../ts/counters/index.ts'
import { Cluster } from '../../ts/index.ts'
import { SPACES } from '../../ts/state/watchers.ts'
import { ask, collect, type Line } from '../support/http.ts'
import { staggerTests } from '../support/stagger.ts'
import { until } from '../support/until.ts'

const [token, readToken] = ['token-that-may-change', 'token-that-may-only-read']
const bearer = (secret: string) => ({ authorization: `Bearer ${secret}` })
const post = (port: number, path: string, body: unknown = {}, headers = {}) =>
  ask(port, path, { method: 'POST', body, headers })

/** Starts a backup without reading its body. */
const startBackup = (port: number): Promise<IncomingMessage> =>
  new Promise((resolve, reject) => {
    const options = { host: '127.0.0.1', port, path: '/v1/backup', method: 'POST', agent: false }
    request(options, resolve).on('error', reject).end()
  })

staggerTests()

test('only exposed namespaces and counters are served', async (t) => {
  const lines: Line[] = []
  await using a = await Cluster.start({ logger: collect(lines) })
  a.namespace('sessions').state.set('SECRET', 1)
  counters(a, 'private').add('SECRET')
  const { state } = a.namespace('team/a', { expose: true })
  state.set('k', 1)
  counters(a, 'views', { expose: true }).add('page/1', 3)
  counters(a, 'views').add('other')
  const { port } = await a.listen({ port: 0, token, readToken })
  const get = (path: string) => ask(port, path, { headers: bearer(readToken) })
  const base = '/v1/namespaces/team%2Fa'

  t.deepEqual((await get('/v1/namespaces')).json, { namespaces: ['team/a'] })
  t.deepEqual((await get('/v1/counters')).json, { counters: ['views'] })
  t.deepEqual((await get('/v1/counters/views?prefix=page')).json.entries, [{ key: 'page/1', value: 3 }])
  t.like((await get(`${base}/state?values`)).json, {
    entries: [{ key: 'k', value: 1 }],
    size: 1,
    more: false,
  })
  t.like((await get(`${base}/state?after=k`)).json, { keys: [], more: false })
  const put = (secret: string) =>
    ask(port, `${base}/state/new`, { method: 'PUT', body: { value: 2 }, headers: bearer(secret) })
  t.deepEqual([(await put(readToken)).status, (await put(token)).status], [403, 200])
  t.deepEqual([state.get('new'), a.state.size], [2, 0])
  t.like(lines.findLast(({ message }) => message === 'change requested over HTTP')?.fields, {
    namespace: 'team/a',
    target: 'new',
  })

  t.is((await ask(port, '/v1/namespaces/sessions/state')).status, 401)
  for (const name of ['sessions', 'counters%2Fviews', 'hearsay%2Fclaims', 'unknown'])
    for (const path of ['state', 'state/SECRET', 'watch/'])
      t.is((await get(`/v1/namespaces/${name}/${path}`)).status, 404)
  for (const path of ['/v1/counters/private', `${base}/info`]) t.is((await get(path)).status, 404)
  const entries = [{ key: `${SPACES}sessions\0SECRET`, value: 2 }]
  t.is((await post(port, '/v1/import', { entries }, bearer(token))).json.error.code, 'ERR_HEARSAY_KEY')

  a.namespace('team/a')
  t.is((await get(`${base}/state/k`)).status, 200)
  a.namespace('team/a', { expose: false })
  t.is((await get(`${base}/state/k`)).status, 404)
})

test('a page with values is limited in size, and marks values that JSON cannot represent', async (t) => {
  await using a = await Cluster.start()
  for (const key of ['a', 'b', 'c']) a.state.set(key, 'x'.repeat(600_000))
  const decode = ([first]: Uint8Array): unknown => [new Map(), 1n][first ?? 0] ?? JSON.parse('damaged')
  const codec = { encode: (value: unknown) => Uint8Array.of(Number(value)), decode }
  const { state } = a.namespace('n', { codec, expose: true })
  for (const value of [0, 1, 2]) state.set(`k${value}`, value)
  const { port } = await a.listen({ port: 0 })
  t.like((await ask(port, '/v1/state?values')).json, { keys: ['a', 'b'], more: true })
  t.like((await ask(port, '/v1/namespaces/n/state?values')).json.entries, [
    { inexact: true },
    { inexact: true },
    { error: { code: 'ERR_HEARSAY_CODEC' } },
  ])
})

test('backup and restore need allowBackup and full access', async (t) => {
  await using a = await Cluster.start({ logger: {} })
  a.namespace('sessions').state.set('SECRET', 1)
  const closed = await a.listen({ port: 0, token })
  const open = await a.listen({ port: 0, token, readToken, allowBackup: true })
  for (const [path, body] of [
    ['/v1/backup', {}],
    ['/v1/restore', { entries: [] }],
  ] as const) {
    const disabled = await post(closed.port, path, body, bearer(token))
    t.is(disabled.status, 403)
    t.regex(disabled.json.error.message, /allowBackup/)
    const crossSite = { ...bearer(token), 'sec-fetch-site': 'cross-site' }
    const answers = [{}, bearer(readToken), crossSite, bearer(token)].map((headers) =>
      post(open.port, path, body, headers),
    )
    t.deepEqual(
      (await Promise.all(answers)).map(({ status }) => status),
      [401, 403, 403, 200],
    )
    t.is((await ask(open.port, path, { headers: bearer(readToken) })).status, 405)
  }
})

test('a backup is a consistent snapshot while keys change, and a disconnect frees it', async (t) => {
  await using a = await Cluster.start()
  // Write more than the socket buffers hold, so that the backup waits for its reader.
  for (let i = 0; i < 24; i++) a.state.set(`a/${i}`, 'x'.repeat(1_000_000))
  const { state } = a.namespace('n')
  for (const key of ['changed', 'deleted']) state.set(key, 'old')
  const { port } = await a.listen({ port: 0, allowBackup: true })
  const first = await startBackup(port)
  state.set('changed', 'new')
  state.set('created', 'new')
  state.delete('deleted')

  const others = await Promise.all([1, 2, 3].map(() => startBackup(port)))
  t.like(await post(port, '/v1/backup'), { status: 503, json: { error: { code: 'ERR_HEARSAY_BUSY' } } })
  for (const other of others) other.destroy()
  await until(async () => (await startBackup(port)).destroy().statusCode === 200)

  const lines = (await text(first)).trimEnd().split('\n')
  const base64 = btoa('"old"')
  t.deepEqual(
    lines.slice(25, -1).map((line) => JSON.parse(line)),
    ['changed', 'deleted'].map((key) => ({ namespace: 'n', key, base64 })),
  )
})

test('a restored key keeps its expiry time, and an expired one is skipped', async (t) => {
  await using a = await Cluster.start()
  const { port } = await a.listen({ port: 0, allowBackup: true })
  const entries = [-1, 3_600_000].map((ms) => ({
    key: `in ${ms}`,
    base64: btoa('1'),
    expiresAt: Date.now() + ms,
  }))
  t.like((await post(port, '/v1/restore', { entries })).json, { written: 1, expired: 1 })
  t.deepEqual(a.state.keys(), ['in 3600000'])
  const saved = JSON.parse((await post(port, '/v1/backup')).text.split('\n')[1] ?? '')
  t.true(Math.abs(saved.expiresAt - (entries[1]?.expiresAt ?? 0)) < 60_000)
})

test('a member with incomplete state rejects a backup', async (t) => {
  await using a = await Cluster.start()
  await using small = await Cluster.start({
    seeds: [a.self.address],
    limits: { storeBytesMax: 1_024 },
    logger: {},
  })
  await small.ready()
  a.state.set('large', 'x'.repeat(2_000))
  await until(() => small.health().problems.some(({ code }) => code === 'store-full'))
  const full = await small.listen({ port: 0, allowBackup: true })
  t.like(await post(full.port, '/v1/backup'), { json: { error: { code: 'ERR_HEARSAY_STORE_FULL' } } })

  // Its seed belongs to another cluster, so it never joins.
  await using joining = await Cluster.start({
    cluster: 'other',
    seeds: [a.self.address],
    joinTimeoutMs: 10,
    logger: {},
  })
  const { port } = await joining.listen({ port: 0, allowBackup: true })
  t.is((await post(port, '/v1/backup')).status, 503)
  t.is((await post(port, '/v1/restore', { entries: [] })).status, 503)
})

test('errors that the command line explains carry their reason', async (t) => {
  await using a = await Cluster.start()
  const { port } = await a.listen({ port: 0 })
  t.deepEqual((await ask(port, '/v1/nothing')).json.error.reason, { is: 'unknown-path' })
  t.deepEqual(Object.keys((await ask(port, '/v1/state/nothing')).json.error), ['code', 'message'])
  const entries = ['a', ''].map((key) => ({ key, value: 1 }))
  const { message, reason } = (await post(port, '/v1/import', { entries })).json.error
  t.like(reason, { is: 'rejected-entry', index: 1 })
  t.is(message, `entries[1]: ${reason.cause}`)
})
