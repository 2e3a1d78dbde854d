// Decides when the injected faults violate an assumption of docs/guarantees.md. It reads only the schedule,
// never the result of a call.
import type { Feature } from '../features.js'
import { type Injected, overlap, type Run, type Schedule, type Span } from '../history.js'
import { isAmong, LIMITS, RESTARTS, slotsOf } from '../plan.js'

/** Faults after which a running member may be unreachable. */
const ISOLATING = ['partition', 'pause', 'link', 'loss', 'cpu', 'starved']
/** Within this time, members have noticed that a process has started, exited or resumed. */
const CONTACT_MS = 3_000
/** After a pause, the repair of a full member can wait this long. */
const FULL_REPAIR_MS = 60_000
/** Of a sample of about a second. */
const SLOW_MS = 400
const NEED_QUORUM = ['update', 'create', 'lock', 'lead', 'claim']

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

export class Assumptions {
  readonly #schedule: Schedule
  readonly #slots: number[]
  /** When the machine hardly ran a process, and the time that members need to notice that it runs again. */
  readonly starved: Excuse[]
  /** When the machine delayed a process for so long that a short timeout may expire. */
  readonly slow: Excuse[]
  /** When two groups of voters may exist. */
  readonly secondGroups: Excuse[]
  /** When all members that were certain to have a value may have exited. */
  readonly lostValues: Excuse[]
  /** When members may not see each other, may lack room, or may be ready in a cluster of their own. */
  readonly unsettled: Excuse[]

  constructor(schedule: Schedule) {
    this.#schedule = schedule
    this.#slots = slotsOf(schedule.topology)
    const reason = 'the machine was busy'
    this.starved = schedule.faults
      .filter(({ kind }) => kind === 'starved')
      .map(({ start, end }) => ({ start, end: end + 3 * (end - start), reason }))
    this.slow = [
      ...this.starved,
      ...schedule.delays
        .filter(({ ms }) => ms >= SLOW_MS)
        .map(({ start, end }) => ({ start, end: end + CONTACT_MS, reason })),
    ]
    this.secondGroups = schedule.episodes.flatMap((episode) => this.#secondGroup(episode))
    this.lostValues = schedule.episodes.flatMap((episode) => this.#lostValues(episode))
    this.unsettled = [
      ...schedule.episodes.flatMap((episode) => this.#unsettled(episode)),
      ...this.starved,
      { start: Number.NEGATIVE_INFINITY, end: schedule.calm.start, reason: 'the cluster was forming' },
    ]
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

  /** Whether the documentation allows that locks or updates need manual recovery after this episode. */
  mayNeedOperator(episode: Span): boolean {
    const restarts = this.during(episode, RESTARTS)
    if (restarts.length === 0) return false
    // The only copies of a value can be on members that exit, while a full member knows that the value
    // exists.
    if (this.during(episode, LIMITS).length > 0) return true
    // Otherwise most voters must exit without a witness.
    const hosts = new Set(this.#schedule.topology.hosts).size
    if (restarts.some(({ kind }) => kind === 'host') && (hosts < 3 || restarts.length > 1)) return true
    const unseen = this.during(episode, ISOLATING).flatMap(({ start, end }) =>
      this.stoppedIn({ start: start - CONTACT_MS, end }),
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
      return allowed
    })
  }

  #stops(fault: Injected, episode: Injected[], service: Service, slot: number): boolean {
    const isTarget = fault.slots.includes(slot)
    const isAlone = !episode.some(
      (other) => other !== fault && !isAmong(['disk', 'quota', 'flood'], other.kind),
    )
    switch (fault.kind) {
      case 'quota':
      case 'flood':
        return false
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
        return !isAlone || service === 'claim' || new Set(this.#schedule.topology.hosts).size < 3
      default:
        return true
    }
  }

  /** "With automatic bootstrap, running members reach restarted seeds within about a second." */
  #secondGroup(episode: Span): Excuse[] {
    const { runs, topology } = this.#schedule
    return this.during(episode, ISOLATING).flatMap(({ start, end }) => {
      const seeds = runs.filter(
        (run) => run.slot < topology.seeds && run.start > start - CONTACT_MS && run.start < end,
      )
      if (2 * slotsIn(seeds).size <= topology.seeds) return []
      return [{ start, end: episode.end, reason: 'most seeds restarted while a member was unreachable' }]
    })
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

  #unsettled(episode: Span): Excuse[] {
    const [fault] = this.during(episode, [...ISOLATING, ...LIMITS, 'host']).filter(
      ({ kind }) => kind !== 'starved',
    )
    if (fault !== undefined) return [{ ...episode, reason: 'members were unreachable or full' }]
    const { seeds } = this.#schedule.topology
    const down = slotsIn(
      this.during(episode, RESTARTS).filter(({ kind }) => kind !== 'rolling' || seeds === 1),
    )
    const hasSeed = this.#slots.slice(0, seeds).some((slot) => !down.has(slot))
    return hasSeed ? [] : [{ ...episode, reason: 'no seed was running' }]
  }
}
