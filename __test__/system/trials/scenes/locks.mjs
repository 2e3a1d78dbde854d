// Scenes with locks and claims, each in a cluster of its own. Each returns its violations, and adds to `figures` what happened.
import { monitorEventLoopDelay } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { ask } from '../../../support/member-process.mjs'
import { act, freeAddresses, unlessTaken, withCast } from './cast.mjs'
import { checkMet, checkStart } from './checks.mjs'

const STARTERS = 7
const STARTS = 10
const JOBS = Array.from({ length: 20 }, (_, n) => `job/${n}`)
/** Within this time after two clusters have met, each task has one leader, with its largest token. */
const MERGE_MS = 30_000
/** For so long the writes of the leaders are looked at each time. */
const WATCH_MS = 2_000
/** A member that requests no lock for this long is idle for the coordinator. */
const IDLE_MS = 6_000
/** The longest that free locks may take, besides the time for which the event loop was blocked. */
const FREE_MS = 3_000
/** How long members keep their locks while another member leaves. */
const HOLD_MS = 4_000
/** `locks.blockedMaxMs` of every second member: the minimum. */
const BLOCKED_MAX_MS = 1_000

const now = () => Number(process.hrtime.bigint())

function calls(start) {
  let cluster
  let writes = []
  const posts = new Map()
  let held = []
  const loop = monitorEventLoopDelay({ resolution: 10 })
  return {
    async start(options) {
      cluster = await start(options)
      return cluster.self.address
    },
    /** Starts, and claims all jobs at once. */
    async claim(options) {
      const began = now()
      cluster = await start(options)
      const claim = async (key) => {
        const result = await cluster.claim(key).then(String, (error) => error.code)
        return { op: 'claim', key, start: began, end: now(), result }
      }
      return Promise.all(JOBS.map(claim))
    },
    lead(key) {
      const work = async ({ signal, token }) => {
        for (let at = now(); !signal.aborted; at = now()) {
          writes.push({ key, token, at })
          await sleep(20)
        }
      }
      posts.set(key, cluster.lead(key, work))
    },
    /** Takes three free locks concurrently, and keeps them. */
    async take(prefix) {
      loop.reset()
      loop.enable()
      const began = performance.now()
      held = await Promise.all([1, 2, 3].map((n) => cluster.lock(`${prefix}/${cluster.self.name}/${n}`)))
      return { ms: performance.now() - began, blockedMs: loop.max / 1e6 }
    },
    async release() {
      const lost = held.filter(({ valid }) => !valid).length
      for (const lock of held) await lock.release()
      return { lost, blockedMs: loop.max / 1e6 }
    },
    coordinator: () => cluster.voters().find(({ coordinator }) => coordinator).name,
    leave: () => cluster.leave(),
    standDown: (key) => posts.get(key).stop(),
    join: (address) => cluster.join([address], { timeoutMs: 60_000 }),
    /** The writes since the last call. */
    writes() {
      const written = writes
      writes = []
      return written
    },
    async stop() {
      await cluster?.stop()
    },
  }
}

/** All members of a new cluster start at once and claim the same keys, without `minMembers`. All, or three of them, are the seeds. */
export const startTogether = (draw, figures) =>
  withCast(import.meta.url, async (hire) => {
    const cast = await hire(STARTERS)
    const violations = []
    for (let n = 0; n < STARTS; n++) {
      const addresses = await freeAddresses(STARTERS)
      const seeds = addresses.slice(0, draw(3) === 0 ? 3 : STARTERS)
      const claims = await Promise.all(
        cast.map((one, at) =>
          one.call('claim', { name: one.name, bind: addresses[at], seeds }).catch(unlessTaken),
        ),
      )
      await ask(cast, 'stop')
      if (claims.includes(undefined)) continue
      figures.starts++
      violations.push(...checkStart(claims.flat()))
    }
    return violations
  })

/**
 * Two clusters are founded one after the other, so the second has larger tokens. Both have a leader of two tasks, of which the second cluster
 * gives one up. Then they meet.
 */
export const meet = (draw, figures) =>
  withCast(import.meta.url, async (hire) => {
    const keys = ['kept', 'given up']
    const cast = []
    const before = []
    const watch = async (members, ms) => {
      await sleep(ms)
      return (await ask(members, 'writes')).flat()
    }
    const found = async () => {
      const members = await hire(1 + draw(3))
      cast.push(...members)
      const seeds = []
      for (const one of members) seeds.push(await one.call('start', { name: one.name, seeds }))
      for (const key of keys) await ask(members, 'lead', key)
      const led = new Set()
      for (const until = performance.now() + MERGE_MS; led.size < keys.length;) {
        if (performance.now() > until) throw new Error(`a new cluster has no leaders after ${MERGE_MS} ms`)
        const writes = await watch(members, 100)
        before.push(...writes)
        for (const { key } of writes) led.add(key)
      }
      return { members, address: seeds[0] }
    }
    const sides = [await found(), await found()]
    await ask(sides[1].members, 'standDown', keys[1])
    if (draw(2) === 0) sides.reverse()
    await sides[0].members.at(-1).call('join', sides[1].address)
    const met = performance.now()
    for (;;) {
      before.push(...(await watch(cast, 0)))
      const ms = Math.round(performance.now() - met)
      const since = await watch(cast, WATCH_MS)
      const violations = checkMet(before, since)
      if (violations.length === 0 || ms > MERGE_MS) {
        figures.meetings++
        figures.mergedMs = Math.max(figures.mergedMs, ms)
        return violations.map((text) => `${ms} ms after two clusters met: ${text}`)
      }
      before.push(...since)
    }
  })

/** Idle members get free locks promptly, and keep them while a member leaves, mostly the coordinator. */
export const idle = (draw, figures) =>
  withCast(import.meta.url, async (hire) => {
    const cast = await hire(5)
    const seeds = []
    for (const [n, one] of cast.entries()) {
      const locks = n % 2 === 0 ? {} : { blockedMaxMs: BLOCKED_MAX_MS }
      seeds.push(await one.call('start', { name: one.name, seeds, locks }))
    }
    await ask(cast, 'take', 'first')
    await ask(cast, 'release')
    await sleep(IDLE_MS)
    const slow = (await ask(cast, 'take', 'free')).filter(
      ({ ms, blockedMs }) => ms > FREE_MS + 10 * blockedMs,
    )
    const coordinator = await cast[0].call('coordinator')
    const leaver = draw(4) === 0 ? cast[draw(cast.length)] : cast.find(({ name }) => name === coordinator)
    await leaver.call('leave')
    await sleep(HOLD_MS)
    figures.idle++
    const kept = await ask(
      cast.filter((one) => one !== leaver),
      'release',
    )
    const losers = kept.filter(({ lost, blockedMs }) => lost > 0 && blockedMs < BLOCKED_MAX_MS / 2)
    return [
      ...slow.map(({ ms }) => `three free locks took ${Math.round(ms)} ms`),
      ...losers.map(({ lost }) => `${lost} locks were lost when ${leaver.name} left`),
    ]
  })

if (import.meta.main) await act(calls)
