import test from 'ava'
import { Cluster } from '../../ts/index.ts'

const MEGABYTE = 1_000_000

test.serial('reading large values in a loop does not accumulate copies', async (t) => {
  await using cluster = await Cluster.start({ codec: 'bytes' })
  const { state } = cluster
  for (let i = 0; i < 20; i++) state.set(`k${i}`, new Uint8Array(MEGABYTE).fill(i))
  const before = process.memoryUsage().rss
  let most = 0
  let read = 0
  for (let round = 0; round < 50; round++) {
    for (let i = 0; i < 20; i++) read += (state.get(`k${i}`) as Uint8Array).length
    for (const [, value] of state.entries()) read += (value as Uint8Array).length
    most = Math.max(most, process.memoryUsage().rss - before)
  }
  t.is(read, 2 * 50 * 20 * MEGABYTE)
  t.true(most < read / 4, `${most} bytes more for ${read} bytes read`)
})
