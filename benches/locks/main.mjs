// `npm run bench:locks [-- --members 3,10,100]`: lock handover and renewal traffic, beside Redlock on one Redis server.
// All members of a cluster run in this process, on loopback. Prints a table.

import { createRequire } from 'node:module'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { installPackages, temporary } from '../../scripts/build/tools.mjs'
import { quantile } from '../processes.mjs'
import { integers, repeat, setUp } from '../runner.mjs'
import { missing, startServer } from '../servers.mjs'

const LOCKS = 200
const LIBRARIES = ['ioredis@5.8.2', 'redlock@4.2.0']

/** Runs `act` `count` times. Returns the median and 99th percentile of the ms that it returns, or takes if it returns nothing. */
async function times(count, act) {
  const durations = await repeat(count, async (n) => {
    const began = performance.now()
    const took = await act(n)
    return took ?? performance.now() - began
  })
  const at = (share) => quantile(durations, share).toFixed(2)
  return `${at(0.5)} ms (median), ${at(0.99)} ms (p99)`
}

/** How long a lock takes from its release by one to its release by the other, who waits for it. `lock` takes it for one of the two. */
const passedOn = (count, [one, other], lock) =>
  times(count, async () => {
    const held = await lock(one)
    const next = lock(other)
    await sleep(2)
    const began = performance.now()
    await held.release()
    await (await next).release()
    return performance.now() - began
  })

async function hearsay(count) {
  const { createTestCluster } = await import('../../dist/testing.js')
  const members = await createTestCluster(count)
  await measure(members, count).finally(() => members.stopAll())
}

async function measure(members, count) {
  const [a, b, c] = members.clusters
  await a.lock('first', () => undefined)
  // Meanwhile the cluster chooses its voters, by whose majority locks are granted.
  await sleep(5_000)
  const print = (what, found) =>
    console.log(`${String(count).padStart(4)} members  ${what.padEnd(44)} ${found}`)
  print('handover after a release', await passedOn(LOCKS, [b, c], (member) => member.lock('passed')))
  const datagrams = async () => {
    const sent = () => members.clusters.reduce((sum, member) => sum + member.metrics().messagesSent.locks, 0)
    const before = sent()
    await sleep(10_000)
    return ((sent() - before) / 10).toFixed(1)
  }
  const idle = await b.lock('idle')
  await sleep(1_000)
  const withOneHolder = await datagrams()
  const otherLocks = await Promise.all(members.clusters.map((cluster, n) => cluster.lock(`idle ${n}`)))
  await sleep(1_000)
  print('messages a second: one holder; all holders', `${withOneHolder}; ${await datagrams()}`)
  await Promise.all([idle, ...otherLocks].map((lock) => lock.release()))
}

async function redlock() {
  const server = await startServer('redis')
  const folder = temporary('redlock')
  await installPackages(folder, LIBRARIES)
  const require = createRequire(join(folder, 'package.json'))
  const client = new (require('ioredis'))(server.port, '127.0.0.1')
  const locks = new (require('redlock'))([client], { retryDelay: 1, retryJitter: 0, retryCount: 1_000 })
  const print = (what, found) => console.log(`Redlock, one Redis server  ${what.padEnd(32)} ${found}`)
  const lock = async () => {
    const held = await locks.lock('passed', 10_000)
    return { release: () => held.unlock() }
  }
  print('handover after a release', await passedOn(50, [], lock))
  client.disconnect()
  await server.stop()
}

const { options } = await setUp({ members: integers })
for (const count of options.members ?? [3, 10, 100]) await hearsay(count)
const why = missing('redis')
if (why === undefined) await redlock()
else console.log(`Redlock is skipped: ${why}`)
