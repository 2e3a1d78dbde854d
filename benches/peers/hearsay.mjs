// A process with members of hearsay for `cluster.mjs`, which controls it as those of the other libraries: it reads calls as JSON objects, one
// per line, and answers each with one. Times are in ms of the monotonic clock that all processes of a machine share.
import { readdirSync, readFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'

const UPDATE_BYTES = 100
/** A string that starts with `text` and has this many bytes as JSON, the default codec. */
const padded = (bytes, text = '') => text.padEnd(bytes - 2, ' ')
const now = () => Number(process.hrtime.bigint()) / 1e6

/** @type {import('../../dist/index.js').Cluster[]} */
const members = []
/** For each key the times at which members of this process got it, and for each dead member those at which they were told of the death. */
const arrivals = new Map()
const deaths = new Map()
let deathReports = 0
let Cluster

function note(map, key) {
  const times = map.get(key)
  if (times === undefined) map.set(key, [now()])
  else times.push(now())
}

async function watch(member) {
  for await (const { key } of member.state.watch('u')) note(arrivals, key)
}

/** Waits until `done` returns true. Returns the time at which it did so, or null at the timeout. */
async function until(done, timeoutMs) {
  const end = now() + timeoutMs
  while (!done()) {
    if (now() > end) return null
    await sleep(2)
  }
  return now()
}

/** Waits until all members have noted this key. Returns the times at which they did; fewer after the timeout. */
async function noted(map, key, timeoutMs) {
  await until(() => (map.get(key)?.length ?? 0) >= members.length, timeoutMs)
  const times = map.get(key) ?? []
  map.delete(key)
  return { times }
}

/** Processor time that the threads `hearsay` have used so far, in ms. 0 where the system does not tell it. */
function threadMs() {
  let sum = 0
  try {
    for (const task of readdirSync('/proc/self/task')) {
      if (readFileSync(`/proc/self/task/${task}/comm`, 'utf8') !== 'hearsay\n') continue
      sum += Number(readFileSync(`/proc/self/task/${task}/schedstat`, 'utf8').split(' ')[0]) / 1e6
    }
  } catch {}
  return sum
}

/** For each member of this process the times at which heartbeats of another one arrived. They are recognised because phi falls then. */
const beats = new Map()

function sample() {
  for (const [member, seen] of beats) {
    const phi = member.phi(seen.of) ?? 0
    if (phi < seen.phi) seen.times.push(now())
    seen.phi = phi
  }
}

/** The writes of `churn` since the last call of `churned`. */
let period = { from: 0, writes: 0, longestMs: 0 }

/** The calls that `cluster.mjs` has for all libraries. */
const common = {
  hello() {},

  /** Loads the library. So `cluster.mjs` can subtract the memory that the process used before. */
  async prepare() {
    Cluster = (await import('../../dist/index.js')).Cluster
  },

  async start({ first, count, seeds, options }) {
    const names = Array.from({ length: count }, (_, i) => `m${first + i}`)
    const started = await Promise.all(names.map((name) => Cluster.start({ ...options, name, seeds })))
    for (const member of started) {
      members.push(member)
      void watch(member)
      member.on('memberDied', ({ name }) => {
        deathReports++
        note(deaths, name)
      })
    }
    return { addresses: started.map((member) => member.self.address) }
  },

  async full({ count, timeoutMs }) {
    try {
      await Promise.all(members.map((member) => member.waitFor({ members: count, timeoutMs })))
      return { at: now() }
    } catch {
      return { at: null, least: Math.min(...members.map((member) => member.members().length)) }
    }
  },

  update({ member, key }) {
    const at = now()
    members[member].state.set(key, padded(UPDATE_BYTES - key.length))
    return { at }
  },

  arrivals: ({ key, timeoutMs }) => noted(arrivals, key, timeoutMs),

  /**
   * Writes at a steady rate, even if the members fall behind: the time of each write is fixed before. Without `write` the loop runs but writes
   * nothing, which shows its own cost.
   */
  async load({ prefix, rate, seconds, write = true }) {
    const [from, total] = [now(), Math.round(rate * seconds)]
    let [written, backlogged] = [0, 0]
    // If writing takes twice as long as planned, the rate is missed anyway.
    while (written < total && now() < from + seconds * 2_000) {
      const due = Math.min(total, Math.floor(((now() - from) * rate) / 1_000) + 1)
      for (; written < due; written++) {
        const key = `${prefix}${String(written).padStart(6, '0')}`
        const value = padded(UPDATE_BYTES - key.length)
        if (write && members[written % members.length].state.set(key, value).backlogged) backlogged++
      }
      await sleep(Math.max(1, from + (written * 1_000) / rate - now()))
    }
    return { written, backlogged, at: now() }
  },

  async held({ count, timeoutMs }) {
    // The keys of earlier questions do not change any more, so they are counted once. Listing the keys of the load each time would take too
    // long.
    const others = members.map(({ state }) => state.keys({ prefix: 'u' }).length)
    const held = () => members.map(({ state }, i) => state.size - others[i])
    const at = await until(() => Math.min(...held()) >= count, timeoutMs)
    return { at, sum: held().reduce((a, b) => a + b, 0) }
  },

  deaths: ({ name, timeoutMs }) => noted(deaths, name, timeoutMs),

  deathReports: () => ({ count: deathReports }),
}

/** The calls that only `npm run bench -- cluster` needs. */
const own = {
  /** What the members of this process have sent so far, and the resources that the process has used. */
  spent() {
    const { user, system } = process.cpuUsage()
    const metrics = members.map((member) => member.metrics())
    const sum = (of) => metrics.reduce((total, one) => total + of(one), 0)
    return {
      at: now(),
      cpuMs: (user + system) / 1_000,
      threadMs: threadMs(),
      datagrams: sum(({ traffic }) => traffic.datagramsSent),
      bytes: sum(({ traffic }) => traffic.bytesSent + traffic.frameBytesSent),
      frameBytes: sum(({ traffic }) => traffic.frameBytesSent),
      syncBytes: sum(({ antiEntropy }) => antiEntropy.bytesSent),
      sessions: sum(({ antiEntropy }) => antiEntropy.sessions),
      records: sum(({ antiEntropy, rumors }) => antiEntropy.recordsSent + rumors.recordsSent),
      syncRecords: sum(({ antiEntropy }) => antiEntropy.recordsSent),
      ids: sum(({ rumors }) => rumors.idsSent),
      hot: sum(({ rumors }) => rumors.hot),
    }
  },

  /** Writes many keys at once, or each `every`-th of them again. */
  async fill({ prefix, count, every = 1, bytes }) {
    for (let i = 0, written = 0; i < count; i += every) {
      const key = `${prefix}${String(i).padStart(8, '0')}`
      members[0].state.set(key, padded(bytes, `${i} of ${every}`))
      if (++written % 1_000 === 0) await sleep(1)
    }
    return { at: now() }
  },

  /** Waits until all members of this process have so many keys. */
  complete: async ({ count, timeoutMs }) => ({
    at: await until(() => members.every(({ state }) => state.size >= count), timeoutMs),
  }),

  /** From now on writes new keys with a TTL of a second, at this rate a second, and times each `set`. */
  churn({ rate }) {
    const [from, value] = [now(), padded(UPDATE_BYTES)]
    let written = 0
    period = { from, writes: 0, longestMs: 0 }
    setInterval(() => {
      // A writer that has fallen behind still answers calls.
      const due = Math.min(written + 1_000, ((now() - from) * rate) / 1_000)
      for (; written < due; written++, period.writes++) {
        const before = performance.now()
        members[0].state.set(`load/${written}`, value, { ttlMs: 1_000 })
        period.longestMs = Math.max(period.longestMs, performance.now() - before)
      }
    }, 2)
  },

  /** The rate of `churn` and its longest `set` since the last call. */
  churned() {
    const { from, writes, longestMs } = period
    period = { from: now(), writes: 0, longestMs: 0 }
    return { rate: (writes * 1_000) / (period.from - from), longestMs }
  },

  remove({ prefix }) {
    for (const key of members[0].state.keys({ prefix })) members[0].state.delete(key)
  },

  /** Waits until no key has this prefix. */
  async removed({ prefix, timeoutMs }) {
    const left = () => members[0].state.keys({ prefix }).length
    return { at: await until(() => left() === 0, timeoutMs), left: left() }
  },

  roots: () => members.map((member) => member.root()),

  /** From now on records when heartbeats of this member arrive at each member of this process, with an error of a few ms. */
  observe({ name }) {
    if (beats.size === 0) setInterval(sample, 2)
    for (const member of members) {
      member.observe(name)
      beats.set(member, { of: name, phi: 0, times: [] })
    }
  },

  /** The times between the heartbeats that `observe` has recorded since the last call. */
  gaps() {
    const gaps = [...beats.values()].flatMap(({ times }) => times.slice(1).map((at, i) => at - times[i]))
    for (const seen of beats.values()) seen.times.splice(0, seen.times.length - 1)
    return gaps
  },

  async cut({ addresses }) {
    const { faults } = await import('../../dist/testing.js')
    for (const member of members) faults(member).cut(addresses)
  },

  async heal() {
    const { faults } = await import('../../dist/testing.js')
    for (const member of members) faults(member).heal()
    return { at: now() }
  },
}

const calls = { ...common, ...own }
for await (const line of createInterface({ input: process.stdin })) {
  const { id, call, ...args } = JSON.parse(line)
  const answer = (given) => process.stdout.write(`${JSON.stringify({ id, ...given })}\n`)
  try {
    answer({ result: await calls[call](args) })
  } catch (error) {
    answer({ error: String(error?.stack ?? error) })
  }
}
// Standard input is closed when `cluster.mjs` has ended.
process.exit(0)
