// One process of `compare.mjs`. Arguments: kind, name, where to connect, and its part: `requests`, `broadcasts` or `watch`. The
// first process sends. Each payload carries its send time and sequence number, which reveal latency, losses and order.
import { answer } from '../../__test__/support/calls.mjs'
import { codec, payloads } from './payloads.mjs'

const [kind, name, where, part] = process.argv.slice(2)
const { start } = await import(`./kinds/${kind}.mjs`)
const now = () => Number(process.hrtime.bigint()) / 1e6
const it = await start({ name, where })
const { create, read } = payloads[codec]

let latencies = []
let outOfOrder = 0
let next = 0
let sent = 0
/** When this many have come, `allCame` is told at what time. */
let wanted = 0
let allCame = () => {}

function take(payload) {
  const at = now()
  const { sentAt, number } = read(payload)
  latencies.push(at - sentAt)
  if (number < next) outOfOrder++
  next = number + 1
  if (latencies.length === wanted) allCame(at)
}

const stamped = (bytes) => create(bytes, now(), sent++)

/** Sends at a rate. About each millisecond it sends what is due, as a server does that answers requests. */
async function pace({ call = 'publish', rate, ms, bytes }) {
  const began = now()
  let count = 0
  while (now() - began < ms) {
    const due = Math.ceil(((now() - began) / 1_000) * rate)
    for (; count < due; count++) it[call](stamped(bytes))
    await new Promise((resolve) => setTimeout(resolve, 1))
  }
  return { count, tookMs: now() - began }
}

/** Sends as fast as the library lets it: after each batch it waits as long as the library asks for. */
async function flood({ count, bytes }) {
  const began = now()
  const batch = Math.max(1, Math.min(128, Math.floor(256_000 / bytes)))
  for (let i = 0; i < count; i++) {
    it.publish(stamped(bytes))
    if ((i + 1) % batch > 0) continue
    await it.relieve()
    await new Promise((resolve) => setImmediate(resolve))
  }
  return { began }
}

/** Keeps `window` requests under way, and returns how long each took. */
async function ask({ window, ms, bytes }) {
  const began = now()
  const took = []
  const one = async () => {
    while (now() - began < ms) {
      const from = now()
      await it.request(stamped(bytes))
      took.push(now() - from)
    }
  }
  await Promise.all(Array.from({ length: window }, one))
  return { count: took.length, tookMs: now() - began, took }
}

if (name !== 'p0') {
  if (part === 'requests') await it.respond()
  if (part === 'broadcasts') await it.subscribe(take)
  if (part === 'watch') await it.watch(take)
}
answer({
  where: () => it.where,
  async full(count) {
    await it.full?.(count)
    if (part === 'requests' && name === 'p0') await it.prepare?.()
  },
  expect(count) {
    ;[latencies, outOfOrder, next, wanted] = [[], 0, 0, count]
  },
  /** Resolves with the time at which all had come that were expected; at once if no number was given. */
  all: () =>
    new Promise((resolve) => {
      allCame = resolve
      if (latencies.length >= wanted) resolve(now())
    }),
  pace,
  flood,
  ask,
  report: () => ({ latencies, outOfOrder }),
})
