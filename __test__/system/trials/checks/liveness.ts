// Checks recovery, and that no failure is silent. `health` has the `codes` of a member's problems, once a
// second, and `problem` each new one.
import { runningMs } from '../delays.js'
import { recoveryMs } from '../features.js'
import { callsOf, type History, type Injected, overlap, type Span } from '../history.js'
import { HARMLESS, isAmong, RESTARTS } from '../plan.js'
import { hostCount } from '../topology.js'
import { type Assumptions, excuseFor, type Service } from './assumptions.js'
import { findOutages, type Outage } from './outages.js'
import type { Verdict } from './verdict.js'

const GUARANTEES: Record<Service, string> = {
  set: 'Convergence',
  flush: 'Storage: full disk',
  update: 'Availability of updates',
  create: 'Availability of updates',
  lock: 'lock: availability',
  lead: 'lead',
  claim: 'claim',
  request: 'request',
  heard: 'broadcast',
  counted: 'Counters',
  'cache delete': 'Cache',
  writes: 'Repair',
  deletes: 'Repair',
}

/** A member checks its health every two seconds, and the application reads it every second. */
const REPORT_MS = 3_000

const UNREACHABLE = [
  'isolated',
  'member-dead',
  'member-unreachable',
  'seed-silent',
  'udp-closed',
  'tcp-closed',
  'tcp-unreachable',
  'no-lock-quorum',
  'state-incomplete',
  'updates-waiting',
  'state-behind',
]
const FULL = ['update-value-missing', 'store-full', 'memory-low', 'writes-refused']
const SLOW = ['overload', 'state-behind', 'event-loop-blocked']
/** The problems that name a fault as the cause. Faults that are not listed make members unreachable. */
const CAUSES: Partial<Record<Injected['kind'], string[]>> = {
  entries: FULL,
  bytes: FULL,
  memory: FULL,
  disk: ['storage-failing'],
  quota: [],
  dns: [],
  rotation: [],
  backup: [],
  unresolved: [...UNREACHABLE, 'seed-unresolved', 'seeds-failing'],
  flood: SLOW,
  cpu: [...SLOW, ...UNREACHABLE],
  starved: SLOW,
}

/** The longest running time within `span` that none of the `breaks` interrupts. */
function longestMs(history: History, span: Span, breaks: Span[]): number {
  let [longest, start] = [0, span.start]
  for (const next of [
    ...breaks.filter((each) => overlap(each, span)).sort((a, b) => a.start - b.start),
    { start: span.end, end: span.end },
  ]) {
    longest = Math.max(longest, runningMs(history.delays, { start, end: Math.max(start, next.start) }))
    start = Math.max(start, next.end)
  }
  return longest
}

const describe = ({ service, run, start, end, evidence }: Outage): string =>
  `${run.id} had no '${service}' for ${Math.round((end - start) / 1_000)} s (${evidence})`

/** During a long outage, `health()` names the cause on the affected member or on a target of the fault. */
function checkReported(outage: Outage, history: History, assumptions: Assumptions, verdict: Verdict): void {
  const { service, run } = outage
  const faults = [outage, ...history.episodes.filter((episode) => overlap(episode, outage))].flatMap((span) =>
    assumptions.during(span),
  )
  // A paused member reports nothing. And a service that needs other members has not failed while these were
  // shut down on purpose.
  const needsOthers = isAmong(['claim', 'request', 'heard', 'counted'], service)
  const breaks = faults.filter(
    ({ kind, slots }) =>
      (isAmong(['pause', 'block'], kind) && slots.includes(run.slot)) ||
      (needsOthers && isAmong(RESTARTS, kind)),
  )
  if (longestMs(history, outage, breaks) <= recoveryMs(history.topology)) return
  verdict.admits('health')
  const causes = faults.flatMap(({ kind }) => CAUSES[kind] ?? UNREACHABLE)
  const targets = faults
    .filter(({ kind }) => !isAmong([...RESTARTS, ...HARMLESS, 'starved'], kind))
    .flatMap(({ slots }) => slots)
  const affected = history.runs
    .filter(({ id, slot }) => id === run.id || targets.includes(slot))
    .map(({ id }) => id)
  const reports = callsOf(history, 'health').filter(
    (call) => affected.includes(call.run) && overlap(call, outage),
  )
  const naming = reports.filter(({ codes }) => codes?.some((code) => causes.includes(code)))
  const silentMs = longestMs(history, outage, [...breaks, ...naming])
  if (silentMs <= recoveryMs(history.topology) + REPORT_MS) return
  const codes = new Set(reports.flatMap(({ codes = [] }) => codes))
  const text = `${describe(outage)}. For ${Math.round(silentMs / 1_000)} s health() named no cause; in all it reported [${[...codes]}]`
  verdict.fail('health', outage.end, text, 'silent failure')
}

/** Before the first fault, `health()` reports nothing but a true warning about the topology. */
function checkCalm(history: History, assumptions: Assumptions, verdict: Verdict): void {
  const allowed = hostCount(history.topology) === 2 || history.topology.zones === 2 ? ['quorum-at-risk'] : []
  for (const call of callsOf(history, 'health', 'problem')) {
    if (!overlap(call, history.calm)) continue
    // Problems take up to a minute to clear.
    if (!verdict.admits('health', excuseFor(assumptions.slow, { start: call.start - 60_000, end: call.end })))
      continue
    const codes = call.codes?.filter((code) => !allowed.includes(code)) ?? []
    if (codes.length > 0)
      verdict.fail('health', call.end, `${call.run} reported ${codes} without any fault`, 'silent failure')
  }
}

export function checkLiveness(history: History, assumptions: Assumptions, verdict: Verdict): void {
  for (const outage of findOutages(history)) {
    const guarantee = GUARANTEES[outage.service]
    const allowed = assumptions.outagesAllowed(outage.service, outage.run.slot)
    if (longestMs(history, outage, allowed) > recoveryMs(history.topology))
      verdict.fail(guarantee, outage.end, describe(outage), 'recovery')
    else
      verdict.admits(
        guarantee,
        runningMs(history.delays, outage) > recoveryMs(history.topology)
          ? 'a fault allowed the outage'
          : 'the machine was busy',
      )
    checkReported(outage, history, assumptions, verdict)
  }
  checkCalm(history, assumptions, verdict)
}
