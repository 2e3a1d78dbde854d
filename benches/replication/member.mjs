// One member of the benchmark in main.mjs, with default options unless it is given others.
import { setTimeout as sleep, setImmediate as turn } from 'node:timers/promises'
import { answer } from '../../__test__/support/calls.mjs'
import { Cluster } from '../../dist/index.js'
import { BATCH, keyOf, VALUE } from './data.mjs'

let cluster

/** CPU time of all threads for each call, in nanoseconds. The pause lets the protocol thread finish what the calls started. */
async function nsEach(keys, call) {
  const before = process.cpuUsage()
  for (const key of keys) call(key)
  await sleep(200)
  const { user, system } = process.cpuUsage(before)
  return ((user + system) * 1_000) / keys.length
}

answer({
  async start(options) {
    cluster = await Cluster.start(options)
    await cluster.ready({ timeoutMs: 600_000 })
    return cluster.self.address
  },
  async write(count) {
    for (let i = 1; i <= count; i++) {
      cluster.state.set(keyOf(i), VALUE)
      if (i % BATCH === 0) await turn()
    }
  },
  async has(count) {
    while (cluster.state.size < count) await sleep(5)
  },
  async flushAndStop() {
    await cluster.state.flush({ timeoutMs: 600_000 })
    await cluster.stop()
  },
  async calls(count) {
    // The JSON round trip flattens the strings, which the first loop would otherwise pay for.
    const keys = JSON.parse(
      JSON.stringify(Array.from({ length: count }, (_, i) => keyOf((i * 7_919) % count))),
    )
    const [{ state }, map] = [cluster, new Map()]
    // The `Map` goes first, so that no background work of hearsay counts as its CPU time.
    const mapSet = await nsEach(keys, (key) => map.set(key, JSON.stringify(VALUE)))
    const mapGet = await nsEach(keys, (key) => JSON.parse(map.get(key)))
    map.clear()
    return {
      set: [await nsEach(keys, (key) => state.set(key, VALUE)), mapSet],
      get: [await nsEach(keys, (key) => state.get(key)), mapGet],
    }
  },
})
