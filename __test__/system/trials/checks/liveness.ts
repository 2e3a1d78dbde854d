// Checks recovery, and that no failure is silent. `health` has the `codes` of a member's problems, once a
// second, and `problem` each new one.
import { featuresOf, recoveryMs } from '../features.ts'
import { callsOf, groupBy, type Injected, overlap, type Run, type Span } from '../history.ts'
import { HARMLESS, isAmong, LIMITS, RESTARTS } from '../plan.ts'
import { hostCount } from '../topology.ts'
import { Core, SILENCING } from './core.ts'
import type { Facts } from './facts.ts'
import { findOutages, type Outage, type Service } from './outages.ts'
import { touches } from './timeline.ts'
import type { Verdict } from './verdict.ts'

interface Needs {
  guarantee: string
  /** The faults that stop the service on their targets, besides those that stop every service. */
  harms?: readonly string[]
  /** What the rest of the core must have. */
  others?: 'withoutQuorum' | 'withoutMajority'
}

const UPDATES: Needs = {
  guarantee: 'Availability of updates',
  harms: [...LIMITS, 'link'],
  others: 'withoutQuorum',
}
// A member that starts without room does not become ready, which `flush` and the cache wait for.
const NEEDS: Record<Service, Needs> = {
  set: { guarantee: 'Convergence', harms: LIMITS },
  flush: { guarantee: 'Storage: full disk', harms: [...LIMITS, 'disk'] },
  update: UPDATES,
  create: UPDATES,
  lock: { guarantee: 'lock: availability', harms: ['link'], others: 'withoutQuorum' },
  lead: { guarantee: 'lead', others: 'withoutQuorum' },
  claim: { guarantee: 'claim', harms: LIMITS, others: 'withoutMajority' },
  request: { guarantee: 'request', others: 'withoutMajority' },
  heard: { guarantee: 'broadcast', others: 'withoutMajority' },
  counted: { guarantee: 'Counters', harms: LIMITS, others: 'withoutMajority' },
  'cache delete': { guarantee: 'Cache', harms: [...LIMITS, 'link'] },
  writes: { guarantee: 'Repair', harms: LIMITS },
  deletes: { guarantee: 'Repair' },
}

/** A full member cannot catch up after these faults, so its repair and its locks can wait this long. */
const FULL_WAITS: Partial<Record<Service, [ms: number, ...causes: string[]]>> = {
  deletes: [60_000, 'pause'],
  lock: [30_000, 'pause', 'partition'],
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

/** Whether an outage has lasted for the recovery time and `graceMs`, without one of these breaks. */
const isOverdue = (
  { start, end }: Outage,
  breaks: Span[],
  { history, timeline }: Facts,
  graceMs = 0,
): boolean => timeline.after(start, recoveryMs(history.topology) + graceMs, breaks) < end

const describe = ({ service, run, start, end, evidence }: Outage): string =>
  `${run.id} had no '${service}' for ${Math.round((end - start) / 1_000)} s (${evidence})`

/** During a long outage, `health()` names the cause on the affected member or on a target of the fault. */
function checkReported(outage: Outage, facts: Facts, verdict: Verdict): void {
  const { history, timeline } = facts
  const { service, run } = outage
  const faults = timeline.during(timeline.withEpisodes(outage))
  // A paused member reports nothing. And a service that needs other members has not failed while these were
  // shut down on purpose.
  const needsOthers = isAmong(['claim', 'request', 'heard', 'counted'], service)
  const breaks = faults.filter(
    ({ kind, slots }) =>
      (isAmong(['pause', 'block'], kind) && slots.includes(run.slot)) ||
      (needsOthers && isAmong(RESTARTS, kind)),
  )
  if (!isOverdue(outage, breaks, facts)) return
  verdict.admits('health')
  const causes = faults.flatMap(({ kind }) => CAUSES[kind] ?? UNREACHABLE)
  const targets = faults
    .filter(({ kind }) => !isAmong([...RESTARTS, ...HARMLESS, 'starved'], kind))
    .flatMap(({ slots }) => slots)
  const isAffected = (each: Run) => each === run || targets.includes(each.slot)
  const reports = callsOf(history, 'health').filter(
    (call) => overlap(call, outage) && isAffected(timeline.runOf(call)),
  )
  const naming = reports.filter(({ codes }) => codes?.some((code) => causes.includes(code)))
  if (!isOverdue(outage, [...breaks, ...naming], facts, REPORT_MS)) return
  const codes = new Set(reports.flatMap(({ codes = [] }) => codes))
  const text = `${describe(outage)}, and health() named no cause in time; in all it reported [${[...codes]}]`
  verdict.fail('health', outage.end, text, 'silent failure')
}

/** Before the first fault, `health()` reports nothing but a true warning about the topology. */
function checkCalm({ history, timeline }: Facts, verdict: Verdict): void {
  const allowed = hostCount(history.topology) === 2 || history.topology.zones === 2 ? ['quorum-at-risk'] : []
  for (const call of callsOf(history, 'health', 'problem')) {
    if (!overlap(call, history.calm)) continue
    // Problems take up to a minute to clear.
    const isSlow = touches(timeline.slow, { start: call.start - 60_000, end: call.end })
    if (!verdict.admits('health', isSlow ? 'starved' : 'checked')) continue
    const codes = call.codes?.filter((code) => !allowed.includes(code)) ?? []
    if (codes.length > 0)
      verdict.fail('health', call.end, `${call.run} reported ${codes} without any fault`, 'silent failure')
  }
}

/** The times after which the deadline of a service begins again for these processes. */
function breaksOf(service: Service, runs: Run[], core: Core, { history, timeline, losses }: Facts): Span[] {
  const { others } = NEEDS[service]
  const absences = core.absencesOf(...runs)
  const isRepair = service === 'writes' || service === 'deletes'
  const more = history.episodes.flatMap((episode) => {
    const during = (...kinds: string[]) => timeline.during(episode, kinds)
    // Locks and updates wait for the repair of a member that returns.
    const needsRepair = isRepair || (others === 'withoutQuorum' && during('partition', 'pause').length > 0)
    const spans: Span[] = during('flood').filter((flood) => needsRepair && timeline.isSaturated(flood))
    const isFull = during(...LIMITS).some(({ slots }) => runs.some(({ slot }) => slots.includes(slot)))
    const [ms = 0, ...causes] = (isFull && FULL_WAITS[service]) || []
    for (const gap of absences.filter((each) => overlap(each, episode) && isAmong(causes, each.cause)))
      spans.push({ start: gap.start, end: gap.overAt + ms })
    const [start, end] = [
      during(...RESTARTS)[0]?.start ?? episode.start,
      during('operator')[0]?.end ?? episode.end,
    ]
    const needsVoters = others === 'withoutQuorum' || service === 'claim'
    return needsVoters && losses.mayNeedOperator(episode) ? [...spans, { start, end }] : spans
  })
  return [...absences, ...(others ? core[others] : [])]
    .map(({ start, overAt }) => ({ start, end: overAt }))
    .concat(more)
}

/** Each service works within the recovery time: in the core during a fault, and elsewhere after it. */
export function checkLiveness(facts: Facts, verdict: Verdict): void {
  const { history, timeline } = facts
  const outages = groupBy(findOutages(timeline), ({ service }) => service)
  for (const service of [...featuresOf(history.topology), 'writes', 'deletes'] as const) {
    const { guarantee, harms = [] } = NEEDS[service]
    const core = new Core(timeline, [...SILENCING.filter((kind) => kind !== 'link'), ...harms])
    for (const run of history.runs) {
      const breaks = breaksOf(service, [run], core, facts)
      const episodes = history.episodes.filter(({ start, end }) => run.start < start && end < run.stoppedAt)
      for (const each of episodes) verdict.admits('Recovery', touches(breaks, each) ? 'postponed' : 'checked')
    }
    for (const outage of outages.get(service) ?? []) {
      const breaks = breaksOf(service, [outage.run, outage.writer ?? outage.run], core, facts)
      if (isOverdue(outage, breaks, facts)) verdict.fail(guarantee, outage.end, describe(outage), 'recovery')
      checkReported(outage, facts, verdict)
    }
  }
  checkCalm(facts, verdict)
}
