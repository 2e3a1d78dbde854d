// Whether calls get slower as a process ages: once its tables are full, and after 5,000 members have left (DEPARTURES changes the number).
// Each figure is the median CPU time of a call over several batches. Only the ratios within one run mean anything.
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { cache } from '../dist/cache/index.js'
import { Cluster } from '../dist/index.js'
import { HearsaySessions } from '../dist/integrations/express-session.js'
import { HearsayStore } from '../dist/integrations/rate-limit.js'
import { hearsayDriver } from '../dist/integrations/unstorage.js'

const DEPARTURES = Number(process.env.DEPARTURES ?? 5_000)
const BATCHES = 5
/** Members that start and leave concurrently. Each one costs more the more members are live. */
const CONCURRENT = 4
/** A member without writes need not wait for the others. */
const LEAVE = { timeoutMs: 10 }
/** The default capacity of a limiter and of a cache's log of deletes. */
const KEYS = 100_000

let calls = 0

async function repeat(count, call) {
  for (let n = 0; n < count; n++) await call(`key ${calls++}`)
}

/** Microseconds of CPU time for each of `count` calls. */
async function cost(count, call) {
  const costs = []
  for (let batch = 0; batch < BATCHES; batch++) {
    const before = process.cpuUsage()
    await repeat(count / BATCHES, call)
    const { user, system } = process.cpuUsage(before)
    costs.push((user + system) / (count / BATCHES))
  }
  return costs.sort((a, b) => a - b)[BATCHES >> 1]
}

function print(what, before, after) {
  const [from, to] = [before, after].map((cost) => cost.toFixed(1).padStart(8))
  console.log(`  ${what.padEnd(26)}${from} µs ->${to} µs   ${(after / before).toFixed(2)} x`)
}

/** `capacity` calls fill the table. The cost is measured in the second half of that, and again after half of the table was evicted. */
async function whenFull(what, capacity, open) {
  const cluster = await Cluster.start()
  const call = open(cluster)
  await repeat(capacity / 2, call)
  const before = await cost(capacity / 4, call)
  await repeat((3 * capacity) / 4, call)
  print(what, before, await cost(capacity / 4, call))
  await cluster.stop()
}

async function afterDepartures() {
  const one = await Cluster.start({ logger: {} })
  const options = { seeds: [one.self.address], tags: { role: 'api' }, logger: {} }
  const two = await Cluster.start(options)
  const [sessions] = [one, two].map((cluster) => new HearsaySessions(cluster))
  const [users] = [one, two].map((cluster) => cache(cluster, 'users'))
  const items = hearsayDriver({ cluster: one })
  const setSession = promisify(sessions.set).bind(sessions)
  const cases = [
    ['session write', 500, (key) => setSession(key, { cookie: {} })],
    ['unstorage setItem', 500, (key) => items.setItem(key, 'value')],
    ['cache delete', 500, (key) => users.delete(key)],
    ['members()', 5_000, () => one.members()],
  ]
  const measure = async () => {
    const costs = []
    for (const [, count, call] of cases) costs.push(await cost(count, call))
    return costs
  }
  await measure()
  const before = await measure()
  let started = 0
  const comeAndGo = async () => {
    while (started < DEPARTURES)
      await (await Cluster.start({ ...options, name: `api-${started++}` })).leave(LEAVE)
  }
  await Promise.all(Array.from({ length: CONCURRENT }, comeAndGo))
  await sleep(3_000)
  const after = await measure()
  console.log(
    `${one.size} live members, before and after ${one.members({ liveness: 'left' }).length} have left:`,
  )
  for (const [n, [what]] of cases.entries()) print(what, before[n], after[n])
  await Promise.all([one.stop(), two.stop()])
}

console.log('One member, before and after a table is full:')
await whenFull('limiter, new client', KEYS, (cluster) => {
  const store = new HearsayStore(cluster)
  store.init({ windowMs: 3_600_000, limit: 100 })
  return (key) => store.increment(key)
})
await whenFull('cache, load of a new key', KEYS, (cluster) => {
  // A value takes about 290 bytes with its key and overhead.
  const values = cache(cluster, 'loads', { ttlMs: 3_600_000, maxBytes: KEYS * 290, near: 0, load: () => 1 })
  return (key) => values.get(key)
})
await whenFull('cache, delete of 100 keys', KEYS / 100, (cluster) => {
  const values = cache(cluster, 'deletes')
  return (key) => values.delete(Array.from({ length: 100 }, (_, n) => `${key} ${n}`))
})
await afterDepartures()
