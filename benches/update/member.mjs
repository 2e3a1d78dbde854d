// One process of `npm run bench:update`. Arguments: `hearsay` or `redis`, its name, and where to connect.
import { setTimeout as sleep } from 'node:timers/promises'
import { answer } from '../../scripts/demo/calls.mjs'
import { need } from '../messaging/kinds/need.mjs'

const [kind, name, where] = process.argv.slice(2)

async function hearsay() {
  const { Cluster } = await import('../../dist/index.js')
  const cluster = await Cluster.start({ name, seeds: where === '' ? [] : [where] })
  return {
    where: cluster.self.address,
    ready: (members) => cluster.ready({ members, timeoutMs: 60_000 }),
    increment: (key) => cluster.state.update(key, (n = 0) => n + 1),
    datagrams: () => cluster.metrics().traffic.datagramsSent,
  }
}

function redis() {
  const { Redis } = need('ioredis')
  const client = new Redis({ port: Number(where), host: '127.0.0.1', enableAutoPipelining: true })
  return { where, ready: () => client.ping(), increment: (key) => client.incr(key), datagrams: () => 0 }
}

const client = kind === 'redis' ? redis() : await hearsay()

/** Each of `callers` increments random ones of `keys` keys for `ms`, and waits `gapMs` between two calls. */
async function load({ prefix, callers, keys, gapMs, ms }) {
  const until = performance.now() + ms
  const results = []
  let spentMs = 0
  const call = async () => {
    while (performance.now() < until) {
      const key = `${prefix}/${Math.floor(Math.random() * keys)}`
      const began = performance.now()
      const number = await client.increment(key)
      spentMs += performance.now() - began
      results.push(`${key}=${number}`)
      if (gapMs > 0) await sleep(gapMs)
    }
  }
  await Promise.all(Array.from({ length: callers }, call))
  return { results, spentMs, ms: performance.now() - until + ms }
}

answer({
  where: () => client.where,
  ready: async (members) => void (await client.ready(members)),
  datagrams: client.datagrams,
  load,
})
