import test from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { createSteadyCluster } from '../support/steady.ts'

const wait = { timeoutMs: 60_000 }
const keys = (count: number): string[] => Array.from({ length: count }, (_, i) => `k${i}`)

test.serial('a query payload may be as large as the maximum valueBytesMax', async (t) => {
  const valueBytesMax = 16_777_216
  await using tc = await createSteadyCluster(2, { limits: { valueBytesMax }, codec: 'bytes' })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const topic = 't'.repeat(256)
  b.respond(topic, (payload) => Buffer.from(String((payload as Uint8Array).length)))
  const answers: string[] = []
  for await (const { value, error } of a.query(topic, new Uint8Array(valueBytesMax), wait))
    answers.push(error?.code ?? Buffer.from(value as Uint8Array).toString())
  t.deepEqual(answers, [String(valueBytesMax)])
})

test.serial('a claim is decided even if deciding takes longer than its TTL', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a] = tc.clusters as [Cluster]
  tc.delay(5)
  const got = await Promise.all(keys(4).map((key) => a.claim(key, { ttlMs: 1, ...wait })))
  t.deepEqual(got, [true, true, true, true])
})

test.serial(
  'a claim whose messages exceed valueBytesMax is rejected with the name of the limit',
  async (t) => {
    await using tc = await createSteadyCluster(2, { limits: { valueBytesMax: 64 } })
    const [a] = tc.clusters as [Cluster]
    // Use several keys, so that each member owns some.
    for (const key of keys(8))
      await t.throwsAsync(a.claim(key, wait), { code: 'ERR_HEARSAY_VALUE', message: /limits\.valueBytesMax/ })
  },
)

test.serial('concurrent claims succeed under a small limit, and only an oversized one fails', async (t) => {
  await using tc = await createSteadyCluster(2, { limits: { valueBytesMax: 256 } })
  const [a] = tc.clusters as [Cluster]
  const all = ['k'.repeat(200), ...keys(50)]
  const got = await Promise.all(all.map((key) => a.claim(key, wait).catch((error) => error.code)))
  t.deepEqual(got, ['ERR_HEARSAY_VALUE', ...keys(50).map(() => true)])
})
