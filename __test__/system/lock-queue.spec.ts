import test from 'ava'
import { LockQueue } from '../../ts/coordination/lock-queue.ts'
import type { Cluster } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { until } from '../support/until.ts'

test('a few hundred requests are asked at a time, in their order, and the next ones when these are answered', async (t) => {
  const line = new LockQueue()
  const asked: number[] = []
  const ask = (number: number) => () => {
    asked.push(number)
    return number
  }
  const far = performance.now() + 600_000
  const leave = Array.from({ length: 2_000 }, (_, i) => line.enqueue(ask(i), far))
  const first = asked.length
  t.true(first > 0 && first < 1_000)
  t.is(line.size, 2_000 - first)
  leave[first]?.()
  for (let i = 0; i < 10; i++) line.complete(i)
  t.deepEqual(
    asked,
    [...Array(first + 11).keys()].filter((i) => i !== first),
  )

  // One that is about to give up does not wait for its turn. Those that nobody answers make room.
  line.enqueue(ask(5_000), performance.now())
  await until(() => asked.at(-1) === 1_999)
  t.is(asked.length, 2_000)
  t.true(asked.indexOf(5_000) < asked.indexOf(1_999))

  for (let i = 0; i < 1_000; i++) line.enqueue(ask(i), far)
  line.end()
  t.is(line.size, 0)
})

test('nobody loses a lock while all members ask for thousands in one turn', async (t) => {
  await using tc = await createTestCluster(3)
  const held = await Promise.all(tc.clusters.map((cluster) => cluster.lock(`job of ${cluster.self.name}`)))
  const ask = async (cluster: Cluster, count: number): Promise<number> => {
    const keys = Array.from({ length: count }, (_, i) => `${cluster.self.name}/${i}`)
    const done = await Promise.all(
      keys.map((key) => cluster.lock(key, ({ token }) => token, { timeoutMs: 300_000 })),
    )
    return new Set(done).size
  }
  t.deepEqual(await Promise.all(tc.clusters.map((cluster) => ask(cluster, 15_000))), [15_000, 15_000, 15_000])
  for (const { valid, signal } of held) t.deepEqual([valid, signal.aborted], [true, false])
  // Those that wait in line are refused when their member leaves.
  const last = tc.clusters[2] as Cluster
  const late = Array.from({ length: 2_000 }, (_, i) => last.lock(`late/${i}`).catch(({ code }) => code))
  const control = new AbortController()
  const ended = last.lock('late/aborted', { signal: control.signal })
  control.abort()
  await t.throwsAsync(ended, { name: 'AbortError' })
  await last.leave()
  const codes = new Set((await Promise.all(late)).map((result) => typeof result === 'string' && result))
  t.true(codes.has('ERR_HEARSAY_STOPPED'))
  codes.delete('ERR_HEARSAY_STOPPED')
  codes.delete(false)
  t.deepEqual([...codes], [])
})
