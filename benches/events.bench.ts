import { Cluster } from '../ts/index.ts'

const WRITES = 5_000

// The whole way of an event: write, driver thread, ring, wake-up, drain, watcher. It is measured without benny, since one run has thousands
// of events.
const cluster = await Cluster.start()
const rates: number[] = []
for (let round = 0; round < 20; round++) {
  const changes = cluster.state.watch()
  const began = performance.now()
  for (let i = 0; i < WRITES; i++) cluster.state.set(`k/${i}`, i)
  let seen = 0
  for await (const _ of changes) if (++seen === WRITES) break
  rates.push(WRITES / (performance.now() - began))
}
await cluster.stop()
rates.sort((x, y) => x - y)
const at = (share: number): string =>
  ((rates[Math.floor((rates.length - 1) * share)] ?? 0) * 1_000).toFixed(0)
console.log(
  `set to watcher, bursts of ${WRITES}: median ${at(0.5)}/s, slowest ${at(0)}/s, fastest ${at(1)}/s`,
)
