// One process of `npm run bench:update`. Arguments: `hearsay`, `redis` or `etcd`, its name, and where to connect.
import { once } from 'node:events'
import { connect } from 'node:net'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { answer } from '../../__test__/support/calls.mjs'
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

/** A client for `INCR` alone, whose reply is one line. It pipelines the commands of one turn of the event loop. */
async function redis() {
  const socket = connect({ port: Number(where), host: '127.0.0.1', noDelay: true })
  await once(socket, 'connect')
  const waiting = []
  createInterface({ input: socket }).on('line', (line) => waiting.shift()(Number(line.slice(1))))
  const increment = (key) =>
    new Promise((resolve) => {
      waiting.push(resolve)
      socket.cork()
      socket.write(`*2\r\n$4\r\nINCR\r\n$${Buffer.byteLength(key)}\r\n${key}\r\n`)
      process.nextTick(() => socket.uncork())
    })
  return { where, ready: () => {}, increment, datagrams: () => 0 }
}

/** Reads the value, and writes it back in a transaction that fails if another client has changed it since. */
async function etcd() {
  const { Etcd3 } = need('etcd3')
  const client = new Etcd3({ hosts: `127.0.0.1:${where}` })
  const increment = async (key) => {
    for (;;) {
      const [old] = (await client.get(key).exec()).kvs
      const next = Number(old?.value.toString() ?? 0) + 1
      const unchanged = client.if(key, 'Mod', '==', old?.mod_revision ?? 0)
      if ((await unchanged.then(client.put(key).value(next)).commit()).succeeded) return next
    }
  }
  return { where, ready: () => client.get('ready'), increment, datagrams: () => 0 }
}

const client = await { hearsay, redis, etcd }[kind]()

/** Each of `callers` increments random ones of `keys` keys for `ms`, and waits `gapMs` between two calls. */
async function load({ prefix, callers, keys, gapMs, ms }) {
  const until = performance.now() + ms
  const results = []
  let spentMs = 0
  let rejected = 0
  const call = async () => {
    while (performance.now() < until) {
      const key = `${prefix}/${Math.floor(Math.random() * keys)}`
      const began = performance.now()
      const number = await client.increment(key).catch(() => undefined)
      spentMs += performance.now() - began
      if (number === undefined) rejected++
      else results.push(`${key}=${number}`)
      if (gapMs > 0) await sleep(gapMs)
    }
  }
  await Promise.all(Array.from({ length: callers }, call))
  return { results, rejected, spentMs, ms: performance.now() - until + ms }
}

answer({
  where: () => client.where,
  ready: async (members) => void (await client.ready(members)),
  datagrams: client.datagrams,
  load,
})
