import { once } from 'node:events'
import test from 'ava'
import type { Cluster, StateChange } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster } from '../support/steady.ts'

const fast = {
  failureDetector: { heartbeatIntervalMs: 200, patienceMs: 500, minStdDevMs: 20 },
  antiEntropy: { settleMs: 1_000, confirmMs: 100 },
}

/** Returns the next `count` changes as sorted `type key` strings. */
async function next(changes: AsyncIterator<StateChange>, count: number): Promise<string[]> {
  const seen: string[] = []
  while (seen.length < count) {
    const { value } = (await changes.next()) as { value: StateChange }
    seen.push(`${value.type} ${value.key}`)
  }
  return seen.sort()
}

staggerTests()

test('ephemeral values expire when their writer leaves or crashes', async (t) => {
  await using tc = await createSteadyCluster(4, fast)
  const [a, b, c, d] = tc.clusters as [Cluster, Cluster, Cluster, Cluster]
  const changes = a.state.watch('online/')
  const seen = next(changes, 3)
  b.state.set('online/1', 'b', { ephemeral: true })
  c.state.set('online/2', 'c', { ephemeral: true })
  c.state.set('online/3', 'c', { ephemeral: true })
  d.state.set('kept', 'd')
  t.deepEqual(await seen, ['set online/1', 'set online/2', 'set online/3'])
  await tc.converged()
  t.is(d.state.get('online/1'), 'b')
  const left = next(changes, 1)
  await b.leave()
  t.deepEqual(await left, ['expire online/1'])
  const crashed = next(changes, 2)
  await tc.kill(2)
  t.deepEqual(await crashed, ['expire online/2', 'expire online/3'])
  t.deepEqual([a.state.keys(), a.state.entries(), a.state.size], [['kept'], [['kept', 'd']], 1])
  t.deepEqual([a.state.has('online/1'), a.state.get('online/1')], [false, undefined])
  // Any member may write the key afterwards.
  d.state.set('online/1', 'd')
  t.deepEqual(await next(changes, 1), ['set online/1'])
})

test('ephemeral values return after a partition heals, unless they were overwritten or deleted', async (t) => {
  await using tc = await createSteadyCluster(3, fast)
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  for (const key of ['x', 'y', 'z']) c.state.set(key, 'c', { ephemeral: true })
  await tc.converged()
  const changes = a.state.watch()
  const expired = next(changes, 3)
  tc.isolate(2)
  t.deepEqual(await expired, ['expire x', 'expire y', 'expire z'])
  t.deepEqual([a.state.size, c.state.size], [0, 3])
  t.false(a.state.delete('x'), 'nobody sees it')
  b.state.set('y', 'b')
  t.deepEqual(await next(changes, 1), ['set y'])
  const back = next(changes, 1)
  tc.heal()
  t.deepEqual(await back, ['set z'])
  await tc.converged({ timeoutMs: 60_000 })
  for (const { state } of tc.clusters)
    t.deepEqual(state.entries(), [
      ['y', 'b'],
      ['z', 'c'],
    ])
})

test('a member restarted under the same name does not inherit its ephemeral values', async (t) => {
  await using tc = await createSteadyCluster(2, fast)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  b.state.set('old', 1, { ephemeral: true })
  b.state.set('both', 1, { ephemeral: true })
  await tc.converged()
  const joined = once(a, 'memberJoined')
  await tc.kill(1)
  const again = await tc.add({ name: b.self.name })
  again.state.set('both', 2, { ephemeral: true })
  await joined
  await tc.converged({ timeoutMs: 60_000 })
  for (const { state } of [a, again]) t.deepEqual(state.entries(), [['both', 2]])
})

test('set() rejects a non-boolean ephemeral, and ephemeral with ttlMs', async (t) => {
  await using tc = await createTestCluster(1)
  const { state } = tc.clusters[0] as Cluster
  const refused = { code: 'ERR_HEARSAY_ARGUMENT' }
  t.throws(() => state.set('k', 1, { ephemeral: 1 as never }), refused)
  t.throws(() => state.set('k', 1, { ephemeral: true, ttlMs: 1_000 }), refused)
  state.set('k', 1, { ephemeral: false, ttlMs: 60_000 })
  t.is(state.get('k'), 1)
})
