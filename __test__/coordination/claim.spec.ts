import { once } from 'node:events'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { nativeOf } from '../../ts/addon/natives.ts'
import { type ClaimOptions, Cluster, type ClusterOptions } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION, PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'

/** Makes every member claim every key concurrently. Returns the winners of each key. */
async function claimAll(
  members: readonly Cluster[],
  keys: readonly string[],
  options?: ClaimOptions,
): Promise<string[][]> {
  return Promise.all(
    keys.map(async (key) => {
      const got = await Promise.all(
        members.map((member) => member.claim(key, { timeoutMs: 60_000, ...options })),
      )
      return members.filter((_, i) => got[i]).map(({ self }) => self.name)
    }),
  )
}

const jobs = (round: string, count = 100): string[] =>
  Array.from({ length: count }, (_, n) => `${round} ${n}`)

staggerTests()

test.serial(
  'each of 300 contested keys has one winner, before, during and after a crash of their owners',
  async (t) => {
    await using tc = await createSteadyCluster(5, DEFAULT_DETECTION)
    const before = await claimAll(tc.running, jobs('before'))
    t.true(before.every((got) => got.length === 1))
    const claiming = claimAll(tc.running.slice(2), jobs('while'))
    await Promise.all([tc.kill(0), tc.kill(1)])
    t.true((await claiming).every((got) => got.length === 1))
    const late = await tc.add()
    t.true((await claimAll([...tc.running], jobs('after'))).every((got) => got.length === 1))
    const again = await claimAll([late, ...tc.running.slice(0, 2)], [...jobs('before'), ...jobs('while')])
    t.true(
      again.every((got) => got.length === 0),
      'what was granted stays so',
    )
  },
)

test('with minMembers, each side of a partition that has as many members grants a claim once', async (t) => {
  await using tc = await createSteadyCluster(5, DEFAULT_DETECTION)
  const [a, , , d] = tc.clusters as [Cluster, Cluster, Cluster, Cluster]
  tc.partition([0, 1], [2, 3, 4])
  const sides = [tc.clusters.slice(0, 2), tc.clusters.slice(2)]
  const most = { minMembers: 3 }
  const [few, many] = await Promise.all(sides.map((side) => claimAll(side, jobs('most', 20), most)))
  t.true(few?.every((got) => got.length === 0))
  t.true(many?.every((got) => got.length === 1))
  const both = await Promise.all(sides.map((side) => claimAll(side, jobs('both', 20), { minMembers: 1 })))
  t.true(both.flat().every((got) => got.length === 1))
  tc.heal()
  await tc.converged({ timeoutMs: 60_000 })
  t.false(await a.claim('both 0', PATIENT))
  t.false(await d.claim('most 0', PATIENT))
})

test.serial('a member that has reached one seed waits for the other before it claims', async (t) => {
  await using one = await createSteadyCluster(1, { name: 'far' })
  await using two = await createSteadyCluster(1)
  const [far, near] = [...one.clusters, ...two.clusters] as [Cluster, Cluster]
  t.true(await far.claim('job'))
  one.isolate(0)
  const member = await two.add({ seeds: [near.self.address, far.self.address] })
  const patient = member.claim('job', PATIENT)
  await t.throwsAsync(member.claim('other job', { timeoutMs: 300 }), { code: 'ERR_HEARSAY_TIMEOUT' })
  one.heal()
  await member.join([far.self.address])
  t.false(await patient)
})

test('claims survive a full restart with storage, and a rolling restart without it', async (t) => {
  const directory = await mkdtemp(join(tmpdir(), 'hearsay-claims-'))
  const stored = (index: number): ClusterOptions => ({ storage: { path: join(directory, String(index)) } })
  try {
    const first = await createTestCluster(3, stored)
    t.true((await claimAll(first.running, jobs('stored', 20))).every((got) => got.length === 1))
    await first.converged({ timeoutMs: 60_000 })
    await Promise.all(first.running.map(({ state }) => state.flush({ timeoutMs: 60_000 })))
    await first.stopAll()
    await using second = await createTestCluster(3, stored)
    t.true((await claimAll(second.running, jobs('stored', 20))).every((got) => got.length === 0))
    t.true((await claimAll(second.running, jobs('new', 20))).every((got) => got.length === 1))
  } finally {
    await rm(directory, { recursive: true, force: true })
  }
  await using tc = await createSteadyCluster(3)
  t.true((await claimAll(tc.running, jobs('kept', 20))).every((got) => got.length === 1))
  for (const index of [0, 1, 2]) {
    await tc.clusters[index]?.leave()
    // Its seed is the next member to leave.
    await (await tc.add()).ready()
  }
  t.true((await claimAll(tc.running, jobs('kept', 20))).every((got) => got.length === 0))
})

test('a claim succeeds once per TTL and namespace, and rejects invalid arguments', async (t) => {
  await using cluster = await Cluster.start()
  t.deepEqual([await cluster.claim('k'), await cluster.claim('k')], [true, false])
  const space = cluster.namespace('x')
  t.deepEqual([await space.claim('k'), await space.claim('k')], [true, false])
  t.true(await cluster.claim('brief', { ttlMs: 300 }))
  await until(() => cluster.claim('brief'))
  t.deepEqual([cluster.state.size, space.state.size], [0, 0])
  const rejects = (key: unknown, options = {}) => t.throwsAsync(cluster.claim(key as string, options))
  t.like(await rejects(''), { code: 'ERR_HEARSAY_KEY' })
  t.like(await rejects('x'.repeat(257)), { code: 'ERR_HEARSAY_KEY' })
  t.like(await rejects(7), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.like(await rejects('a', { ttlMs: 0 }), { code: 'ERR_HEARSAY_OPTION' })
  t.like(await rejects('a', { signal: AbortSignal.abort() }), { name: 'AbortError' })
  t.true(await cluster.claim('a'))
})

test('a member whose store is too full to back up claims reports no failing responder', async (t) => {
  await using tc = await createSteadyCluster(1, { logger: {} })
  const [a] = tc.clusters as [Cluster]
  a.state.set('only', 1)
  const full = await tc.add({ limits: { entriesMax: 1 } })
  await until(() => full.state.has('only'))
  for (const key of jobs('full', 40)) t.true(await a.claim(key, PATIENT))
  t.false(full.health().problems.some(({ code }) => code === 'work-failing'))
  t.false(await a.claim('full 0', PATIENT))
})

test('a free key is granted right after an unresponsive member is declared dead', async (t) => {
  await using tc = await createTestCluster(2, { profile: 'lan', logger: {} })
  const [a] = tc.clusters as [Cluster]
  const long = { timeoutMs: 60_000 }
  await a.claim('before', long)
  tc.isolate(1)
  const next = once(a, 'memberDied').then(() => a.claim('when dead', long))
  t.deepEqual(await Promise.all([a.claim('while unresponsive', long), next]), [true, true])
})

test('a burst of claims requests at most 128 locks at a time, which the lock metrics omit', async (t) => {
  await using tc = await createSteadyCluster(1, { locks: { bootstrap: 'manual' }, logger: {} })
  const [cluster] = tc.clusters as [Cluster]
  const native = nativeOf(cluster)
  const [lock, unlock] = [native.lock.bind(native), native.unlock.bind(native)]
  const open = new Set<number>()
  let peak = 0
  native.lock = (name, timeoutMs) => {
    const request = lock(name, timeoutMs)
    if (name.includes('burst')) peak = Math.max(peak, open.add(request).size)
    return request
  }
  native.unlock = (request) => {
    open.delete(request)
    unlock(request)
  }
  const burst = claimAll([cluster], jobs('burst', 400))
  await until(() => open.size >= 128)
  t.like(cluster.metrics().locks, { held: 0, waiting: 0 })
  t.true(await cluster.claim('without a quorum', { minMembers: 1, ...PATIENT }))
  await t.throwsAsync(cluster.claim('late', { timeoutMs: 50 }), { message: /earlier claims of this member/ })
  await t.throwsAsync(cluster.claim('aborted', { signal: AbortSignal.timeout(50) }), { name: 'AbortError' })
  await cluster.bootstrapLocks(PATIENT)
  t.true((await burst).every((got) => got.length === 1))
  t.deepEqual([peak, open.size], [128, 0])
})
