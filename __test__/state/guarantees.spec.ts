// Tests the guarantees about shared state and storage in docs/reference/guarantees.md, with default options.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import test from 'ava'
import { Cluster, type HearsayError, type StateChange } from '../../ts/index.ts'
import { createTestCluster, faults } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { LONG_LEASES } from '../support/steady.ts'
import { until } from '../support/until.mjs'

/** Test clusters default to the `local` profile, so select the production default. */
const DEFAULTS = { profile: 'lan' } as const
const PATIENT = { timeoutMs: 60_000 }

type Three = [Cluster, Cluster, Cluster]

async function converge(clusters: readonly Cluster[], expected: Record<string, unknown>): Promise<void> {
  const states = () => clusters.map(({ state }) => Object.fromEntries(state.entries()))
  const isDone = () => states().every((state) => isDeepStrictEqual(state, expected))
  await until('convergence', 120_000, async () => isDone() || JSON.stringify(states()))
}

/** Spins until the clock has advanced, so that the next write has a later timestamp than all earlier ones. */
function tick(): void {
  const now = Date.now()
  while (Date.now() <= now + 1);
}

staggerTests()

test('both sides of a partition accept writes, and the last write, delete or expiry wins', async (t) => {
  await using tc = await createTestCluster(3, DEFAULTS)
  const [a, b, c] = tc.clusters as Three
  for (const key of ['deleted', 'rewritten']) a.state.set(key, 'old')
  await converge(tc.clusters, { deleted: 'old', rewritten: 'old' })

  tc.isolate(0)
  for (const key of ['both', 'deleted', 'expired', 'unseen', 'configured']) a.state.set(key, 'a')
  a.state.delete('rewritten')
  tick()
  for (const key of ['both', 'rewritten']) b.state.set(key, 'b')
  b.state.set('expired', 'b', { ttlMs: 1 })
  t.deepEqual([c.state.delete('deleted'), c.state.delete('unseen')], [true, false])
  t.true(c.state.setDefault('configured', 'default'))
  t.deepEqual([a.state.get('both'), b.state.get('both')], ['a', 'b'])
  tc.heal()
  await converge(tc.clusters, { both: 'b', configured: 'a', rewritten: 'b', unseen: 'a' })
})

test('a set directly after a delete and a default has a newer version than the default', async (t) => {
  await using cluster = await Cluster.start()
  const changes = cluster.state.watch()
  for (let round = 0; round < 200; round++) {
    cluster.state.set('key', 'value')
    cluster.state.delete('key')
    cluster.state.setDefault('key', 'default')
  }
  const versions: string[] = []
  for await (const { version } of changes) if (versions.push(version) === 600) break
  t.deepEqual(versions, [...new Set(versions)].sort())
})

test('a watcher on another member sees versions in order and ends with the last one', async (t) => {
  await using tc = await createTestCluster(3, DEFAULTS)
  const [a, b, c] = tc.clusters as Three
  const changes = c.state.watch()
  tc.loss(0.2)
  for (let n = 0; n < 100; n++) {
    ;(n % 2 === 0 ? a : b).state.set('key', n)
    await new Promise(setImmediate)
  }
  tick()
  a.state.set('key', 'last')
  const seen: StateChange[] = []
  for await (const change of changes) if (seen.push(change) && change.value === 'last') break
  const versions = seen.map(({ version }) => version)
  t.deepEqual(versions, [...new Set(versions)].sort())
  t.is(seen.at(-1)?.origin, a.self.name)
})

test('a value expires on every member although its writer has crashed, and ephemeral values go with it', async (t) => {
  await using tc = await createTestCluster(3, DEFAULTS)
  const [a, b, c] = tc.clusters as Three
  a.state.set('lasting', 1)
  a.state.set('ephemeral', 1, { ephemeral: true })
  await converge(tc.clusters, { ephemeral: 1, lasting: 1 })
  a.state.set('expiring', 1, { ttlMs: 1_000 })
  await a.state.spread('expiring', PATIENT)
  await a.stop()
  await converge([b, c], { lasting: 1 })
  // `size` drops when the expiry is processed, a moment after reads stop returning the value.
  await until('sizes', 60_000, async () => b.state.size === 1 && c.state.size === 1)
  t.deepEqual([b.state.get('expiring'), c.state.has('ephemeral')], [undefined, false])
})

test('the writes of a member that leaves directly after them reach the others', async (t) => {
  await using tc = await createTestCluster(3, DEFAULTS)
  const [a, b, c] = tc.clusters as Three
  const written = Object.fromEntries(Array.from({ length: 500 }, (_, n) => [`key/${n}`, n]))
  for (const [key, value] of Object.entries(written)) a.state.set(key, value)
  await a.leave(PATIENT)
  await converge([b, c], written)
  t.is(b.state.size, 500)
})

test('the largest key and value replicate, and larger ones throw and change nothing', async (t) => {
  await using tc = await createTestCluster(2, DEFAULTS)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  // JSON adds two quotes.
  const [key, value] = ['k'.repeat(512), 'v'.repeat(2 ** 20 - 2)]
  a.state.set(key, value)
  t.throws(() => a.state.set(`${key}k`, 1), { code: 'ERR_HEARSAY_KEY' })
  t.throws(() => a.state.set(key, `${value}v`), { code: 'ERR_HEARSAY_VALUE' })
  await a.state.spread(key, PATIENT)
  t.true([a, b].every(({ state }) => state.size === 1 && state.get(key) === value))
})

test('a restart from disk has values, deletes and TTLs, and no expired or ephemeral value', async (t) => {
  const path = mkdtempSync(join(tmpdir(), 'hearsay-guarantees-'))
  t.teardown(() => rmSync(path, { recursive: true }))
  const first = await Cluster.start({ name: 'one', storage: { path } })
  for (const key of ['kept', 'deleted', 'expired']) first.state.set(key, 1)
  await first.state.flush(PATIENT)
  first.state.delete('deleted')
  first.state.set('expired', 2, { ttlMs: 1 })
  first.state.set('expiring', 2, { ttlMs: 3_600_000 })
  first.state.set('ephemeral', 2, { ephemeral: true })
  await first.stop()
  tick()
  const second = await Cluster.start({ name: 'one', storage: { path } })
  const entries = second.state.entries()
  await second.stop()
  t.deepEqual(Object.fromEntries(entries), { expiring: 2, kept: 1 })
})

test('every member reads the result of setAndSpread and deleteAndSpread, also if the key had not arrived', async (t) => {
  await using tc = await createTestCluster(3, DEFAULTS)
  for (const states of [
    tc.clusters.map(({ state }) => state),
    tc.clusters.map((c) => c.namespace('n', { shortTombstones: true }).state),
  ]) {
    const read = (key: string) => states.map((state) => state.get(key))
    for (let n = 0; n < 12; n++) {
      const [writer, deleter] = [states[n % 3], states[(n + 1) % 3]]
      const value = 'x'.repeat(n % 2 === 0 ? 50 : 5_000)
      await writer?.setAndSpread(`known/${n}`, value, { ttlMs: 600_000, ...PATIENT })
      t.deepEqual(read(`known/${n}`), [value, value, value])
      // This key has no version on the deleter, and in later rounds an old tombstone.
      writer?.set('new', value)
      await Promise.all(['new', `known/${n}`].map((key) => deleter?.deleteAndSpread(key, PATIENT)))
      t.deepEqual(
        states.flatMap((state) => state.keys()),
        [],
      )
      // A delete is stamped with the next millisecond, which the next write must not share.
      await sleep(2)
    }
  }
})

test('a write under a lock is not confirmed without a quorum of the voters', async (t) => {
  await using tc = await createTestCluster(3, DEFAULTS)
  const clusters = tc.clusters as Three
  await (await clusters[0].lock('l', PATIENT)).release()
  await until('three voters', 60_000, async () => clusters.every((c) => c.voters().length === 3))
  const { state } = clusters[0]
  for (;;) {
    const lock = await clusters[0].lock('l', PATIENT)
    tc.partition([0], [1, 2])
    const options = { lock, ...PATIENT }
    const calls = [state.setAndSpread('k', 1, options), state.deleteAndSpread('old', options)]
    const code = 'ERR_HEARSAY_LOCK_LOST'
    const errors = await Promise.all(calls.map((call) => t.throwsAsync<HearsayError>(call, { code })))
    // A stall can expire the lock before the writes.
    if (errors.every((error) => error.mayHaveRun)) break
    tc.heal()
  }
  t.is(state.get('k'), 1)
})

test('an error of setAndSpread or deleteAndSpread tells whether the write was applied', async (t) => {
  await using tc = await createTestCluster(2, { ...LONG_LEASES, failureDetector: { patienceMs: 60_000 } })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const { state } = a
  const lock = await a.lock('l', PATIENT)
  await state.deleteAndSpread('k', { lock })
  await state.setAndSpread('k', 1, { lock })
  await lock.release()
  for (const [options, code] of [
    [{ lock }, 'ERR_HEARSAY_LOCK_LOST'],
    [{ signal: AbortSignal.abort() }, 'ABORT_ERR'],
    [{ timeoutMs: -1 }, 'ERR_HEARSAY_ARGUMENT'],
  ] as const) {
    await t.throwsAsync(state.setAndSpread('k', 2, options), { code })
    await t.throwsAsync(state.deleteAndSpread('k', options), { code })
  }
  t.is(state.get('k'), 1)
  await t.throwsAsync(state.spread('absent'), {
    code: 'ERR_HEARSAY_KEY',
    message: /'absent'.*deleteAndSpread/,
  })

  faults(a).cut([b.self.address])
  const late = { code: 'ERR_HEARSAY_TIMEOUT', mayHaveRun: true }
  t.like(await t.throwsAsync(state.setAndSpread('late', 2, { timeoutMs: 20 })), late)
  t.like(await t.throwsAsync(state.deleteAndSpread('k', { timeoutMs: 20 })), late)
  t.deepEqual(state.entries(), [['late', 2]])
  const abort = new AbortController()
  const { signal } = abort
  const aborted = t.throwsAsync(state.setAndSpread('late', 3, { signal }))
  // These calls use up all the acknowledgements that a member may await.
  for (let left = 2 ** 20 - (a.size - 1); left > 0; left -= 65_535)
    state.spread('late', { others: Math.min(left, 65_535), signal }).catch(() => {})
  t.like(await t.throwsAsync(state.setAndSpread('late', 4)), { code: 'ERR_HEARSAY_BUSY', mayHaveRun: true })
  abort.abort()
  t.like(await aborted, { name: 'AbortError', mayHaveRun: true })
})
