import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import type { Cluster } from '../../ts/index.js'
import { createTestCluster } from '../../ts/testing.js'

async function count(loop: AsyncIterable<unknown>): Promise<number> {
  let items = 0
  for await (const _ of loop) items++
  return items
}

test('loops over events and changes end when their time is over', async (t) => {
  await using tc = await createTestCluster(1)
  const [a] = tc.clusters as [Cluster]
  const options = { timeoutMs: 100 }
  const events = count(a.events(options))
  const changes = [a.state.watch('k', options), a.namespace('n').state.watch('k', options)].map(count)
  a.state.set('k', 1)
  t.deepEqual(await Promise.all(changes), [1, 0])
  await events
  t.throws(() => a.events({ timeoutMs: -1 }), { code: 'ERR_HEARSAY_OPTION' })
  t.throws(() => a.state.watch('', { timeoutMs: -1 }), { code: 'ERR_HEARSAY_ARGUMENT' })
})

test('a sender need not wait for a slow member longer than it wants to', async (t) => {
  await using tc = await createTestCluster(2, { codec: 'bytes' })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  b.subscribe('t', () => {})
  await a.broadcast('t', new Uint8Array(1)).reached()
  tc.delay(2_000)
  let sent = a.broadcast('t', new Uint8Array(100_000))
  for (let i = 0; !sent.backlogged && i < 400; i++) {
    sent = a.broadcast('t', new Uint8Array(100_000))
    if (i % 10 === 0) await sleep(1)
  }
  t.true(sent.backlogged)
  await t.throwsAsync(sent.drained({ timeoutMs: 0 }), { code: 'ERR_HEARSAY_TIMEOUT' })
  tc.heal()
  await sent.drained({ timeoutMs: 60_000 })
})
