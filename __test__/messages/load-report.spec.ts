import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import type { Cluster } from '../../ts/index.js'
import { createTestCluster, type TestCluster } from '../../ts/testing.js'

/** Two members with the tag `role=worker`, and the one that asks them. The first runs `long` requests until `release` is called. */
async function workers(tc: TestCluster, places: { concurrency: number; queueMax: number }) {
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  let release = (): void => {}
  const released = new Promise<void>((resolve) => {
    release = resolve
  })
  await Promise.all([b, c].map((worker) => worker.updateTags({ role: 'worker' })))
  b.respond('work', (what) => (what === 'long' ? released : 'b'), places)
  c.respond('work', (what) => (what === 'endless' ? new Promise(() => {}) : 'c'))
  while (a.members({ tags: { role: 'worker' } }).length < 2) await sleep(10)
  const ask = (what: string, timeoutMs = 5_000) =>
    a.request({ tags: { role: 'worker' } }, 'work', what, { timeoutMs })
  /** Asks one after the other until the first one answers, for 20 s at most. */
  const first = async () => {
    const until = Date.now() + 20_000
    let answer: unknown
    while (answer !== 'b' && Date.now() < until) {
      answer = await ask('short')
      await sleep(5)
    }
    return answer
  }
  return { a, ask, release, first }
}

test('a member that was full gets requests again when it has dealt with them', async (t) => {
  await using tc = await createTestCluster(3)
  const { a, release, first } = await workers(tc, { concurrency: 4, queueMax: 4 })
  // Eight are taken, and the refusals report them. Nobody hears later that the responder has finished.
  const given = Array.from({ length: 10 }, () => a.request('m1', 'work', 'long', { timeoutMs: 200 }))
  const codes = (await Promise.allSettled(given)).map((one) => one.status === 'rejected' && one.reason.code)
  t.is(codes.filter((code) => code === 'ERR_HEARSAY_BUSY').length, 2)
  release()
  t.is(await first(), 'b')
})

test('so does one that has refused a request, while others of the group are always under way', async (t) => {
  await using tc = await createTestCluster(3)
  const { a, ask, release, first } = await workers(tc, { concurrency: 1, queueMax: 0 })
  const long = a.request('m1', 'work', 'long')
  const endless = ask('endless', 60_000)
  endless.catch(() => {})
  // Both have one request, so about half of these are offered to the first, which refuses them.
  for (let n = 0; n < 100; n++) t.is(await ask('short'), 'c')
  release()
  await long
  t.is(await first(), 'b')
})
