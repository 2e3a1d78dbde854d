// One process of `npm run bench -- update`. Arguments: `hearsay`, `redis` or `etcd`, its name, where to connect,
// and for etcd optionally `batched`.
import { once } from 'node:events'
import { connect } from 'node:net'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { answer } from '../../__test__/support/calls.mjs'
import { need } from '../messaging/kinds/need.mjs'

const [kind, name, where, mode] = process.argv.slice(2)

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

/** Returns a function that nests the transactions of one turn of the event loop in one request to etcd. */
function batcher(client) {
  const waiting = []
  function flush() {
    const batch = waiting.splice(0)
    client.kv.txn({ success: batch.map(({ txn }) => ({ request_txn: txn })) }).then(
      ({ header, responses }) => {
        for (const [i, { resolve }] of batch.entries()) resolve({ ...responses[i].response_txn, header })
      },
      (error) => {
        for (const { reject } of batch) reject(error)
      },
    )
  }
  return (txn) =>
    new Promise((resolve, reject) => {
      if (waiting.push({ txn, resolve, reject }) === 1) setImmediate(flush)
    })
}

/**
 * Writes in a transaction that expects the last value that this client saw, and returns the current value if
 * that has changed. Concurrent calls for one key share a transaction, as they share a round in hearsay.
 */
async function etcd() {
  const { Etcd3 } = need('etcd3')
  const client = new Etcd3({ hosts: `127.0.0.1:${where}` })
  const commit = mode === 'batched' ? batcher(client) : (txn) => client.kv.txn(txn)
  const counters = new Map()
  async function drain(key, counter) {
    const { calls } = counter
    do {
      // Callers that have just got their result can join the next transaction.
      await new Promise(process.nextTick)
      const count = calls.length
      const { succeeded, header, responses } = await commit({
        compare: [{ key, target: 'Mod', result: 'Equal', mod_revision: counter.revision }],
        success: [{ request_put: { key, value: Buffer.from(String(counter.value + count)) } }],
        failure: [{ request_range: { key } }],
      })
      if (succeeded) {
        counter.revision = header.revision
        for (const { resolve } of calls.splice(0, count)) resolve(++counter.value)
      } else {
        const [current] = responses[0].response_range.kvs
        counter.revision = current.mod_revision
        counter.value = Number(current.value.toString())
      }
    } while (calls.length > 0)
  }
  const increment = (key) =>
    new Promise((resolve, reject) => {
      if (!counters.has(key)) counters.set(key, { revision: 0, value: 0, calls: [] })
      const counter = counters.get(key)
      if (counter.calls.push({ resolve, reject }) > 1) return
      drain(Buffer.from(key), counter).catch((error) => {
        for (const call of counter.calls.splice(0)) call.reject(error)
      })
    })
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
