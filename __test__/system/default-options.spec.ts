// Guarantees of the core whose other tests have longer timeouts or leases than users have.
import { once } from 'node:events'
import test from 'ava'
import { counters } from '../../ts/counters/index.ts'
import { Cluster, type HearsayError, type Held } from '../../ts/index.ts'
import { type Presence, presence } from '../../ts/presence/index.ts'
import { faults } from '../../ts/testing.ts'
import { createDefaultCluster, playRounds } from '../support/defaults.ts'
import { collect, type Line } from '../support/http.ts'
import { staggerTests } from '../support/stagger.ts'
import { PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { untilAllVote } from '../support/voters.ts'

/** Resolves to undefined if a stall has expired the lock of an update. */
const unlessLockLost = <T>(update: Promise<T>): Promise<T | undefined> =>
  update.catch((error: HearsayError) => {
    if (error.code !== 'ERR_HEARSAY_LOCK_LOST') throw error
    return undefined
  })

staggerTests()

test("with default options, the caller gets the name, code and message of a responder's error", async (t) => {
  await using tc = await createDefaultCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const fields = { name: 'RangeError', code: 'E_STOCK', message: 'sold out' }
  b.respond('order', () =>
    Promise.reject(Object.assign(new RangeError(fields.message), { code: fields.code })),
  )
  for (const target of [b.self.name, { tags: {} }]) {
    const error = await t.throwsAsync(a.request(target, 'order', null, PATIENT), {
      code: 'ERR_HEARSAY_RESPONDER',
    })
    t.like(error.cause, fields)
  }
})

test('with default options, every live member reads an update once it has resolved', async (t) => {
  await using tc = await createDefaultCluster(3)
  const numbers: number[] = []
  const count = (caller: Cluster): Promise<void> =>
    playRounds(10, async () => {
      const number = await unlessLockLost(
        caller.state.update('orders', (old) => Number(old ?? 0) + 1, PATIENT),
      )
      if (number === undefined) return false
      const live = caller.members().map(({ name }) => name)
      const readers = tc.clusters.filter(({ self }) => live.includes(self.name))
      for (const { state } of readers) t.true(Number(state.get('orders')) >= number)
      numbers.push(number)
      return readers.length === 3
    })
  await Promise.all(tc.clusters.map(count))
  t.is(new Set(numbers).size, numbers.length)
})

test('with default options, each holder of a lock reads the writes of the last one', async (t) => {
  await using tc = await createDefaultCluster(3)
  const CALLS = 20
  await playRounds(3, async (round) => {
    const key = `round-${round}`
    const readings: unknown[][] = []
    const increment = (cluster: Cluster): void => {
      const [plain, orders] = [cluster.state, cluster.namespace('orders').state]
      const count = Number(plain.get(key) ?? 0)
      readings.push([count, orders.get(key)])
      plain.set(key, count + 1)
      if (count % 2 === 0) orders.set(key, 'x'.repeat(2_000 + count))
      else orders.delete(key)
    }
    const call = (cluster: Cluster) =>
      unlessLockLost(cluster.lock(key, () => increment(cluster), PATIENT).then(() => true))
    const results = await Promise.all(
      tc.clusters.flatMap((cluster) => Array.from({ length: CALLS }, () => call(cluster))),
    )
    if (results.includes(undefined)) return false
    const expected = results.map((_, count) => [
      count,
      count % 2 === 0 ? undefined : 'x'.repeat(1_999 + count),
    ])
    t.deepEqual(readings, expected)
    return true
  })
})

test('with default options, counters add up both sides of a partition, and a member that has left', async (t) => {
  await using tc = await createDefaultCluster(3)
  const sets = tc.clusters.map((cluster) => counters(cluster, 'usage'))
  tc.partition([0], [1, 2])
  for (const [index, set] of sets.entries()) {
    set.add('acme', 10 ** index)
    set.flush()
  }
  await until(() => sets[1]?.get('acme') === 110)
  t.is(sets[0]?.get('acme'), 1)
  tc.heal()
  await tc.converged(PATIENT)
  sets[2]?.add('acme', 1_000)
  await tc.clusters[2]?.leave(PATIENT)
  await tc.converged(PATIENT)
  for (const set of sets.slice(0, 2)) t.is(set.get('acme'), 1_111)
})

test('with default options, each addition is in the result of one delete, or stays in the counter', async (t) => {
  await using tc = await createDefaultCluster(3)
  const sets = tc.clusters.map((cluster) => counters(cluster, 'usage'))
  await playRounds(3, async (round) => {
    const key = `customer ${round}`
    for (const set of sets) set.add(key, 1)
    await tc.converged(PATIENT)
    const deletes = sets.map((set) => unlessLockLost(set.delete(key, PATIENT)))
    for (const set of sets) set.add(key, 10)
    const amounts = await Promise.all(deletes)
    if (amounts.includes(undefined)) return false
    await tc.converged(PATIENT)
    const taken = amounts.reduce((sum: number, amount) => sum + Number(amount), 0)
    t.true(taken >= 3)
    for (const set of sets) t.is(taken + set.get(key), 33)
    return true
  })
})

test('with default options, a partitioned leader logs each election, lost lock and step down once', async (t) => {
  const lines: Line[] = []
  await using a = await Cluster.start()
  await using b = await Cluster.start({ seeds: [a.self.address] })
  await using c = await Cluster.start({ seeds: [a.self.address], logger: collect(lines) })
  const gauge = (cluster: Cluster) =>
    /^hearsay_leader\{task="closer"\} (\d)$/m.exec(cluster.prometheus())?.[1]
  // A stall can cost the leader its lock before the partition does, so it may have several terms.
  const tokens: number[] = []
  const first = c.lead('closer', async ({ token, signal }: Held) => {
    tokens.push(token)
    if (!signal.aborted) await once(signal, 'abort')
  })
  await untilAllVote([a, b, c])
  await until(() => gauge(c) === '1')
  faults(c).cut([a.self.address, b.self.address])
  b.lead('closer', ({ signal }) => once(signal, 'abort').then(() => {}))
  await until(() => gauge(b) === '1')
  t.is(gauge(c), '0')
  await first.stop()
  const logged = (message: string) =>
    lines.filter((line) => line.message === message).map(({ fields }) => fields)
  t.is(logged('elected leader').length, tokens.length)
  t.deepEqual(
    logged('lock lost').map(({ token }) => token),
    tokens,
  )
  t.deepEqual(
    logged('stepped down as leader').map(({ reason }) => reason),
    tokens.map(() => 'lock-lost'),
  )
  await Promise.all([a, b, c].map((cluster) => cluster.stop()))
})

test('with default options, servers list the same users, and drop those of a server that has left', async (t) => {
  await using tc = await createDefaultCluster(3)
  const servers = tc.clusters.map((cluster) => presence<string>(cluster))
  const [a, b, c] = servers as [Presence<string>, Presence<string>, Presence<string>]
  const listOf = (server: Presence<string>): string =>
    server
      .list('lobby')
      .map(({ id, meta }) => `${id} ${meta}`)
      .sort()
      .join()
  const left: string[] = []
  c.watch('lobby', (changes) => void left.push(...changes.left))
  a.add('lobby', 'ada', 'idle')
  a.add('lobby', 'bob', 'idle')
  await until(() => servers.every((server) => listOf(server) === 'ada idle,bob idle'))
  b.add('lobby', 'ada', 'typing')
  await until(() => servers.every((server) => listOf(server) === 'ada typing,bob idle'))
  await tc.clusters[0]?.leave(PATIENT)
  await until(() => left.length > 0 && [b, c].every((server) => listOf(server) === 'ada typing'))
  t.deepEqual(left, ['bob'])
})
