import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { nativeOf } from '../../ts/addon/natives.ts'
import { Cluster, type StateChange } from '../../ts/index.ts'
import { hostOf } from '../../ts/state/state.ts'
import { faults } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, extendLeases, OUTLASTS_STALL_MS } from '../support/steady.ts'
import { until } from '../support/until.ts'

interface Schema {
  state: { [key: `flags/${string}`]: { on: boolean } } & { leader: string }
}

async function take<T>(from: AsyncIterable<T>, count: number): Promise<T[]> {
  const items: T[] = []
  for await (const item of from) {
    items.push(item)
    if (items.length === count) break
  }
  return items
}

extendLeases()
staggerTests()

test('set(), get(), has(), delete() and size work on a single member', async (t) => {
  await using cluster = await Cluster.start()
  const { state } = cluster
  const first = state.set('a', { n: 1, list: [null, 'x'] })
  t.regex(first.version, /^[0-9a-f]{32}$/)
  t.is(first.backlogged, false)
  t.deepEqual(state.get('a'), { n: 1, list: [null, 'x'] })
  const second = state.set('a', 'other')
  t.true(first.version < second.version)
  t.is(state.get('a'), 'other')
  t.true(state.has('a'))
  t.is(state.size, 1)
  t.true(state.delete('a'))
  t.false(state.delete('a'))
  t.false(state.has('a'))
  t.is(state.get('a'), undefined)
  t.is(state.size, 0)
  state.set('a', null)
  t.is(state.get('a'), null)
  t.true(state.has('a'))
})

test('writes beyond the bandwidth budget are marked as backlogged and counted', async (t) => {
  await using tc = await createSteadyCluster(2, { bandwidth: { bytesPerSecondMax: 10_000 } })
  const [writer, other] = tc.clusters
  if (writer === undefined || other === undefined) return t.fail()
  t.false(writer.state.set('first', 1).backlogged)
  // Up to 4,096 local entries can wait to be sent. Some are sent while the loop is still writing.
  const dropped = () => writer.metrics().rumors.unflushedDropped
  let [written, backlogged] = [0, 0]
  while (dropped() < 100 && written < 100_000) {
    for (let i = 0; i < 100; i++) if (writer.state.set(`k${written++}`, 1).backlogged) backlogged++
  }
  t.true(dropped() >= 100)
  // `first` may still be in the queue too.
  t.true(1 + written >= 4_096 + dropped(), `${written}`)
  // On a slow machine, writes are marked as backlogged earlier, because the oldest has waited too long.
  t.true(backlogged >= dropped(), `${backlogged}`)
})

test('keys() and entries() filter by prefix and keep key order across pages', async (t) => {
  await using cluster = await Cluster.start()
  const { state } = cluster
  const names = Array.from({ length: 2_500 }, (_, i) => `n/${String(i).padStart(5, '0')}`)
  for (const name of [...names].reverse()) state.set(name, name.length)
  state.set('m', 0)
  state.set('o', 0)
  t.deepEqual(state.keys({ prefix: 'n/' }), names)
  t.deepEqual(state.keys(), ['m', ...names, 'o'])
  t.deepEqual(
    state.entries({ prefix: 'n/0000' }),
    names.slice(0, 10).map((name) => [name, 7]),
  )
  t.deepEqual(state.entries({ prefix: 'nowhere' }), [])
  t.is(state.size, 2_502)
  // A page holds at most 1,024 keys and about 1 MiB.
  t.is(state.keys({ prefix: 'n/00' }).length, 1_000)
  for (let i = 1_000; i < 1_024; i++) state.set(`n/00${i}`, 0)
  t.is(state.keys({ prefix: 'n/00' }).length, 1_024)
  for (let i = 0; i < 5; i++) state.set(`large/${i}`, 'x'.repeat(600_000))
  t.deepEqual(
    state.entries({ prefix: 'large/' }).map(([key, value]) => [key, (value as string).length]),
    [0, 1, 2, 3, 4].map((i) => [`large/${i}`, 600_000]),
  )
})

test('invalid arguments and exceeded limits throw a specific error', async (t) => {
  await using cluster = await Cluster.start({ limits: { valueBytesMax: 100, keyBytesMax: 10 } })
  const { state } = cluster
  t.throws(() => state.set('k', 'x'.repeat(99)), {
    code: 'ERR_HEARSAY_VALUE',
    message: /at most 100 bytes, got 101/,
  })
  t.throws(() => state.set('k'.repeat(11), 1), { code: 'ERR_HEARSAY_KEY', message: /1\.\.10 bytes, got 11/ })
  t.throws(() => state.set('', 1), { code: 'ERR_HEARSAY_KEY' })
  t.throws(() => state.set('\0k', 1), { code: 'ERR_HEARSAY_KEY' })
  t.throws(() => state.set('\ud800', 1), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.throws(() => state.get(1 as never), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.throws(() => state.set('k', 1, { ttlMs: 0 }), { code: 'ERR_HEARSAY_ARGUMENT', message: /^ttlMs must be/ })
  t.throws(() => state.set('k', 1, { ttl: 5 } as never), {
    message: 'unknown option ttl; did you mean ttlMs?',
  })
  t.throws(() => state.keys({ prefixes: '' } as never), {
    message: 'unknown option prefixes; did you mean prefix?',
  })
  t.is(state.size, 0)
})

test('set() throws for a new key when the store is full, and the member is unhealthy', async (t) => {
  await using cluster = await Cluster.start({ limits: { entriesMax: 2 } })
  const { state } = cluster
  const first = state.set('a', 1).version
  state.set('b', 1)
  t.throws(() => state.set('c', 1), { code: 'ERR_HEARSAY_STORE_FULL' })
  t.like(cluster.health(), { healthy: false, reasons: ['the store is full: new keys are rejected'] })
  t.true(state.set('a', 2).version > first)
  t.deepEqual(state.keys(), ['a', 'b'])
})

test('the JSON codec rejects values that it cannot represent', async (t) => {
  await using cluster = await Cluster.start()
  const { state } = cluster
  const cycle: { self?: unknown } = {}
  cycle.self = cycle
  for (const bad of [undefined, () => 1, Symbol('s'), 1n, cycle, { deep: [{ f() {} }] }, [undefined]]) {
    t.throws(() => state.set('k', bad), {
      code: 'ERR_HEARSAY_CODEC',
      message: /^the value of 'k' cannot be encoded/,
    })
  }
  t.false(state.has('k'))
  state.set('k', { at: new Date(0) })
  t.deepEqual(state.get('k'), { at: '1970-01-01T00:00:00.000Z' })
})

test('state works with the bytes codec and with a custom codec', async (t) => {
  await using bytes = await Cluster.start({ codec: 'bytes' })
  bytes.state.set('k', Uint8Array.of(0, 255, 1))
  t.deepEqual(bytes.state.get('k'), Uint8Array.of(0, 255, 1))
  t.deepEqual(bytes.state.entries(), [['k', Uint8Array.of(0, 255, 1)]])
  t.throws(() => bytes.state.set('k', 'text'), { code: 'ERR_HEARSAY_CODEC' })

  const codec = {
    encode: (value: unknown) => Buffer.from(String(value).toUpperCase()),
    decode: (encoded: Uint8Array) => {
      if (encoded[0] === 88) throw new Error('begins with X')
      return Buffer.from(encoded).toString()
    },
  }
  await using own = await Cluster.start({ codec })
  own.state.set('k', 'abc')
  t.is(own.state.get('k'), 'ABC')
  own.state.set('x', 'xyz')
  t.throws(() => own.state.get('x'), {
    code: 'ERR_HEARSAY_CODEC',
    message: "the value of 'x' cannot be decoded: begins with X",
  })
})

test('a value that is not UTF-8 gets a codec error, also if its key contains U+0000', async (t) => {
  await using cluster = await Cluster.start()
  const space = cluster.namespace('space')
  for (const [state, key] of [
    [cluster.state, 'a\0b'],
    [space.state, 'plain'],
  ] as const) {
    nativeOf(cluster).setBytes(hostOf(state).space + key, Uint8Array.of(0xff))
    t.throws(() => state.get(key), {
      code: 'ERR_HEARSAY_CODEC',
      message: `the value of '${key}' is not UTF-8`,
    })
  }
})

test('a 1 MiB value is read and watched intact', async (t) => {
  await using cluster = await Cluster.start({ codec: 'bytes' })
  const value = Buffer.alloc(1 << 20, 'ab')
  const changes = cluster.state.watch()
  cluster.state.set('big', value)
  t.is(Buffer.compare(cluster.state.get('big') as Uint8Array, value), 0)
  const [change] = await take(changes, 1)
  t.is(Buffer.compare(change?.value as Uint8Array, value), 0)
})

test('watch() yields local writes under its prefix, in order per key', async (t) => {
  await using cluster = await Cluster.start({ name: 'writer' })
  const { state } = cluster
  const changes = state.watch('a/')
  const versions = [state.set('a/1', 1).version]
  state.set('b/1', 1)
  versions.push(state.set('a/1', 2).version)
  state.delete('a/1')
  const seen = await take(changes, 3)
  t.deepEqual(
    seen.map(({ type, key, value, origin }) => [type, key, value, origin]),
    [
      ['set', 'a/1', 1, 'writer'],
      ['set', 'a/1', 2, 'writer'],
      ['delete', 'a/1', undefined, 'writer'],
    ],
  )
  t.deepEqual(
    seen.slice(0, 2).map((change) => change.version),
    versions,
  )
  t.true((seen[1]?.version ?? '') < (seen[2]?.version ?? ''))
})

test('watchers with nested or equal prefixes each get their changes, and end independently', async (t) => {
  await using cluster = await Cluster.start()
  const { state } = cluster
  const prefixes = ['', 'user/', 'user/1/', 'user/1/', 'user/10/', 'user/\u{1f600}']
  const watches = prefixes.map((prefix) => state.watch(prefix))
  const ended = state.watch('user/1/')
  await ended.return?.()
  const keys = ['user/1/a', 'user/10/a', 'user/\u{1f600}/a', 'user', 'user/1/b']
  for (const key of keys) state.set(key, 1)
  state.set('user/1/end', 1)
  state.set('user/10/end', 1)
  state.set('user/\u{1f600}end', 1)
  for (const [i, prefix] of prefixes.entries()) {
    const expected = keys.filter((key) => key.startsWith(prefix))
    const seen = await take(watches[i] as (typeof watches)[0], expected.length + 1)
    t.deepEqual(
      seen.map(({ key }) => key),
      [...expected, seen.at(-1)?.key],
      prefix,
    )
    t.regex(seen.at(-1)?.key ?? '', /end$/)
  }
})

test('watch() yields no changes from before the call', async (t) => {
  await using cluster = await Cluster.start()
  await cluster.ready()
  const { state } = cluster
  const first = state.watch()
  state.set('k', 1)
  state.set('k', 2)
  const second = state.watch()
  state.set('k', 3)
  t.deepEqual(
    (await take(first, 3)).map(({ value }) => value),
    [1, 2, 3],
  )
  t.like(await second.next(), { value: { value: 3 } })
})

test('watch() yields an expire change when a TTL ends', async (t) => {
  await using cluster = await Cluster.start()
  const changes = cluster.state.watch()
  cluster.state.set('k', 'v', { ttlMs: 500 })
  const [set, expire] = await take(changes, 2)
  t.is(set?.type, 'set')
  t.like(expire, { type: 'expire', key: 'k', value: undefined })
  t.false(cluster.state.has('k'))
})

test('a slow watcher gets the newest value of every key, and a lagged event', async (t) => {
  await using cluster = await Cluster.start({ codec: 'bytes' })
  const { state } = cluster
  const lagged = new Promise<{ source: string; dropped: number }>((resolve) =>
    cluster.once('lagged', resolve),
  )
  const changes = state.watch()
  const value = new Uint8Array(4)
  const view = new DataView(value.buffer)
  const writes = 20_000
  for (let i = 0; i < writes; i++) {
    view.setUint32(0, i)
    state.set(`k${i % 10}`, value)
  }
  const last = new Map<string, number>()
  let count = 0
  for await (const change of changes) {
    const now = Buffer.from(change.value as Uint8Array).readUInt32BE()
    t.true(now > (last.get(change.key) ?? -1), 'never goes back')
    last.set(change.key, now)
    count++
    if ([...last.values()].filter((n) => n >= writes - 10).length === 10) break
  }
  const lag = await lagged
  t.is(lag.source, 'watch')
  t.true(lag.dropped > 0 && count + lag.dropped <= writes)
})

test('a watcher that stays behind is named, and reported at most once a second', async (t) => {
  let warnings = 0
  const warn = (_fields: object, message: string) => {
    if (message === 'lagged') warnings++
  }
  await using cluster = await Cluster.start({ logger: { warn } })
  const { state } = cluster.namespace('shop')
  const lags: { dropped: number }[] = []
  cluster.on('lagged', (lag) => lags.push(lag))
  state.watch('price/')
  const prompt = state.watch()
  const start = performance.now()
  // The queue has room for 1,024 changes, and one more for each key.
  for (let n = 0; n < 1_025 + 200; n++) {
    state.set('price/tea', n)
    await prompt.next()
  }
  await until(() => lags.reduce((sum, { dropped }) => sum + dropped, 0) === 200)
  const seconds = (performance.now() - start) / 1_000
  t.true(lags.length <= 2 + seconds, `${lags.length} events`)
  t.true(warnings >= 1 && warnings <= 1 + seconds / 9, `${warnings} warnings`)
  t.like(lags[0], { source: 'watch', namespace: 'shop', prefix: 'price/' })
})

test('watch() rejects on abort and ends when the member stops', async (t) => {
  const cluster = await Cluster.start()
  const control = new AbortController()
  const aborted = take(cluster.state.watch('', { signal: control.signal }), 1)
  const ended = take(cluster.state.watch(), 1)
  control.abort(new Error('no more'))
  t.like(await t.throwsAsync(aborted, { name: 'AbortError' }), { cause: control.signal.reason })
  await cluster.stop()
  t.deepEqual(await ended, [])
  t.throws(() => cluster.state.get('k'), { code: 'ERR_HEARSAY_STOPPED' })
  t.throws(() => cluster.state.set('k', 1), { code: 'ERR_HEARSAY_STOPPED' })
  t.throws(() => cluster.state.watch(), { code: 'ERR_HEARSAY_STOPPED' })
})

test('a write is read and watched on every other member', async (t) => {
  await using tc = await createSteadyCluster<Schema>(3)
  const [a, b, c] = tc.clusters as [Cluster<Schema>, Cluster<Schema>, Cluster<Schema>]
  const watches = [b, c].map((cluster) => take<StateChange>(cluster.state.watch('flags/'), 1))
  const { version } = a.state.set('flags/beta', { on: true })
  for (const [change] of await Promise.all(watches)) {
    t.deepEqual(change, { type: 'set', key: 'flags/beta', value: { on: true }, version, origin: 'm0' })
  }
  t.is(b.state.get('flags/beta')?.on, true)
  t.true(c.state.delete('flags/beta'))
  await tc.converged()
  t.false(a.state.has('flags/beta'))
})

test('spread() resolves when the requested number of peers have the version or a newer one', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  t.is(a.metrics().talk.pollsSent, 0, 'nothing is sent unless somebody waits')
  const first = a.state.set('k', 1)
  await a.state.spread('k', { version: first.version, others: 2 })
  for (const cluster of tc.clusters) t.is(cluster.state.get('k'), 1)
  b.state.delete('k')
  await b.state.spread('k', { others: 2 })
  for (const cluster of tc.clusters) t.false(cluster.state.has('k'), 'a delete counts')
  await b.state.spread('k', { version: first.version, others: 2 })
  const replaced = a.state.set('k', 2)
  a.state.set('k', 3)
  await a.state.spread('k', { version: replaced.version, others: 2 })
  t.true([2, 3].includes(b.state.get('k') as number))
  await until(() => b.state.get('k') === 3)

  tc.isolate(2)
  a.state.set('k', 4)
  await a.state.spread('k', { others: 1 })
  await t.throwsAsync(a.state.spread('k', { others: 2, timeoutMs: OUTLASTS_STALL_MS }), {
    code: 'ERR_HEARSAY_TIMEOUT',
    message:
      "replication of 'k' timed out after 6000 ms with 1 of 2 acknowledgements: no acknowledgement from m2. The write was applied and will keep replicating; do not repeat it.",
  })
  tc.heal()
  await a.state.spread('k', { others: 2, timeoutMs: 60_000 })
})

test('spread() without a count waits for all live members, even as they join and leave', async (t) => {
  // The isolated member must outlive the timeout and the join below.
  await using tc = await createSteadyCluster(4, { failureDetector: { patienceMs: 15_000 } })
  const [a] = tc.clusters as [Cluster]
  a.state.set('k', 1)
  await a.state.spread('k', { timeoutMs: 60_000 })
  for (const { state } of tc.clusters) t.is(state.get('k'), 1)
  tc.isolate(3)
  a.state.set('k', 2)
  await a.state.spread('k', { others: 2, timeoutMs: 60_000 })
  await t.throwsAsync(a.state.spread('k', { timeoutMs: OUTLASTS_STALL_MS }), {
    code: 'ERR_HEARSAY_TIMEOUT',
    message:
      /^replication of 'k' timed out after 6000 ms with 2 of 3 acknowledgements: no acknowledgement from m3\./,
  })
  const spread = a.state.spread('k', { timeoutMs: 60_000 }).then(() => a.members().map(({ name }) => name))
  await tc.add({ name: 'new' })
  t.deepEqual(await spread, ['m0', 'm1', 'm2', 'new'])
  await Promise.all([tc.clusters[1]?.leave(), a.state.spread('k', { timeoutMs: 60_000 })])
})

test('spread() rejects on invalid arguments, abort and stop', async (t) => {
  const cluster = await Cluster.start()
  const { state } = cluster
  await t.throwsAsync(state.spread('k', { others: 1 }), { code: 'ERR_HEARSAY_KEY', message: /known/ })
  await t.throwsAsync(state.spread('', { others: 1 }), { code: 'ERR_HEARSAY_KEY' })
  state.set('k', 1)
  await t.throwsAsync(state.spread('k', { others: 0 }), { message: /^spread\.others must be/ })
  await t.throwsAsync(state.spread('k', { members: 1 } as object), {
    message: 'unknown option spread.members; did you mean spread.others?',
  })
  await t.throwsAsync(state.spread('k', { others: 1, version: 'x' }), {
    message: /^spread\.version must be/,
  })
  await t.throwsAsync(state.spread('k', { others: 1, signal: AbortSignal.abort() }), { name: 'AbortError' })
  const controller = new AbortController()
  const aborted = state.spread('k', { others: 1, signal: controller.signal, timeoutMs: 60_000 })
  controller.abort()
  await t.throwsAsync(aborted, { name: 'AbortError' })
  const pending = state.spread('k', { others: 1, timeoutMs: 60_000 })
  const rejected = t.throwsAsync(pending, { code: 'ERR_HEARSAY_STOPPED' })
  await cluster.stop()
  await rejected
  await t.throwsAsync(state.spread('k', { others: 1 }), { code: 'ERR_HEARSAY_STOPPED' })
})

test('setDefault() loses to concurrent writes and deletes, and applies if there are none', async (t) => {
  await using a = await Cluster.start({ name: 'a', profile: 'local' })
  await using b = await Cluster.start({ name: 'b', profile: 'local', seeds: [a.self.address] })
  await a.waitFor({ members: 2 })
  t.true(a.state.setDefault('old', 1))
  t.false(a.state.setDefault('old', 2))
  await a.state.spread('old', { others: 1 })
  faults(a).cut([b.self.address])
  faults(b).cut([a.self.address])
  a.state.set('config', 'real')
  a.state.set('gone', 'real')
  a.state.delete('gone')
  // These defaults are written later, by a member that has not seen those writes.
  t.true(b.state.setDefault('config', 'default'))
  t.true(b.state.setDefault('gone', 'default'))
  t.true(b.state.setDefault('new', 'default'))
  faults(a).heal()
  faults(b).heal()
  const equal = () => a.size === 2 && b.size === 2 && a.root() === b.root() && a.state.has('new')
  await until(() => equal())
  for (const { state } of [a, b]) {
    t.deepEqual(
      ['old', 'config', 'gone', 'new'].map((key) => state.get(key)),
      [1, 'real', undefined, 'default'],
    )
  }
  t.true(a.state.setDefault('gone', 'again'), 'a delete that this member knows of does not count')
  t.throws(() => a.state.setDefault('', 1), { code: 'ERR_HEARSAY_KEY' })
  t.throws(() => a.state.setDefault('k', 'x'.repeat(2 ** 21)), { code: 'ERR_HEARSAY_VALUE' })
})

test('defaults have the types of the schema, belong to namespaces, and survive restarts', async (t) => {
  interface Schema {
    state: { [key: `flags/${string}`]: boolean }
  }
  const path = mkdtempSync(join(tmpdir(), 'defaults-'))
  t.teardown(() => rm(path, { recursive: true, force: true }))
  const start = () => Cluster.start<Schema>({ name: 'a', storage: { path } })
  const first = await start()
  first.state.setDefault('flags/beta', false)
  // @ts-expect-error a flag is a boolean
  first.state.setDefault('flags/text', 'no')
  // @ts-expect-error no such key
  first.state.setDefault('flag/beta', false)
  const space = first.namespace('library')
  t.true(space.state.setDefault('flags/beta', true))
  await first.state.flush()
  await first.stop()
  await using again = await start()
  t.is(again.state.get('flags/beta'), false)
  t.is(again.namespace('library').state.get('flags/beta'), true)
  again.state.set('flags/beta', true)
  t.false(again.state.setDefault('flags/beta', false))
  t.true(again.state.get('flags/beta'))
})

test('ttlMs: Infinity means no expiry, so each result of ttlMs() can be written back', async (t) => {
  await using cluster = await Cluster.start()
  const { state } = cluster
  const ttlMs = Number.POSITIVE_INFINITY
  for (const write of [
    () => state.set('k', 2, { ttlMs }),
    () => state.set('k', 2, { ttlMs, ephemeral: true }),
    () => state.setAndSpread('k', 2, { ttlMs }),
    () => state.update('k', () => 2, { ttlMs, keepTtl: false }),
  ]) {
    state.set('k', 1, { ttlMs: 600_000 })
    await write()
    t.deepEqual([state.get('k'), state.ttlMs('k')], [2, ttlMs])
  }
  t.throws(() => state.set('k', 3, { ttlMs: -ttlMs }), { code: 'ERR_HEARSAY_ARGUMENT' })
})

test.serial('watchers of one change get separate copies from a single decoding', async (t) => {
  await using cluster = await Cluster.start()
  const text = '{"list":[{"n":1},null],"__proto__":{"own":[]},"decodedOnce":true}'
  const watchers = ['k', 'k', 'k', ''].map((prefix) => cluster.state.watch(prefix))
  const value: unknown = JSON.parse(text)
  const { parse } = JSON
  let decoded = 0
  JSON.parse = (json) => {
    if (json === text) decoded++
    return parse(json)
  }
  t.teardown(() => Object.assign(JSON, { parse }))
  cluster.state.set('k', value)
  for (const watcher of watchers) {
    const copy = (await watcher.next()).value.value
    t.is(JSON.stringify(copy), text)
    t.is(Object.getPrototypeOf(copy), Object.prototype)
    copy.list[0].n++
    Reflect.get(copy, '__proto__').own.push(1)
  }
  t.is(decoded, 1)
})

test('watchers with the option shared get one frozen value, and other watchers a copy', async (t) => {
  await using cluster = await Cluster.start()
  const watchers = [true, false, true].map((shared) => cluster.state.watch('k', { shared }))
  cluster.state.set('k', { list: [{ n: 1 }] })
  const [first, own, second] = await Promise.all(watchers.map(async (w) => (await w.next()).value.value))
  t.is(first, second)
  t.throws(() => first.list[0].n++, { instanceOf: TypeError })
  own.list[0].n++
  t.deepEqual([first, own], [{ list: [{ n: 1 }] }, { list: [{ n: 2 }] }])
  t.throws(() => cluster.state.watch('k', { shared: 1 as never }), { code: 'ERR_HEARSAY_ARGUMENT' })
  const hint = {
    code: 'ERR_HEARSAY_ARGUMENT',
    message: /for await \(const change of state\.watch\(prefix\)\)/,
  }
  t.throws(() => cluster.state.watch('k', (() => {}) as never), hint)
  t.throws(() => cluster.state.watch((() => {}) as never), hint)
})

test('a custom codec decodes once for the shared watchers, and once for each other watcher', async (t) => {
  let decoded = 0
  await using cluster = await Cluster.start({
    codec: { encode: () => Uint8Array.of(1), decode: () => [++decoded] },
  })
  decoded = 0
  const watchers = [true, false, true, false].map((shared) => cluster.state.watch('k', { shared }))
  cluster.state.set('k', 0)
  const values = await Promise.all(watchers.map(async (watcher) => (await watcher.next()).value.value))
  t.deepEqual(values, [[1], [2], [1], [3]])
})
