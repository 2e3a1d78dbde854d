// `npm run test:system -- locks [--rounds 1000] [--members 5] [--seed N]`: tests locks, leaders and claims with real processes, while some are killed,
// stopped, cut off and replaced. Each process records the start, the end and the result of its calls, and what it does with a lock.
// `lock-checker.mjs` checks the history against the documentation. After each fault some process must get the lock again, and where nothing has
// failed for a while, free locks come soon and nobody loses one. Between the faults come the scenes of `lock-scenarios.mjs`. Prints what happened,
// and ends with 1 after a violation.
import { monitorEventLoopDelay } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { ask } from '../../support/member-process.mjs'
import { check } from './lock-checker.mjs'
import { meet, startTogether } from './lock-scenarios.mjs'
import { Crew, random, run } from './nemesis.mjs'

const KEY = 'resource'
const TASK = 'task'
/** A task that only members with these tags lead. */
const TAGGED = 'tagged task'
const TAGS = { role: 'worker' }
/** How long a member has these tags, and how long it lacks them, at most. */
const TAGS_MS = 4_000
/** How long a leader sleeps between two writes. */
const WRITE_MS = 5
/** After a fault, some process must get the lock within this time. */
const AGAIN_MS = 30_000
/** By then members know each other, and the keeper has chosen the voters. */
const SETTLED_MS = 3_000
/** So many rounds pass between two in which nothing fails, and between two with the same scene. */
const CALM_EVERY = 12
/** A member that waits so long without a lock is idle for the one that grants them. */
const IDLE_MS = 6_000
/** Most that a free lock takes where nothing has failed, besides the time for which the event loop stood still. */
const FREE_MS = 3_000
/** How long members keep free locks while another one leaves. */
const HOLD_MS = 4_000
/** `locks.blockedMaxMs` of every second member: the least that is allowed. */
const BLOCKED_MAX_MS = 1_000
/** The other members may lose a lock if their event loop stood still for so long, as the whole process may have. */
const STALLED_MS = 1_000

const now = () => Number(process.hrtime.bigint())

/** One member: holds locks for some milliseconds, leads, and claims. It writes all the time as long as it has the key. */
async function member({ name, port, seeds, members }) {
  const { Cluster } = await import('../../../dist/index.js')
  const locks = Number(name.slice(1)) % 2 === 0 ? {} : { blockedMaxMs: BLOCKED_MAX_MS }
  const cluster = await Cluster.start({ cluster: 'locks', name, bind: `127.0.0.1:${port}`, seeds, locks })
  /** A lost lock is no violation if the event loop stood still for so long. */
  const excusedMs = locks.blockedMaxMs === undefined ? STALLED_MS : locks.blockedMaxMs / 2
  let leaves = false
  let calls = 0
  let isCalm = false
  const tell = (event) => process.connected && process.send(event)

  /** Calls `act`, and records the call. `act` gets the record. */
  const record = async (op, key, act) => {
    const call = { id: `${name}/${process.pid}/${calls++}`, op, key, start: now() }
    tell({ call })
    const result = await act(call).then(String, (error) => error.code ?? String(error))
    tell({ call: { ...call, end: now(), result } })
    return result
  }

  const lock = (key, ms) =>
    record('lock', key, (call) => {
      const work = async (held) => {
        call.began = now()
        call.token = held.token
        const until = performance.now() + ms
        do {
          // The time is read before the check. So if the lock is held at the check, it was also held at this time.
          const at = now()
          if (held.valid) tell({ write: { key, token: held.token, at } })
          await sleep(1)
        } while (performance.now() < until && !held.signal.aborted)
        call.done = now()
        return 'ok'
      }
      return cluster.lock(key, work, { timeoutMs: 5_000 })
    })

  const locking = async () => {
    while (!leaves) {
      if (isCalm) await sleep(50)
      else if ((await lock(KEY, 1 + Math.random() * 20)) !== 'ok') await sleep(20)
    }
  }

  const claiming = async () => {
    while (!leaves) {
      // All processes claim the same keys.
      const key = `job/${Math.floor(Date.now() / 2_000)}`
      // More than half of all members must know of it, so it is true once also when some are cut off.
      const most = { minMembers: Math.floor(members / 2) + 1, timeoutMs: 5_000 }
      await record('claim', key, () => cluster.claim(key, most))
      await sleep(500)
    }
  }

  /** See `untagged` in lock-checker.mjs; undefined while this member has the tags. */
  let untagged = 0
  const tagging = async () => {
    while (!leaves) {
      if (!isCalm) {
        untagged = untagged === undefined ? 0 : undefined
        await cluster.updateTags(untagged === undefined ? TAGS : {})
      }
      await sleep(Math.random() * TAGS_MS)
    }
  }

  const leading = async ({ key, signal, token }) => {
    for (let at = now(); !signal.aborted; at = now()) {
      tell({ write: { key, token, at, ...(key === TAGGED && { untagged }) } })
      if (key === TAGGED && untagged !== undefined) untagged += WRITE_MS
      await sleep(WRITE_MS)
    }
  }

  void tagging()
  cluster.lead(TASK, leading)
  cluster.lead(TAGGED, leading, { filter: { tags: TAGS } })
  void locking()
  void claiming()

  /** The locks that this member keeps while nothing fails. */
  let held = []
  const loop = monitorEventLoopDelay({ resolution: 10 })
  return {
    cluster,
    /** Nothing fails: idle for a while, this member asks for several free keys at once. Returns how long that took, and how many messages about locks it sent before. */
    async free(round) {
      isCalm = true
      await sleep(IDLE_MS / 2)
      const before = cluster.metrics().messagesSent.locks
      await sleep(IDLE_MS / 2)
      const sent = cluster.metrics().messagesSent.locks - before
      loop.reset()
      loop.enable()
      const began = performance.now()
      const keys = Array.from({ length: 3 }, (_, n) => `free/${round}/${name}/${n}`)
      held = await Promise.all(keys.map((key) => cluster.lock(key, { timeoutMs: 20_000 })))
      return { ms: performance.now() - began, blockedMs: loop.max / 1e6, sent }
    },
    /** Keeps them for so long, and gives them back. Returns how many were lost. */
    async keep(holdMs) {
      await sleep(holdMs)
      const found = { lost: held.filter((one) => !one.valid).length, blockedMs: loop.max / 1e6, excusedMs }
      loop.disable()
      for (const one of held) await one.release()
      isCalm = false
      return found
    },
    stop() {
      leaves = true
      return cluster.leave()
    },
  }
}

/** Runs the rounds. Returns what happened; `violations` must be empty. */
export async function trial({ rounds, members: count, seed, longestMs = 7_000, print = () => {} }) {
  const draw = random(seed)
  const writes = []
  const calls = new Map()
  const freeMs = []
  const heard = ({ write, call }) => {
    if (write === undefined) calls.set(call.id, call)
    else writes.push(write)
  }
  const crew = new Crew({ file: fileURLToPath(import.meta.url), draw, longestMs, heard, members: count })
  const times = {}
  const figures = { calm: 0, keeperLeft: 0, starts: 0, meetings: 0, mergedMs: 0 }
  const violations = []
  const locked = () => writes.findLast(({ key }) => key === KEY)?.token

  /** Nothing fails: free locks come soon, and nobody loses one, though a member leaves, mostly the one that grants them. */
  const calm = async (round) => {
    const present = [...crew.members]
    const free = await ask(present, 'free', round)
    for (const { ms, blockedMs } of free) {
      freeMs.push(ms)
      if (ms > FREE_MS + 10 * blockedMs)
        violations.push(`round ${round}: three free locks took ${Math.round(ms)} ms`)
    }
    // No call names the keeper. It talks to all others, and they only to it.
    const sent = free.map((one) => one.sent)
    const keeper = sent.indexOf(Math.max(...sent))
    const at = draw(4) === 0 ? draw(present.length) : keeper
    figures.calm++
    if (at === keeper) figures.keeperLeft++
    const [leaver] = present.splice(at, 1)
    const kept = ask(present, 'keep', HOLD_MS)
    await crew.replace(leaver)
    for (const { lost, blockedMs, excusedMs } of await kept) {
      if (lost > 0 && blockedMs < excusedMs)
        violations.push(`round ${round}: ${lost} locks were lost as ${leaver.name} left`)
    }
  }

  for (let n = 0; n < count; n++) await crew.start()
  try {
    while (locked() === undefined) await sleep(10)
    await sleep(SETTLED_MS)
    for (let round = 1; round <= rounds && violations.length === 0; round++) {
      if (round % CALM_EVERY === 0) await calm(round)
      const scene = { 6: startTogether, 9: meet }[round % CALM_EVERY]
      for (const text of (await scene?.(draw, figures)) ?? []) violations.push(`round ${round}: ${text}`)
      const { name, ended } = crew.begin(round)
      const began = performance.now()
      const last = locked()
      while (locked() <= last) {
        if (performance.now() > began + AGAIN_MS) {
          violations.push(`round ${round}: nobody got the lock within ${AGAIN_MS} ms after '${name}'`)
          break
        }
        await sleep(5)
      }
      const took = performance.now() - began
      await ended
      times[name] = [...(times[name] ?? []), took]
      if (round % 50 === 0) print(`${round} rounds, ${writes.length} writes`)
    }
  } finally {
    await crew.killAll()
  }
  const history = { calls: [...calls.values()], writes }
  violations.push(...check(history))
  const share = (all, part) => Math.round(all.sort((a, b) => a - b)[Math.floor((all.length - 1) * part)] ?? 0)
  const againMs = Object.fromEntries(
    Object.entries(times).map(([name, all]) => [
      name,
      { rounds: all.length, median: share(all, 0.5), most: share(all, 1) },
    ]),
  )
  const counted = (op, result) =>
    history.calls.filter((call) => call.op === op && call.result === result).length
  const terms = (task) => new Set(writes.filter(({ key }) => key === task).map(({ token }) => token)).size
  return {
    writes: writes.length,
    locks: counted('lock', 'ok'),
    lost: counted('lock', 'ERR_HEARSAY_LOCK_LOST'),
    leaders: terms(TASK),
    taggedLeaders: terms(TAGGED),
    claims: counted('claim', 'true'),
    freeMs: share(freeMs, 1),
    ...figures,
    againMs,
    violations: violations.slice(0, 10),
  }
}

await run(import.meta.url, { member, trial, rounds: 1_000 })
