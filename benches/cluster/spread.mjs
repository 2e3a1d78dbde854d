// Measures how updates and broadcasts reach all members, the load, and the highest rate of updates at which no member falls behind.
import { setTimeout as sleep } from 'node:timers/promises'
import { ClusterFleet, latest } from '../peers/cluster.mjs'
import { load, spread } from '../peers/questions.mjs'
import { quantile } from '../processes.mjs'
import { rates, spent } from './spent.mjs'

/** No member has fallen behind if all have everything within this time after the last write. */
const BEHIND_MS = 3_000

/** Writes at one rate. Returns whether all members had everything in time, and what it cost. `held` updates were written before. */
async function step(fleet, round, rate, seconds, held) {
  const from = await spent(fleet)
  const parts = await load(fleet, round, rate, seconds)
  const to = await spent(fleet)
  const sum = (field) => parts.reduce((total, part) => total + part[field], 0)
  const [written, backlogged] = [sum('written'), sum('backlogged')]
  const done = await fleet.all('held', { count: held + written, timeoutMs: 30_000 })
  const at = latest(done)
  const behindMs = at === null ? null : Math.max(0, at - latest(parts))
  const isPaced = written >= Math.floor(rate * seconds)
  return {
    rate,
    written,
    behindMs,
    backlogged,
    lost: (held + written) * fleet.members - done.reduce((total, part) => total + part.sum, 0),
    kernelDrops: to.kernelDrops - from.kernelDrops,
    isSustained: isPaced && at !== null && behindMs <= BEHIND_MS && backlogged === 0,
    ...rates(fleet, from, to),
  }
}

/**
 * Measures a cluster of this size.
 *
 * @param {number} members
 * @param {{ processes: number, repetitions: number, idleMs: number, seconds: number, rates: number[], say: (text: string) => void }} plan
 */
export async function measure(members, plan) {
  const fleet = await ClusterFleet.start({ members, processes: plan.processes })
  try {
    const { say } = plan
    const processes = fleet.processes.length
    say(`${members} members in ${processes} processes joined in ${fleet.joinMs?.toFixed(0)} ms`)
    await fleet.all('listen')
    await sleep(plan.idleMs / 2)
    const before = await spent(fleet)
    await sleep(plan.idleMs)
    const idle = rates(fleet, before, await spent(fleet))
    say('idle measured')
    const update = await spread(fleet, plan.repetitions)
    say('updates measured')
    const broadcast = await spread(fleet, plan.repetitions, 'broadcast')
    say('broadcasts measured')
    let held = 0
    const ladder = []
    for (const [round, rate] of plan.rates.entries()) {
      const found = await step(fleet, round, rate, plan.seconds, held)
      ladder.push(found)
      held += found.written
      say(
        `${rate} updates/s: ${found.isSustained ? 'sustained' : 'not sustained'}, last one ${found.behindMs?.toFixed(0)} ms behind`,
      )
      if (!found.isSustained) break
      await sleep(1_000)
    }
    const sustained = ladder.filter((one) => one.isSustained).at(-1) ?? null
    return { members, processes, joinMs: fleet.joinMs, idle, update, broadcast, ladder, sustained }
  } finally {
    await fleet.stop()
  }
}

/**
 * Measures the way from one member to another on this machine at present, with two members in two processes. `ownMs` is the time from
 * `set` to the writer's own watcher (JavaScript, driver thread, JavaScript), `otherMs` that to the watcher of the other member.
 */
export async function calibrate(repetitions) {
  const fleet = await ClusterFleet.start({ members: 2 })
  try {
    const [own, other] = [[], []]
    for (let i = 0; i < repetitions; i++) {
      const key = `u${String(i).padStart(11, '0')}`
      const writer = i % 2
      const { at } = await fleet.one(writer, 'update', { key })
      const arrivals = await fleet.all('arrivals', { key, timeoutMs: BEHIND_MS })
      own.push(...arrivals[writer].times.map((time) => time - at))
      other.push(...arrivals[1 - writer].times.map((time) => time - at))
      await sleep(100 + Math.random() * 50)
    }
    return { ownMs: quantile(own, 0.5), otherMs: quantile(other, 0.5), otherMsP90: quantile(other, 0.9) }
  } finally {
    await fleet.stop()
  }
}
