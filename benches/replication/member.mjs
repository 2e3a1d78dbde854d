// One member of the benchmark in main.mjs, with default options unless it is given others.
import { setTimeout as sleep, setImmediate as turn } from 'node:timers/promises'
import { answer } from '../../__test__/support/calls.mjs'
import { Cluster } from '../../dist/index.js'
import { BATCH, keyOf, VALUE } from './data.mjs'

let cluster

/** CPU time of all threads for each call, in nanoseconds. */
function nsEach(keys, call) {
  const before = process.cpuUsage()
  for (const key of keys) call(key)
  const { user, system } = process.cpuUsage(before)
  return ((user + system) * 1_000) / keys.length
}

answer({
  loaded() {},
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
  stop: () => cluster.stop(),
  calls(count) {
    const keys = Array.from({ length: count }, (_, i) => keyOf((i * 7_919) % count))
    const [{ state }, map] = [cluster, new Map()]
    return {
      set: [(key) => state.set(key, VALUE), (key) => map.set(key, JSON.stringify(VALUE))].map((call) =>
        nsEach(keys, call),
      ),
      get: [(key) => state.get(key), (key) => JSON.parse(map.get(key))].map((call) => nsEach(keys, call)),
    }
  },
})
