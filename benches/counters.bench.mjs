// Measures how long 100,000 changed counters block the event loop while they are written in the background,
// on the member that counts and on its peer. Both run in this process.
import { setImmediate as turn } from 'node:timers/promises'
import { counters } from '../dist/counters/index.js'
import { Cluster } from '../dist/index.js'
import { quantile } from './processes.mjs'

const COUNTERS = 100_000

const writer = await Cluster.start()
const peer = await Cluster.start({ seeds: [writer.self.address] })
await peer.ready({ members: 2 })
const [own, replicated] = [writer, peer].map((cluster) => counters(cluster, 'views'))
for (let round = 1; round <= 3; round++) {
  for (let i = 0; i < COUNTERS; i++) own.add(`page/${i}`)
  const began = performance.now()
  const turnsMs = []
  while (replicated.get(`page/${COUNTERS - 1}`) < round) {
    const before = performance.now()
    await turn()
    turnsMs.push(performance.now() - before)
  }
  const [totalMs, busy] = [performance.now() - began, turnsMs.filter((ms) => ms >= 1)]
  const [median, longest] = [0.5, 1].map((share) => quantile(busy, share).toFixed(1))
  console.log(
    `${COUNTERS} counters replicated in ${totalMs.toFixed(0)} ms; ${busy.length} turns took 1 ms or more: median ${median} ms, longest ${longest} ms`,
  )
}
await Promise.all([writer.stop(), peer.stop()])
