// One application process of `npm run bench -- apps`. Arguments: `hearsay` or `redis`, its name, where to connect,
// and the directory of hearsay's build.
import { join } from 'node:path'
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { answer } from '../../__test__/support/calls.mjs'
import { need } from '../messaging/kinds/need.mjs'
import { now } from '../processes.mjs'
import { Deliveries } from './deliveries.mjs'
import { sampleCalls } from './faults.mjs'
import { workloads } from './workloads.mjs'

const CALLERS = 32
const BACKGROUND_INTERVAL_MS = 5

const [system, name, where, root] = process.argv.slice(2)
const deliveries = new Deliveries()
/** @param {string} path */
const load = (path) => import(pathToFileURL(join(root, 'dist', path)).href)
const port = Number(where)
const connect = () => new (need('ioredis').Redis)({ port, host: '127.0.0.1', enableAutoPipelining: true })
const redis = system === 'redis' ? connect() : undefined
const options = { name, bind: '127.0.0.1:0', seeds: where === '' ? [] : [where] }
const cluster = redis ? undefined : await (await load('index.js')).Cluster.start(options)

/** @type {import('./workloads.mjs').App} */
const app = { name, cluster, load, redis, connect, port, arrived: (stamp) => deliveries.add(name, stamp) }
/** The call of each workload that is set up. @type {Record<string, () => unknown>} */
const calls = {}
/** @type {NodeJS.Timeout[]} */
const backgroundTimers = []

answer({
  where: () => cluster?.self.address ?? where,
  ready: (members) => cluster?.ready({ members, timeoutMs: 60_000 }),

  /** Returns the port of the workload's HTTP server, if it has one. */
  async setUp(workload) {
    const offer = await workloads[workload][system](app)
    let serial = 0
    calls[workload] = () => offer.call(serial++)
    return offer.port
  },

  /** Makes single calls for `ms`, with random pauses around `gapMs`, and returns their durations. */
  async paced(workload, ms, gapMs) {
    const times = []
    for (const end = now() + ms; now() < end; await sleep(gapMs * (0.5 + Math.random()))) {
      const start = now()
      await calls[workload]()
      times.push(now() - start)
    }
    return times
  },

  /** Makes `count` calls concurrently, each from a callback of its own, as a loaded server does. */
  async busy(workload, count) {
    let left = count
    const caller = async () => {
      for (; left-- > 0; await nextTurn()) await calls[workload]()
    }
    await Promise.all(Array.from({ length: CALLERS }, caller))
  },

  /** Replaces the background load. `rates` has the calls per second of each workload. */
  background(rates) {
    for (const timer of backgroundTimers.splice(0)) clearInterval(timer)
    for (const [workload, rate] of Object.entries(rates)) {
      let [start, done] = [now(), 0]
      const catchUp = () => {
        for (; done < ((now() - start) * rate) / 1_000; done++) void calls[workload]()
      }
      backgroundTimers.push(setInterval(catchUp, BACKGROUND_INTERVAL_MS))
    }
  },

  sample: (workload, ms) => sampleCalls(calls[workload], ms),
  block: (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms),
  takeDeliveries: () => deliveries.take(),
})
