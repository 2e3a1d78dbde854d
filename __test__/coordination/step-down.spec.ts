import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import type { Cluster, Held } from '../../ts/index.ts'
import { gate } from '../support/gate.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION } from '../support/steady.ts'
import { until } from '../support/until.ts'

/** Returns a task that keeps running for a while after its signal aborts. */
const work =
  (name: string, events: string[], begun: () => void = () => {}) =>
  async ({ signal }: Held) => {
    events.push(`${name} begins`)
    begun()
    await until(() => signal.aborted)
    await sleep(200)
    events.push(`${name} ends`)
    return name
  }

staggerTests()

test('leave() passes locks and leadership on only after their functions have settled', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const locked: string[] = []
  const led: string[] = []
  const both = [gate(), gate()]
  const first = a.lock('key', work('a', locked, both[0]?.open))
  a.lead('task', work('a', led, both[1]?.open))
  await Promise.all(both.map(({ opened }) => opened))
  const second = b.lock('key', () => locked.push('b begins'))
  const next = new Promise<void>((resolve) => {
    b.lead('task', ({ signal }) => {
      led.push('b begins')
      resolve()
      return once(signal, 'abort')
    })
  })
  const open = await a.lock('without a function')
  const leaving = a.leave({ timeoutMs: 60_000 })
  t.true(open.signal.aborted && open.valid)
  await open.release()
  await t.throwsAsync(a.lock('other'), { code: 'ERR_HEARSAY_STOPPED' })
  t.is(await first, 'a')
  await Promise.all([leaving, second, next])
  t.deepEqual(locked, ['a begins', 'a ends', 'b begins'])
  t.deepEqual(led, ['a begins', 'a ends', 'b begins'])
})

test('a leaving member cancels its pending lock requests', async (t) => {
  await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  await new Promise<void>((resolve) => {
    a.lead('endless', () => {
      resolve()
      return new Promise(() => {})
    })
  })
  const held = await b.lock('key')
  const waiting = t.throwsAsync(a.lock('key'), { code: 'ERR_HEARSAY_STOPPED' })
  // Once a later request is granted, the coordinator has received the pending one.
  await a.lock('later', () => {})
  const leaving = a.leave({ timeoutMs: 2_000_000_000 })
  await waiting
  await held.release()
  t.is(await c.lock('key', () => 'c', { timeoutMs: 20_000 }), 'c')
  await a.stop()
  await leaving
})

test('a function that never settles delays leave() by timeoutMs, and does not delay stop()', async (t) => {
  await using tc = await createSteadyCluster(2, DEFAULT_DETECTION)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const begun = [a, b].map(
    (cluster, n) =>
      new Promise<Held>((resolve) => {
        cluster.lead(`task ${n}`, (held) => {
          resolve(held)
          return new Promise(() => {})
        })
      }),
  )
  const [first, second] = (await Promise.all(begun)) as [Held, Held]
  await a.leave({ timeoutMs: 50 })
  t.false(first.valid)
  const leaving = b.leave({ timeoutMs: 2_000_000_000 })
  t.true(second.signal.aborted)
  await b.stop()
  await leaving
  t.false(second.valid)
})
