// Decides when the injected faults violate an assumption of docs/guarantees.md. It reads only the schedule,
// never the result of a call.
import type { Feature } from '../features.js'
import { type Injected, overlap, type Run, type Schedule, type Span } from '../history.js'
import { HARMLESS, isAmong, LIMITS, RESTARTS } from '../plan.js'
import { hostCount, isSeed, roundTripMs, slotsOf, wholePods, zoneOf } from '../topology.js'

/** Faults after which a running member may be unreachable. */
const ISOLATING = ['partition', 'pause', 'link', 'loss', 'cpu', 'starved', 'unresolved']
/** Faults in which processes vanish without evidence of their exit. */
const POWER_OFFS = ['host', 'lost']
/** Within this time and these round trips, members have noticed that a process has started, exited or resumed. */
const [CONTACT_MS, CONTACT_TRIPS] = [3_000, 5]
/** On a LAN, members have declared a killed process dead within this time. */
const EXIT_MS = 1_000
/** A cluster with up to so many members has only voters. */
const ALL_VOTE_MAX = 3
/** After a pause, the repair of a full member can wait this long. */
const FULL_REPAIR_MS = 60_000
/** Of a sample of about a second: the time in long waits for a CPU, or in all waits. */
const [SLOW_MS, SATURATED_MS] = [400, 800]
/** A server that waits this long in each sample may not catch up with its requests. */
const LAGGING_MS = 500
const NEED_QUORUM = ['update', 'create', 'lock', 'lead', 'claim']

export const NO_SEED = 'no seed was running'

/** What can be unavailable: a feature, or the arrival of other members' writes or deletes. */
export type Service = Feature | 'writes' | 'deletes'

export interface Excuse extends Span {
  reason: string
  /** Whether the guarantee still holds for writes that were flushed. */
  keepsFlushed?: boolean
}

export const excuseFor = (excuses: Excuse[], span: Span): string | undefined =>
  excuses.find((excuse) => overlap(excuse, span))?.reason

const slotsIn = (items: ({ slots: number[] } | Run)[]): Set<number> =>
  new Set(items.flatMap((item) => ('slots' in item ? item.slots : [item.slot])))

/** A DNS outage disturbs only the members that start during it. */
function withUnresolved(schedule: Schedule): Schedule {
  const unresolved = schedule.faults
    .filter(({ kind }) => kind === 'dns')
    .flatMap((outage) =>
      schedule.runs
        .filter(({ start }) => outage.start <= start && start <= outage.end)
        .map(({ slot, start }): Injected => ({ kind: 'unresolved', slots: [slot], start, end: outage.end })),
    )
  return { ...schedule, faults: [...schedule.faults, ...unresolved].sort((a, b) => a.start - b.start) }
}

export class Assumptions {
  readonly #schedule: Schedule
  readonly #slots: number[]
  readonly contactMs: number
  /** When the machine hardly ran a process, and the time that members need to notice that it runs again. */
  readonly starved: Excuse[]
  /** When the machine delayed a process for so long that a short timeout may expire. */
  readonly slow: Excuse[]
  /** When two groups of voters may exist. */
  readonly secondGroups: Excuse[]
  /** When all members that were certain to have a value may have exited. */
  readonly lostValues: Excuse[]
  /** When members may not see each other, or may be ready in a cluster of their own. */
  readonly disconnected: Excuse[]
  /** When members may be disconnected, or may lack room. */
  readonly unsettled: Excuse[]

  constructor(schedule: Schedule) {
    this.#schedule = withUnresolved(schedule)
    this.contactMs = CONTACT_MS + CONTACT_TRIPS * roundTripMs(schedule.topology)
    this.#slots = slotsOf(schedule.topology)
    const reason = 'the machine was busy'
    this.starved = schedule.faults
      .filter(({ kind }) => kind === 'starved')
      .map(({ start, end }) => ({ start, end: end + 3 * (end - start), reason }))
    this.slow = [
      ...this.starved,
      ...schedule.delays
        .filter(({ ms, queuedMs }) => ms >= SLOW_MS || queuedMs >= SATURATED_MS)
        .map(({ start, end }) => ({ start, end: end + CONTACT_MS, reason })),
    ]
    const forming = {
      start: Number.NEGATIVE_INFINITY,
      end: schedule.calm.start,
      reason: 'the cluster was forming',
    }
    const splits = [...schedule.episodes.flatMap((episode) => this.#disconnected(episode)), forming]
    this.disconnected = [...splits, ...this.starved]
    this.unsettled = [
      ...this.disconnected,
      ...schedule.episodes
        .filter((episode) => this.during(episode, LIMITS).length > 0)
        .map((episode) => ({ ...episode, reason: 'members were full' })),
    ]
    this.secondGroups = schedule.episodes.flatMap((episode) => this.#secondGroup(episode))
    this.lostValues = schedule.episodes.flatMap((episode) => this.#lostValues(episode))
  }

  during(span: Span, kinds?: readonly string[]): Injected[] {
    return this.#schedule.faults.filter(
      (fault) => overlap(fault, span) && (!kinds || isAmong(kinds, fault.kind)),
    )
  }

  stoppedIn({ start, end }: Span): Run[] {
    return this.#schedule.runs.filter(
      (run) => run.fate !== 'finished' && overlap({ start, end }, { start: run.stoppedAt, end: run.end }),
    )
  }

  /** The whole episodes that overlap this span, and the span itself. */
  withEpisodes(span: Span): Span {
    const spans = [span, ...this.#schedule.episodes.filter((episode) => overlap(episode, span))]
    return {
      start: Math.min(...spans.map(({ start }) => start)),
      end: Math.max(...spans.map(({ end }) => end)),
    }
  }

  /** Whether this span overlaps an episode in which a fault may delay or fail calls. */
  isDisturbed(span: Span): boolean {
    return this.#schedule.episodes.some(
      (episode) =>
        overlap(episode, span) &&
        this.during(episode).some(({ kind }) => !isAmong([...HARMLESS, 'starved'], kind)),
    )
  }

  /** Whether a process waited this long for a CPU, in all, within about a second of this span. */
  isBusy(span: Span, ms: number): boolean {
    return this.#schedule.delays.some((delay) => delay.queuedMs >= ms && overlap(delay, span))
  }

  /** The first time from `at` on when the machine lets a server that has timed out answer in time again. */
  recoveredAt(at: number): number {
    return this.#schedule.delays.reduce(
      (until, { start, end, queuedMs }) =>
        queuedMs >= LAGGING_MS && start <= until && until < end ? end : until,
      at,
    )
  }

  /** Whether the documentation allows that locks or updates need manual recovery after this episode. */
  mayNeedOperator(episode: Span): boolean {
    const restarts = this.during(episode, RESTARTS)
    if (restarts.length === 0) return false
    // The only copies of a value can be on members that exit, while a full member knows that the value
    // exists.
    if (this.during(episode, LIMITS).length > 0) return true
    // After a restart of the voters, updates wait for the directories of members that were unreachable.
    const isAfterLoss =
      this.during({ start: Number.NEGATIVE_INFINITY, end: episode.start }, ['lost']).length > 0
    const together = slotsIn(restarts.filter(({ kind }) => kind !== 'rolling')).size
    if (
      isAfterLoss &&
      this.#schedule.topology.storage &&
      together >= Math.min(ALL_VOTE_MAX, this.#slots.length)
    )
      return true
    // Otherwise most voters must exit without a witness.
    if (this.during(episode, POWER_OFFS).some((fault) => !this.#keepsQuorum(fault) || restarts.length > 1))
      return true
    const unseen = this.during(episode, ISOLATING).flatMap(({ start, end }) =>
      this.stoppedIn({ start: start - this.contactMs, end }),
    )
    // There are at least three voters, unless there are only two members.
    return slotsIn(unseen).size >= Math.min(2, this.#slots.length - 1)
  }

  /** When the guarantees allow a service to be unavailable in a slot. */
  outagesAllowed(service: Service, slot: number): Span[] {
    return this.#schedule.episodes.flatMap((episode) => {
      const faults = this.during(episode).filter(({ kind }) => kind !== 'starved')
      const allowed: Span[] = faults.filter((fault) => this.#stops(fault, faults, service, slot))
      if (isAmong(NEED_QUORUM, service) && this.mayNeedOperator(episode)) {
        const [first] = this.during(episode, RESTARTS)
        allowed.push({
          start: first?.start ?? episode.start,
          end: this.during(episode, ['operator'])[0]?.end ?? episode.end,
        })
      }
      if (service === 'deletes' && this.during(episode, LIMITS).length > 0)
        for (const { start, end } of this.during(episode, ['pause']))
          allowed.push({ start, end: end + FULL_REPAIR_MS })
      if (!isAmong(['request', 'heard'], service)) allowed.push(...this.#overloadedStarts(episode, slot))
      return [...allowed, ...this.#startsWithoutSeed(episode, slot)]
    })
  }

  /** For each process that starts in a slot during a fault, the time until it is ready or the fault is over. */
  #startsDuring(fault: Injected, slot: number): Span[] {
    return this.#schedule.runs
      .filter((run) => run.slot === slot && fault.start < run.start && run.start < fault.end)
      .map(({ start, readyAt, end }) => ({ start, end: Math.min(readyAt ?? end, fault.end) }))
  }

  /** "Replication can carry the write rate." Otherwise a starting member is slow to copy the state. */
  #overloadedStarts(episode: Span, slot: number): Span[] {
    return this.during(episode, ['flood'])
      .flatMap((flood) => this.#startsDuring(flood, slot))
      .filter((copying) => this.#isSaturated(copying))
  }

  /** A starting member cannot join while its link to the only seed is down. */
  #startsWithoutSeed(episode: Span, slot: number): Span[] {
    const { topology } = this.#schedule
    if (topology.seeds > 1 || isSeed(topology, slot)) return []
    return this.during(episode, ['link'])
      .filter(({ slots }) => slots.includes(slot) && slots.some((other) => isSeed(topology, other)))
      .flatMap((link) => this.#startsDuring(link, slot))
  }

  /** "Locks and updates continue after the loss of any one host, or any one zone", if there are three. */
  #keepsQuorum({ slots }: Injected): boolean {
    const { topology } = this.#schedule
    const isOne = (of: (slot: number) => unknown) => new Set(slots.map(of)).size === 1
    return (
      (hostCount(topology) >= 3 && isOne((slot) => topology.hosts[slot])) ||
      (topology.zones >= 3 && isOne((slot) => zoneOf(topology, slot)))
    )
  }

  /** Whether a process hardly got a CPU for most of this span. */
  #isSaturated(span: Span): boolean {
    const samples = this.#schedule.delays.filter((delay) => overlap(delay, span))
    return 2 * samples.filter(({ queuedMs }) => queuedMs >= SATURATED_MS).length > samples.length
  }

  #stops(fault: Injected, episode: Injected[], service: Service, slot: number): boolean {
    const isTarget = fault.slots.includes(slot)
    const isAlone = !episode.some(
      (other) => other !== fault && !isAmong([...HARMLESS, 'disk', 'quota', 'flood'], other.kind),
    )
    switch (fault.kind) {
      case 'flood': {
        // "Replication can carry the write rate." Locks and updates wait for the repair of a member that returns.
        const waitsForRepair =
          isAmong(['lock', 'update', 'create'], service) &&
          this.during(fault, ['partition', 'pause']).length > 0
        return (waitsForRepair || isAmong(['writes', 'deletes'], service)) && this.#isSaturated(fault)
      }
      case 'quota':
      case 'dns':
      case 'rotation':
      case 'backup':
        return false
      case 'unresolved': {
        const alone = slotsIn(episode.filter(({ kind }) => kind === 'unresolved'))
        return isTarget || 2 * alone.size >= this.#slots.length || this.#slots.length - alone.size < 2
      }
      case 'disk':
        return isTarget && service === 'flush'
      case 'link':
        return isTarget && isAmong(['update', 'create', 'lock', 'cache delete'], service)
      case 'cpu':
        return isTarget || isAmong(['update', 'create', 'writes', 'deletes'], service)
      case 'entries':
      case 'bytes':
      case 'memory': {
        if (isAmong(['request', 'heard', 'deletes'], service)) return false
        const hasQuorum = 2 * fault.slots.length < this.#slots.length
        return !hasQuorum || (isTarget && service !== 'lead')
      }
      case 'rolling':
        return !isAlone
      case 'host':
      case 'lost':
        return !isAlone || service === 'claim' || !this.#keepsQuorum(fault)
      default:
        return true
    }
  }

  /** Whether all workers of most seeds are among these slots. */
  #hasMostSeeds(slots: Set<number>): boolean {
    const { topology } = this.#schedule
    const seeds = this.#slots.filter(
      (slot) => slot < topology.seeds && wholePods(topology, [slot]).every((worker) => slots.has(worker)),
    )
    return 2 * seeds.length > topology.seeds
  }

  /** Whether the faults isolate only single members, and spare the seeds and a member that keeps running. */
  #survivorReachesSeeds(episode: Span): boolean {
    const { runs, topology } = this.#schedule
    const faults = this.during(episode, ISOLATING)
    const targets = [...slotsIn(faults)]
    return (
      faults.every(({ kind }) => isAmong(['link', 'pause', 'cpu'], kind)) &&
      !targets.some((slot) => isSeed(topology, slot)) &&
      runs.some(
        ({ slot, start, stoppedAt }) =>
          start < episode.start && stoppedAt > episode.end && !targets.includes(slot),
      )
    )
  }

  /** "With automatic bootstrap, running members reach restarted seeds within about a second." */
  #secondGroup(episode: Span): Excuse[] {
    const { runs, topology } = this.#schedule
    const startedIn = (start: number, end: number) =>
      runs.filter((run) => run.start > start && run.start < end)
    const excuses = (this.#survivorReachesSeeds(episode) ? [] : this.during(episode, ISOLATING))
      .filter(({ start, end }) => this.#hasMostSeeds(slotsIn(startedIn(start - this.contactMs, end))))
      .map(({ start }) => ({
        start,
        end: episode.end,
        reason: 'most seeds restarted while a member was unreachable',
      }))
    for (const fault of this.during(episode, RESTARTS)) {
      if (fault.kind === 'rolling' && topology.seeds > 1) continue
      if (!this.#hasMostSeeds(new Set(fault.slots))) continue
      const add = (reason: string) => excuses.push({ start: fault.start, end: episode.end, reason })
      const killed = this.stoppedIn(fault).filter(
        ({ fate, slot }) => fate === 'killed' && isSeed(topology, slot),
      )
      const isUnnoticed =
        isAmong(POWER_OFFS, fault.kind) ||
        killed.some(({ end }) =>
          startedIn(end, end + EXIT_MS + CONTACT_TRIPS * roundTripMs(topology)).some(({ slot }) =>
            isSeed(topology, slot),
          ),
        )
      // docs/quorum.md lists this cause of a split brain.
      if (topology.newAddresses && topology.seedsBy !== 'address' && isUnnoticed)
        add('most seeds moved before they were declared dead')
    }
    return excuses
  }

  /** "One member keeps running, or `storage` is set", and "the quorum includes a member with the value". */
  #lostValues(episode: Span): Excuse[] {
    const all = this.#slots
    const restarts = this.during(episode, RESTARTS)
    const impairments = this.during(episode, [...ISOLATING, ...LIMITS])
    if (slotsIn(restarts.filter(({ kind }) => kind !== 'rolling')).size === all.length) {
      const reason = 'all members exited'
      const [only] = restarts
      if (only === undefined || restarts.length > 1 || impairments.some(({ kind }) => kind !== 'starved'))
        return [{ ...episode, reason }]
      const start = Math.max(...this.stoppedIn(only).map(({ stoppedAt }) => stoppedAt))
      return [{ start, end: start, reason, keepsFlushed: this.#schedule.topology.storage }]
    }
    const start = Math.min(...impairments.map((fault) => fault.start))
    const stopped = slotsIn(
      restarts.flatMap((fault) => this.stoppedIn({ start: Math.max(start, fault.start), end: fault.end })),
    )
    if (stopped.size === 0) return []
    const partial = impairments.filter(({ kind, slots }) => kind !== 'partition' && slots.length < all.length)
    const lacking = new Set([...stopped, ...slotsIn(partial)])
    const groups = impairments
      .filter(({ kind }) => kind === 'partition')
      .flatMap(({ slots }) => [slots, all.filter((slot) => !slots.includes(slot))])
    const mayBeLost =
      [all, ...groups].some((group) => group.every((slot) => lacking.has(slot))) ||
      (impairments.some(({ slots }) => slots.length === all.length) && 2 * stopped.size >= all.length)
    return mayBeLost ? [{ start, end: episode.end, reason: 'all up-to-date members exited' }] : []
  }

  #disconnected(episode: Span): Excuse[] {
    if (this.during(episode, [...ISOLATING, ...POWER_OFFS]).some(({ kind }) => kind !== 'starved'))
      return [{ ...episode, reason: 'members were unreachable' }]
    const { topology } = this.#schedule
    const down = slotsIn(
      this.during(episode, [...RESTARTS, 'reconfigure']).filter(
        ({ kind }) => !isAmong(['rolling', 'reconfigure'], kind) || topology.seeds === 1,
      ),
    )
    // A worker that stays takes over its seed's port.
    const hasSeed = this.#slots.some((slot) => isSeed(topology, slot) && !down.has(slot))
    return hasSeed ? [] : [{ ...episode, reason: NO_SEED }]
  }
}
