// `npm run test:system -- loopback [N]`: N members (default 200) in one process on loopback. Prints when every view is full and all roots are equal after a
// start through one seed after the other, a restart of all within a second, a rolling restart, and a join of all at once through one seed.
import { setTimeout as sleep } from 'node:timers/promises'
import { setup } from '../../scripts/build/setup.mjs'

await setup()
const { createTestCluster } = await import('../../dist/testing.js')

const count = Number(process.argv[2] ?? 200)
const print = (line) => console.log(JSON.stringify({ members: count, ...line }))
const since = (from) => Math.round(performance.now() - from)

const began = performance.now()
const tc = await createTestCluster(count)
const viewsMs = since(began)
await tc.converged({ timeoutMs: 120_000 })
print({ step: 'start', viewsMs, wholeMs: since(began), rssMiB: process.memoryUsage().rss >> 20 })

const firstAddresses = tc.clusters.slice(0, 3).map((cluster) => cluster.self.address)
let deaths = 0
const watched = new WeakSet()
const watch = (cluster) => {
  if (watched.has(cluster)) return
  watched.add(cluster)
  cluster.on('memberDied', () => deaths++)
}
/** Ends a member as a crash does, and starts it again with the same name and address. */
const again = async (cluster) => {
  const { name, address } = cluster.self
  await tc.kill(tc.clusters.indexOf(cluster))
  watch(await tc.add({ name, bind: address, seeds: firstAddresses.filter((other) => other !== address) }))
}
const timed = async (line, work) => {
  deaths = 0
  tc.running.forEach(watch)
  const from = performance.now()
  await work()
  await tc.converged({ timeoutMs: 120_000 })
  print({ ...line, wholeMs: since(from), deaths })
}

await timed({ step: 'all restarted within 1 s' }, () =>
  Promise.all(
    tc.running.map(async (cluster, i) => {
      await sleep((i * 1000) / count)
      await again(cluster)
    }),
  ),
)
const rolled = tc.running.slice(0, 20)
await timed({ step: 'rolling restart, one per 0.5 s', restarts: rolled.length }, async () => {
  for (const cluster of rolled) {
    await again(cluster)
    await sleep(500)
  }
})
await tc.stopAll()

const first = await createTestCluster(1)
const seeds = [first.clusters[0].self.address]
const from = performance.now()
await Promise.all(
  Array.from({ length: count - 1 }, (_, i) => first.add({ name: `j${i}`, seeds, joinTimeoutMs: 60_000 })),
)
await first.converged({ timeoutMs: 120_000 })
print({ step: 'mass join through one seed', wholeMs: since(from) })
await first.stopAll()
