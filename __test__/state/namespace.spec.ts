import { deserialize, serialize } from 'node:v8'
import test from 'ava'
import { writeIgnoringQuotas } from '../../ts/addon/natives.ts'
import { Cluster, type Codec, type StateChange } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

staggerTests()

test('the keys of a namespace are separate in lists, counts and watchers', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [ours, theirs] = [a.namespace('cache', { codec: 'bytes' }), b.namespace('cache', { codec: 'bytes' })]
  const other = b.namespace('cache2')
  const seen: StateChange[] = []
  const [app, watched, prefixed] = [b.state.watch(), theirs.state.watch(), theirs.state.watch('page/')]
  const following = (async () => {
    for await (const change of watched) if (seen.push(change) === 3) break
  })()
  a.state.set('page/1', 'of the application')
  ours.state.set('k', Buffer.from([0, 255, 34]))
  const { version } = ours.state.set('page/1', Buffer.from('<p>'))
  a.state.set('last', true)
  await ours.state.spread('page/1', { version, others: 1 })
  ours.state.delete('k')
  await following
  t.deepEqual(
    seen.map(({ type, key, origin }) => [type, key, origin]),
    [
      ['set', 'k', 'm0'],
      ['set', 'page/1', 'm0'],
      ['delete', 'k', 'm0'],
    ],
  )
  t.deepEqual(seen[0]?.value, Uint8Array.of(0, 255, 34))
  const { value: page } = await prefixed.next()
  t.deepEqual([page.key, Buffer.from(page.value as Uint8Array).toString()], ['page/1', '<p>'])
  t.deepEqual([(await app.next()).value.key, (await app.next()).value.key], ['page/1', 'last'])
  t.deepEqual(b.state.entries(), [
    ['last', true],
    ['page/1', 'of the application'],
  ])
  t.deepEqual([b.state.size, b.state.keys({ prefix: 'page/' })], [2, ['page/1']])
  t.deepEqual([theirs.state.size, theirs.state.keys(), theirs.state.has('last')], [1, ['page/1'], false])
  t.deepEqual([other.state.size, other.state.get('page/1')], [0, undefined])
  t.deepEqual(theirs.state.entries({ prefix: 'p' }), [['page/1', new Uint8Array(Buffer.from('<p>'))]])
})

test('the application cannot access a namespace through a crafted key or topic', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a] = tc.clusters as [Cluster]
  const space = a.namespace('x')
  space.state.set('k', 1)
  const key = '\u{10ffff}\u{10ffff}hearsay/x\0k'
  const calls = [
    () => a.state.set(key, 2),
    () => a.state.get(key),
    () => a.state.delete(key),
    () => a.state.keys({ prefix: '\u{10ffff}\u{10ffff}hearsay/' }),
    () => a.state.watch(key),
  ]
  for (const call of calls) t.throws(call, { code: 'ERR_HEARSAY_KEY' })
  t.throws(() => a.subscribe('\0hearsay/x\0t', () => {}), { code: 'ERR_HEARSAY_TOPIC' })
  t.throws(() => space.state.set('', 1), { code: 'ERR_HEARSAY_KEY', message: /got 0$/ })
  t.throws(() => space.state.set('k'.repeat(600), 1), {
    code: 'ERR_HEARSAY_KEY',
    message: /1\.\.512 bytes, got 618, 18 of them for the namespace$/,
  })
  t.deepEqual(space.state.entries(), [['k', 1]])
})

test('application keys may start with U+10FFFF, and namespace keys stay hidden among them', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  a.namespace('x').state.set('k', 1)
  const keys = ['\u{10ffff}', '\u{10ffff}\u{10ffff}', '\u{10ffff}\u{10ffff}z']
  const seen: string[] = []
  const watching = (async () => {
    for await (const { key } of b.state.watch('\u{10ffff}')) if (seen.push(key) === keys.length) return
  })()
  for (const key of keys) a.state.set(key, key)
  await watching
  t.deepEqual(seen.sort(), keys)
  t.deepEqual([b.state.keys(), b.state.size], [keys, keys.length])
  t.deepEqual(b.state.keys({ prefix: '\u{10ffff}\u{10ffff}' }), keys.slice(1))
  t.true(a.state.delete('\u{10ffff}'))
})

test('namespace() returns one instance per name, and rejects invalid names, options and codecs', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a] = tc.clusters as [Cluster]
  const space = a.namespace('x', { codec: 'bytes' })
  t.is(space, a.namespace('x'))
  t.is(space, a.namespace('x', { codec: 'bytes' }))
  t.throws(() => a.namespace('x', { codec: 'json' }), { code: 'ERR_HEARSAY_ARGUMENT' })
  for (const name of ['', 'a\0b', 'x'.repeat(65), '\ud800', 7]) {
    t.throws(() => a.namespace(name as string), { code: 'ERR_HEARSAY_ARGUMENT' })
  }
  t.throws(() => a.namespace('y', { codec: 'xml' as 'json' }), { code: 'ERR_HEARSAY_OPTION' })
  t.throws(() => a.namespace('y', { codek: 'json' } as object), { code: 'ERR_HEARSAY_OPTION' })
  await tc.stopAll()
  t.throws(() => a.namespace('x'), { code: 'ERR_HEARSAY_STOPPED' })
})

test('opening too many namespaces throws with the limit and an alternative', async (t) => {
  await using cluster = await Cluster.start()
  const open = (): void => {
    for (let i = 0; i <= 1_024; i++) cluster.namespace(`tenant-${i}`)
  }
  t.throws(open, {
    code: 'ERR_HEARSAY_BUSY',
    message: /at most 1024 namespaces.*use key prefixes/,
  })
})

test('all kinds of message use the codec of their namespace and bypass application handlers', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [ours, theirs] = [a.namespace('io', { codec: 'bytes' }), b.namespace('io', { codec: 'bytes' })]
  b.subscribe('t', () => t.fail())
  b.respond('t', () => t.fail())
  const heard: [string, Uint8Array][] = []
  const two = new Promise<void>((resolve) => {
    theirs.subscribe('t', (payload, { from }) => {
      if (heard.push([from, payload as Uint8Array]) === 2) resolve()
    })
  })
  theirs.respond('t', (payload) => Buffer.concat([payload as Uint8Array, Uint8Array.of(9)]))
  ours.broadcast('t', Uint8Array.of(1))
  await ours.send('m1', 't', Uint8Array.of(2))
  await two
  // A broadcast and a direct message may arrive in either order.
  heard.sort(([, a], [, b]) => Number(a[0]) - Number(b[0]))
  t.deepEqual(heard, [
    ['m0', Uint8Array.of(1)],
    ['m0', Uint8Array.of(2)],
  ])
  t.deepEqual(await ours.request('m1', 't', Uint8Array.of(3)), Uint8Array.of(3, 9))
  const answers = ours.query('t', Uint8Array.of(4))
  t.deepEqual((await answers.next()).value, { from: 'm1', value: Uint8Array.of(4, 9) })
  t.true((await answers.next()).done)
})

test('a namespace may use another codec than a cluster with a custom one', async (t) => {
  const text: Codec = {
    encode: (value) => Buffer.from(`${value}`),
    decode: (bytes) => Buffer.from(bytes).toString(),
  }
  for (const codec of [{ encode: serialize, decode: deserialize }, text]) {
    await using cluster = await Cluster.start({ codec })
    const bytes = cluster.namespace('bytes', { codec: 'bytes' }).state
    bytes.set('k', Uint8Array.of(0, 255))
    const json = cluster.namespace('json', { codec: 'json' })
    json.state.set('k', { a: [1] })
    t.deepEqual([bytes.get('k'), json.state.get('k')], [Uint8Array.of(0, 255), { a: [1] }])
    json.respond('t', (payload) => payload)
    t.deepEqual(await json.request(cluster.self.name, 't', { b: 2 }), { b: 2 })
    t.true(await cluster.claim('k'))
    t.deepEqual(cluster.state.entries(), [])
  }
})

const QUOTA = { code: 'ERR_HEARSAY_QUOTA' }
const problems = (cluster: Cluster, code: string) =>
  cluster.health().problems.filter((one) => one.code === code)

test('a quota limits only its own namespace, and health() reports it', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const { state } = a.namespace('drafts', { quota: { entriesMax: 2 } })
  t.is(a.namespace('drafts').state, state)
  state.set('1', 1)
  state.set('2', 1)
  t.deepEqual(problems(a, 'quota-reached'), [])
  t.throws(() => state.set('3', 1), {
    ...QUOTA,
    message: /quota\.entriesMax \(2\) of the namespace 'drafts'/,
  })
  t.false(state.has('3'))
  t.like(problems(a, 'quota-reached'), [
    { severity: 'warning', evidence: { detail: 'drafts', entries: 2, entriesMax: 2 } },
  ])
  t.true(a.health().healthy)
  a.state.set('own', 1)
  a.namespace('other').state.set('3', 1)

  b.namespace('drafts').state.set('merged', 1)
  await b.namespace('drafts').state.spread('merged', { others: 1, timeoutMs: 60_000 })
  writeIgnoringQuotas(a, () => state.set('mark', 1))
  t.deepEqual(state.keys(), ['1', '2', 'mark', 'merged'])
  t.throws(() => state.set('3', 1), QUOTA)
  for (const key of ['1', 'mark', 'merged']) t.true(state.delete(key))
  t.deepEqual(problems(a, 'quota-reached'), [])

  a.namespace('drafts', { quota: { bytesMax: 1_000 } })
  t.throws(() => state.set('3', 'x'.repeat(1_000)), { ...QUOTA, message: /bytesMax/ })
  a.namespace('drafts', { quota: {} })
  state.set('3', 'x'.repeat(1_000))
  t.throws(() => a.namespace('drafts', { quota: { entriesMax: 0 } }), { code: 'ERR_HEARSAY_OPTION' })
})

test('claims count towards the quota of their namespace until they expire', async (t) => {
  await using tc = await createSteadyCluster(2, { profile: 'lan' })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const jobs = a.namespace('jobs', { quota: { entriesMax: 3 } })
  jobs.state.set('key', 1)
  t.deepEqual([await jobs.claim('1'), await jobs.claim('2')], [true, true])
  await t.throwsAsync(jobs.claim('3'), { ...QUOTA, message: /namespace 'jobs'/ })
  t.throws(() => jobs.state.set('more', 1), QUOTA)
  t.like(problems(a, 'quota-reached'), [{ evidence: { detail: 'jobs', entries: 3 } }])
  t.deepEqual(
    [await jobs.claim('1'), await a.claim('3'), await a.namespace('other').claim('3')],
    [false, true, true],
  )
  t.true(await b.namespace('jobs').claim('3'), 'a rejected claim leaves its key free')

  const brief = a.namespace('brief', { quota: { entriesMax: 1 } })
  t.true(await brief.claim('1', { ttlMs: 50 }))
  await until(() => brief.claim('2').catch(() => false))
})

test('the error for a quota filled by tombstones does not advise deleting keys', async (t) => {
  await using tc = await createTestCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const { state } = cluster.namespace('drafts', { quota: { bytesMax: 1_000 } })
  const churn = (): void => {
    for (let n = 0; n < 100; n++) {
      state.set(`${n}`, 1)
      state.delete(`${n}`)
    }
  }
  t.throws(churn, { ...QUOTA, message: /until their tombstones expire, so wait or raise the quota$/ })
  t.regex(problems(cluster, 'quota-reached')[0]?.remedy ?? '', /^Tombstones .* wait until they expire/)
})

test('with shortTombstones, expired and deleted keys leave the state soon after their TTL', async (t) => {
  await using tc = await createSteadyCluster(2, { profile: 'lan' })
  const [a] = tc.clusters as [Cluster]
  const { state } = a.namespace('nonces', { shortTombstones: true })
  for (let n = 0; n < 20; n++) state.set(`${n}`, true, { ttlMs: 1_000 })
  state.delete('0')
  state.set('lasting', true)
  state.delete('lasting')
  a.namespace('ordinary', { shortTombstones: false }).state.set('0', true, { ttlMs: 1 })
  const counts = () => tc.clusters.map((cluster) => cluster.metrics().store)
  await until(() => counts().every(({ keys, tombstones }) => keys === 0 && tombstones === 2))
  await tc.converged({ timeoutMs: 60_000 })
  t.is(a.namespace('nonces').state, state)
  t.throws(() => a.namespace('nonces', { shortTombstones: false }), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.throws(() => a.namespace('nonces', { shortTombstones: 1 as never }), { code: 'ERR_HEARSAY_OPTION' })
})

test('health() warns before the store is full, with a remedy that depends on its contents', async (t) => {
  await using tc = await createTestCluster(1, { limits: { entriesMax: 10 }, logger: {} })
  const [cluster] = tc.clusters as [Cluster]
  const codes = Array.from({ length: 8 }, (_, n) => {
    cluster.state.set(`${n}`, 1)
    return cluster.health().problems.map(({ code }) => code)
  })
  t.deepEqual(codes.slice(6), [[], ['store-filling']])
  t.like(problems(cluster, 'store-filling'), [
    { severity: 'warning', evidence: { detail: 'limits.entriesMax', used: 8, max: 10, byTombstones: 0 } },
  ])
  t.regex(problems(cluster, 'store-filling')[0]?.remedy ?? '', /^Delete keys/)
  for (const key of cluster.state.keys()) cluster.state.delete(key)
  t.regex(problems(cluster, 'store-filling')[0]?.remedy ?? '', /shortTombstones: true/)
  for (const key of ['8', '9']) cluster.state.set(key, 1)
  t.deepEqual(
    cluster.health().problems.map(({ code }) => code),
    ['store-full'],
  )
})

test('without a quota a namespace can fill the store, and health names it', async (t) => {
  await using tc = await createTestCluster(1, { limits: { entriesMax: 10 } })
  const [cluster] = tc.clusters as [Cluster]
  cluster.namespace('small').state.set('1', 1)
  for (let n = 0; n < 9; n++) cluster.namespace('large').state.set(`${n}`, 1)
  t.throws(() => cluster.state.set('own', 1), { code: 'ERR_HEARSAY_STORE_FULL' })
  t.regex(problems(cluster, 'store-full')[0]?.message ?? '', /the namespace 'large' holds 9 keys/)
})

test('configuring a namespace leaves its codec open until the application uses it', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const { url } = await a.listen({ port: 0 })
  const read = async () => (await fetch(`${url}/v1/namespaces/io/state/k`)).json()
  const bytes = Uint8Array.of(0, 255)
  const theirs = b.namespace('io', { codec: 'bytes' })
  theirs.respond('echo', (payload) => payload)
  await theirs.state.setAndSpread('k', bytes, { timeoutMs: 60_000 })
  const early = a.namespace('io', { expose: true, quota: { entriesMax: 5 } })
  await read()
  t.is(a.namespace('io', { codec: 'bytes' }), early)
  t.deepEqual(early.state.get('k'), bytes)
  t.deepEqual(await early.request('m1', 'echo', bytes, { timeoutMs: 60_000 }), bytes)
  t.like(await read(), { base64: 'AP8=' })

  a.namespace('written', { expose: true }).state.set('k', 1)
  a.namespace('watched', { expose: true }).state.watch()
  a.namespace('subscribed', { expose: true }).subscribe('t', () => {})
  a.namespace('chosen', { expose: true, codec: 'json' })
  a.namespace('plain')
  for (const name of ['written', 'watched', 'subscribed', 'chosen', 'plain'])
    t.throws(() => a.namespace(name, { codec: 'bytes' }), { message: /already has a different codec/ }, name)
  t.is(a.namespace('written').state.get('k'), 1)
})
