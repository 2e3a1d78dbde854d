import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { createTestCluster, faults, type TestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'

const fast = {
  failureDetector: { heartbeatIntervalMs: 200, patienceMs: 500, minStdDevMs: 20 },
  antiEntropy: { settleMs: 1_000, confirmMs: 100 },
}

staggerTests()

test('createTestCluster() starts members that see each other and converge', async (t) => {
  await using tc = await createTestCluster(5)
  t.deepEqual(
    tc.clusters.map(({ self }) => self.name),
    ['m0', 'm1', 'm2', 'm3', 'm4'],
  )
  for (const cluster of tc.clusters) t.is(cluster.size, 5)
  tc.clusters[1]?.state.set('k', 'v')
  await tc.converged(PATIENT)
  for (const cluster of tc.clusters) t.is(cluster.state.get('k'), 'v')
  t.is(new Set(tc.clusters.map((cluster) => cluster.root())).size, 1)
})

test.serial('createTestCluster() waits for the initial state transfer', async (t) => {
  const path = mkdtempSync(join(tmpdir(), 'hearsay-transfer-'))
  t.teardown(() => rmSync(path, { recursive: true }))
  const options = (index: number) => (index === 0 ? { storage: { path } } : { joinTimeoutMs: 10 })
  {
    await using before = await createTestCluster(1, options)
    for (let n = 0; n < 500; n++) before.clusters[0]?.state.set(`${n}`, 'x'.repeat(8_000))
  }
  await using tc = await createTestCluster(3, options)
  t.deepEqual(
    tc.clusters.map(({ state }) => state.size),
    [500, 500, 500],
  )
})

test('options may depend on the member index, and add() can override them', async (t) => {
  await using tc = await createTestCluster(2, (i) => ({ name: `db-${i}`, tags: { n: String(i) } }))
  t.deepEqual(
    tc.clusters.map(({ self }) => [self.name, self.tags.n]),
    [
      ['db-0', '0'],
      ['db-1', '1'],
    ],
  )
  t.deepEqual(
    tc.clusters[0]?.members({ tags: { n: '1' } }).map(({ name }) => name),
    ['db-1'],
  )
  const added = await tc.add({ name: 'late' })
  await tc.clusters[0]?.waitFor({ members: 3, timeoutMs: 60_000 })
  t.is(added.self.name, 'late')
  t.is(added.self.tags.n, '2')
  await tc.converged(PATIENT)
})

test('a restarted member keeps its index, name, address and options, and gets the state', async (t) => {
  await using tc = await createTestCluster(2)
  await tc.add({ name: 'late', tags: { role: 'api' } })
  tc.clusters[0]?.state.set('k', 'v')
  for (const index of [0, 2]) {
    await tc.converged({ timeoutMs: 60_000 })
    const before = tc.clusters[index] as Cluster
    const { name, address, tags } = before.self
    if (index === 2) await before.leave()
    const restarted = await tc.restart(index)
    t.throws(() => before.state.get('k'), { code: 'ERR_HEARSAY_STOPPED' })
    t.is(tc.running[index], restarted)
    await tc.converged({ timeoutMs: 60_000 })
    t.deepEqual([restarted.self.name, restarted.self.address, restarted.self.tags], [name, address, tags])
    t.deepEqual([restarted.state.get('k'), restarted.size, tc.clusters.length], ['v', 3, 3])
  }
  await t.throwsAsync(tc.restart(3), { code: 'ERR_HEARSAY_ARGUMENT' })
})

test('a member restarts from its disk, with other options, and on another port if its own is taken', async (t) => {
  const path = mkdtempSync(join(tmpdir(), 'hearsay-restart-'))
  const tc = await createTestCluster(1, { storage: { path } })
  t.teardown(() => tc.stopAll().then(() => rmSync(path, { recursive: true })))
  const [before] = tc.clusters as [Cluster]
  before.state.set('k', 'v')
  await tc.kill(0)
  const squatter = createServer((socket) => socket.destroy())
  t.teardown(() => void squatter.close())
  await once(squatter.listen(Number(before.self.address.split(':')[1]), '127.0.0.1'), 'listening')
  const restarted = await tc.restart(0, { tags: { release: '2' } })
  t.deepEqual([restarted.state.get('k'), restarted.self.tags.release], ['v', '2'])
  t.not(restarted.self.address, before.self.address)
})

test('partition() splits the member lists, and heal() merges them and their keys', async (t) => {
  await using tc = await createTestCluster(4, fast)
  const [a, b, c, d] = tc.clusters as [Cluster, Cluster, Cluster, Cluster]
  const divided = Promise.all(
    [a, b, c, d].map(async (cluster) => {
      while (cluster.size > 2) await once(cluster, 'memberDied')
    }),
  )
  tc.partition([0, 1], [2, 3])
  await divided
  a.state.set('left', 1)
  d.state.set('right', 2)
  await tc.converged({ timeoutMs: 60_000 })
  t.deepEqual([b.state.keys(), c.state.keys()], [['left'], ['right']])
  const healed = once(a, 'partitionHealed') as Promise<[{ members: string[] }]>
  const revived = once(a, 'memberRevived')
  tc.heal()
  await revived
  await tc.converged({ timeoutMs: 60_000 })
  for (const cluster of tc.clusters)
    t.deepEqual(cluster.state.entries(), [
      ['left', 1],
      ['right', 2],
    ])
  const [report] = await healed
  t.deepEqual([...report.members].sort(), ['m2', 'm3'])
})

for (const [fault, inject, sizes] of [
  ['isolate()', (tc) => tc.isolate(2), [2, 2, 1]],
  ['a partition into three', (tc) => tc.partition([0], [1], [2]), [1, 1, 1]],
  ['cuts that add up to a partition', (tc) => [1, 2].map((other) => tc.cut(0, other)), [1, 2, 2]],
  [
    'faults() on one side',
    ({ running: [a, ...others] }) => faults(a as Cluster).cut(others.map(({ self }) => self.address)),
    [1, 2, 2],
  ],
  ['a cut that a third member bridges', (tc) => tc.cut(0, 1), [3, 3, 3]],
] satisfies [string, (tc: TestCluster) => unknown, number[]][]) {
  test(`after ${fault}, converged() waits until each member lists its own side`, async (t) => {
    await using tc = await createTestCluster(3, fast)
    const sizesWhenConverged = () => tc.converged(PATIENT).then(() => tc.clusters.map(({ size }) => size))
    inject(tc)
    t.deepEqual(await sizesWhenConverged(), sizes)
    tc.heal()
    t.deepEqual(await sizesWhenConverged(), [3, 3, 3])
  })
}

test('converged() names a member that has not noticed the partition', async (t) => {
  await using tc = await createTestCluster(2, { failureDetector: { patienceMs: 60_000 } })
  tc.isolate(1)
  await t.throwsAsync(tc.converged({ timeoutMs: 100 }), {
    code: 'ERR_HEARSAY_TIMEOUT',
    message: 'not converged after 100 ms: m0 still sees m1',
  })
})

test('a restart ends the isolation of a member, also for converged()', async (t) => {
  await using tc = await createTestCluster(2, fast)
  tc.isolate(1)
  await tc.restart(1)
  await tc.converged(PATIENT)
  t.is(tc.clusters[0]?.size, 2)
})

test('a third member relays between two members that are cut apart', async (t) => {
  await using tc = await createTestCluster(3, fast)
  tc.cut(0, 1)
  tc.clusters[0]?.state.set('k', 'v')
  const watch = tc.clusters[1]?.state.watch() as AsyncIterable<{ key: string }>
  if (!tc.clusters[1]?.state.has('k')) for await (const change of watch) if (change.key === 'k') break
  t.is(tc.clusters[1]?.state.get('k'), 'v')
  t.is(tc.clusters[1]?.size, 3)
})

test('a cluster converges despite packet loss and delay', async (t) => {
  await using tc = await createTestCluster(3)
  tc.loss(0.2)
  tc.delay(50)
  const [writer] = tc.running as [Cluster]
  let writes = 0
  // One write needs so few packets that all of them may pass.
  await until(() => {
    writer.state.set('k', ++writes)
    return writer.metrics().dropped.fault > 0
  })
  await tc.converged({ timeoutMs: 60_000 })
  for (const { state } of tc.running) t.is(state.get('k'), writes)
  tc.heal()
})

test.serial('after converged(), rings and requests by tags use the new tags', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const workers = { tags: { role: 'worker' } }
  for (const member of [a, b]) member.respond('who', () => member.self.name)
  await b.updateTags(workers.tags)
  await tc.converged(PATIENT)
  const ring = a.ring({ filter: workers })
  t.is(await a.request(workers, 'who', null, PATIENT), 'm1')

  await b.updateTags({})
  // The native threads exchange the tags, while their events wait for the blocked event loop.
  while (a.root() !== b.root()) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5)
  await tc.converged(PATIENT)
  t.is(ring.size, 0)
  const asked = a.request(workers, 'who', null, PATIENT)
  await a.updateTags(workers.tags)
  t.is(await asked, 'm0')
})

test('peers detect a killed member, and converged() ignores it', async (t) => {
  await using tc = await createTestCluster(3, fast)
  const died = once(tc.clusters[0] as Cluster, 'memberDied')
  await tc.kill(1)
  await died
  await tc.converged({ timeoutMs: 60_000 })
  t.is(tc.running.length, 2)
  t.throws(() => tc.cut(0, 3), { code: 'ERR_HEARSAY_ARGUMENT', message: 'no member has the index 3' })
  // Fault injection skips members that have stopped, including those that left by themselves.
  await tc.clusters[2]?.leave()
  tc.cut(0, 1)
  tc.partition([0], [1, 2])
  tc.isolate(2)
  tc.loss(0.1)
  tc.delay(1)
  tc.heal()
  t.is(tc.running.length, 1)
  await tc.stopAll()
  await tc.stopAll()
})

test('faults() injects faults into one member and validates its arguments', async (t) => {
  await using tc = await createTestCluster(2, fast)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const died = once(a, 'memberDied')
  faults(a).cut([b.self.address])
  await died
  faults(a).heal()
  await tc.converged({ timeoutMs: 60_000 })
  t.throws(() => faults(a).cut(['localhost:1']), {
    code: 'ERR_HEARSAY_ARGUMENT',
    message: /'localhost:1' is not the 'ip:port'/,
  })
  t.throws(() => faults(a).loss(2), {
    code: 'ERR_HEARSAY_ARGUMENT',
    message: 'loss must be a number in 0..1, got 2',
  })
  t.throws(() => faults(a).delay(-1), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.throws(() => faults({} as Cluster).heal(), { code: 'ERR_HEARSAY_ARGUMENT' })
})

test('createTestCluster() rejects an invalid member count', async (t) => {
  await t.throwsAsync(createTestCluster(0), { code: 'ERR_HEARSAY_ARGUMENT' })
  await t.throwsAsync(createTestCluster(1.5), { code: 'ERR_HEARSAY_ARGUMENT' })
})
