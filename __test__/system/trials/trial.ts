// One run: starts the application, plays the episodes of a plan, and checks the history. It must run in the
// sandbox.
import { setTimeout as sleep } from 'node:timers/promises'
import { check } from './checks/check.ts'
import { type Facts, factsOf } from './checks/facts.ts'
import { contactMs } from './checks/timeline.ts'
import { Verdict } from './checks/verdict.ts'
import { DelayMeter } from './delays.ts'
import { leaseMs, recoveryMs } from './features.ts'
import { Fleet } from './fleet.ts'
import { type Injected, now, type Schedule } from './history.ts'
import { Machines } from './machines.ts'
import { Nemesis } from './nemesis.ts'
import type { Plan } from './plan.ts'
import { awaitEqualRoots, awaitRecovery, recordAdditions } from './recovery.ts'
import type { Programs } from './sandbox.ts'
import { slotsOf } from './topology.ts'

/** How long the settled cluster runs before the first fault, and in a run without faults. */
const [CALM_MS, FAULTLESS_MS] = [4_000, 45_000]
/**
 * The application makes no calls for a lease and this time. By then all short TTLs have expired, and all
 * broadcasts and additions have arrived. Grants extend a lease too, so only now does it depend on renewals alone.
 */
const QUIET_MS = 2_500
/** Far more than the faults, recovery times and timeouts of an episode add up to, in recovery times. */
const EPISODE_MAX_RECOVERIES = 14

export interface Outcome {
  facts: Facts
  verdict: Verdict
}

/** `directory` takes the run's files. */
export async function trial(
  { topology, episodes }: Plan,
  programs: Programs,
  directory: string,
): Promise<Outcome> {
  const slots = slotsOf(topology)
  const machines = new Machines(topology, directory)
  await machines.build()
  const fleet = new Fleet(topology, machines, programs, directory)
  const meter = new DelayMeter(() => [
    ...fleet.all.map(({ process }) => process.child.pid as number),
    ...machines.linkPids,
  ])
  const nemesis = new Nemesis(fleet, machines, meter, directory)
  const verdict = new Verdict()
  const never = Number.POSITIVE_INFINITY
  const calm = { start: never, end: never }
  const played: Schedule['episodes'] = []
  const schedule = (): Schedule => {
    const starved = meter.delays
      .filter(({ isPause }) => isPause)
      .map(({ start, end }): Injected => ({ kind: 'starved', slots, start, end }))
    const faults = [...nemesis.log, ...starved].sort((a, b) => a.start - b.start)
    return { topology, runs: fleet.runs, faults, episodes: played, calm, delays: meter.delays }
  }
  const facts = () => factsOf({ calls: fleet.calls(), ...schedule() })
  const hasRecovered = (defects: string[]): boolean => {
    const text = `after ${recoveryMs(topology) / 1_000} s, ${defects.slice(0, 8).join(', ')} (${defects.length} in all)`
    if (defects.length > 0) verdict.fail('Recovery', now(), text, 'recovery')
    return defects.length === 0
  }

  const play = async () => {
    await Promise.all(slots.map((slot) => fleet.load(slot)))
    await Promise.all(slots.map((slot) => fleet.start(slot)))
    if (!hasRecovered(await awaitRecovery(fleet, meter))) return
    await fleet.at(0).process.call('populate')
    if (!hasRecovered(await awaitRecovery(fleet, meter))) return
    await fleet.at(0).process.call('saveCompiledCode')
    calm.start = now()
    // Loads of the cache are checked only once the members have noticed the last start.
    await sleep(episodes.length === 0 ? FAULTLESS_MS : contactMs(topology) + CALM_MS)
    calm.end = now()

    for (const episode of episodes) {
      if (!hasRecovered(await recordAdditions(fleet, meter))) return
      const span = { start: now(), end: never }
      played.push(span)
      await nemesis.play(episode)
      let defects = await awaitRecovery(fleet, meter)
      span.end = now()
      if (defects.length > 0 && facts().losses.mayNeedOperator(span)) {
        await nemesis.operate()
        defects = await awaitRecovery(fleet, meter)
        span.end = now()
      }
      if (!hasRecovered(defects)) return
    }

    await Promise.all(fleet.all.map(({ process }) => process.call('rest')))
    // A load is checked once the last member has returned to the core, and the others have noticed that.
    await meter.until(Math.max(leaseMs(topology) + QUIET_MS, 2 * contactMs(topology)), async () => false)
    await Promise.all(fleet.all.map(({ process }) => process.call('stampede')))
    if (!(await awaitEqualRoots(fleet, meter)))
      verdict.fail('Convergence', now(), 'the Merkle roots differ although no member writes', 'recovery')
    hasRecovered(await recordAdditions(fleet, meter))
    await Promise.all(fleet.all.map(({ process }) => process.call('finish')))
  }

  let isOver = false
  const deadline = meter.until(
    (episodes.length + 1) * EPISODE_MAX_RECOVERIES * recoveryMs(topology),
    async () => isOver,
  )
  try {
    const hangs = await Promise.race([play().then(() => false), deadline.then(() => true)])
    if (hangs) verdict.fail('Recovery', now(), 'a call never settled', 'recovery')
  } catch (error) {
    verdict.fail('Errors', now(), `the run could not continue: ${(error as Error).message}`)
  }
  isOver = true
  meter.stop()
  for (const span of [calm, ...played, ...nemesis.log]) span.end = Math.min(span.end, now())
  await fleet.finish()
  const outcome = { facts: facts(), verdict }
  check(outcome.facts, verdict)
  return outcome
}
