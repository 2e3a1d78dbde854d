// The healthy core: the processes that the faults spare, and whether these have a quorum. Within the core,
// only measured CPU starvation excuses a check. Outside it, a check is postponed until the recovery.
//
// `voters` has the voters' IDs as `items` and the coordinator as `from`, after each change.
import { leaseMs } from '../features.ts'
import {
  type Call,
  callsOf,
  type Injected,
  instant,
  NEVER,
  overlap,
  type Run,
  type Span,
} from '../history.ts'
import { HARMLESS, isAmong, LIMITS, RESTARTS } from '../plan.ts'
import { hostCount, isSeed, roundTripMs, slotsOf, type Topology, wholePods, zoneOf } from '../topology.ts'
import { type Timeline, touches } from './timeline.ts'
import type { Status } from './verdict.ts'

/** Faults in which processes vanish without evidence of their exit. */
export const POWER_OFFS = ['host', 'lost']
/** Faults after which a running member may be unreachable. */
export const ISOLATING = ['partition', 'pause', 'link', 'loss', 'cpu', 'unresolved']
/** Faults that keep their targets from answering. */
export const SILENCING = [...ISOLATING, ...POWER_OFFS, 'block']

/** A time outside the core, or without a quorum. It lasts until the recovery, but its fault is over at `overAt`. */
export interface Gap extends Span {
  overAt: number
}

export interface Absence extends Gap {
  run: Run
  cause: Injected['kind'] | 'start' | 'exit'
  /** The slots at the ends of a broken link. */
  link?: number[] | undefined
  /** Whether the process still counts towards a quorum. */
  votes: boolean
}

/** "Locks and updates continue after the loss of any one host, or any one zone", if there are three. */
function isOneDomain(topology: Topology, slots: number[]): boolean {
  const isOne = (of: (slot: number) => unknown) => new Set(slots.map(of)).size === 1
  return (
    (hostCount(topology) >= 3 && isOne((slot) => topology.hosts[slot])) ||
    (topology.zones >= 3 && isOne((slot) => zoneOf(topology, slot)))
  )
}

/** More than half of the voters, or half with the coordinator. */
const isQuorum = (some: string[], voters: string[], coordinator = ''): boolean =>
  2 * some.length + Number(some.includes(coordinator)) > voters.length

export class Core {
  /** When the core had no quorum of the voters, and when it had no majority of the members. */
  readonly withoutQuorum: Gap[]
  readonly withoutMajority: Gap[]
  /** The forming of the cluster, and the episodes in which a fault hit a running member or all seeds. */
  readonly splits: Span[]
  readonly #timeline: Timeline
  readonly #voters: Call[]
  readonly #absences: Absence[]

  /** `harms` are the kinds of fault that take their targets out of this core, as exits and starts do. */
  constructor(timeline: Timeline, harms: readonly string[]) {
    const { runs, episodes, calm, topology } = timeline.history
    this.#timeline = timeline
    this.#voters = callsOf(timeline.history, 'voters')
    const hits = timeline.during({ start: -NEVER, end: NEVER }, harms).flatMap((fault) => this.#hitsOf(fault))
    this.#absences = [...hits, ...runs.flatMap((run) => this.#lifeOf(run))]
    const size = topology.hosts.length
    const down = this.#absences.filter(({ votes }) => !votes)
    const gaps = (isEnough: (at: number, active: Absence[]) => boolean) =>
      down.flatMap(({ start }): Gap[] => {
        const active = down.filter((each) => each.start <= start && start <= Math.max(each.end, each.overAt))
        const overAt = Math.max(...active.map(({ overAt }) => overAt))
        const metAt = Math.max(overAt, ...active.map(({ end }) => end))
        const end = Math.min(metAt + timeline.contactMs, timeline.withEpisodes(instant(start)).end)
        return isEnough(start, active) ? [] : [{ start, end, overAt }]
      })
    this.withoutQuorum = gaps((at, active) => this.#hasQuorum(at, active))
    this.withoutMajority = gaps((_, active) => 2 * new Set(active.map(({ run }) => run.slot)).size < size)
    const keepsSeed = (episode: Span) =>
      (topology.seeds > 1 && timeline.during(episode, RESTARTS).every(({ kind }) => kind === 'rolling')) ||
      this.sparedIn(episode).some(({ slot }) => isSeed(topology, slot))
    const splitting = harms.filter((kind) => kind !== 'block')
    const isSplit = (episode: Span) => timeline.during(episode, splitting).length > 0 || !keepsSeed(episode)
    this.splits = [{ start: -NEVER, end: calm.start }, ...episodes.filter(isSplit)]
  }

  /** The core of a whole episode: the processes that ran throughout, and that none of its faults hit. */
  sparedIn(episode: Span): Run[] {
    const isHit = (run: Run) =>
      this.absencesOf(run).some((gap) => overlap({ ...gap, end: gap.overAt }, episode))
    return this.#timeline.history.runs.filter(
      (run) => run.start < episode.start && run.stoppedAt > episode.end && !isHit(run),
    )
  }

  /** When one of these processes was outside the core. A broken link separates only its two ends. */
  absencesOf(...runs: Run[]): Absence[] {
    return this.#absences.filter(
      ({ run, link }) => runs.includes(run) && runs.every(({ slot }) => link?.includes(slot) ?? true),
    )
  }

  /** When this process was first ready and had met the others. */
  joinedAt(run: Run): number {
    return (this.absencesOf(run).find(({ cause }) => cause === 'start') as Absence).end
  }

  /** Whether these processes were in the core throughout this span. */
  has(span: Span, ...runs: Run[]): boolean {
    const areRunning = runs.every(({ start, stoppedAt }) => start <= span.start && span.end <= stoppedAt)
    return areRunning && !touches(this.absencesOf(...runs), span)
  }

  /** Whether no process was outside the core in this span, and all exits had been noticed. */
  isWhole(span: Span): boolean {
    return !touches(this.#absences, span)
  }

  /** The status of a check that concerns these processes, and that the times in `starved` excuse. */
  statusOf(span: Span, runs: Run[], starved = this.#timeline.slow): Status {
    return !this.has(span, ...runs) ? 'postponed' : touches(starved, span) ? 'starved' : 'checked'
  }

  /** The status of a check that concerns all processes in this span, and that needs CPU time in `busy`. */
  wholeStatus(span: Span, busy = span): Status {
    return this.isWhole(span) ? this.statusOf(busy, []) : 'postponed'
  }

  /** The status of a check that a call has waited for this member, as it must for each that it lists as live. */
  waitedFor(call: Call, member: Run): Status {
    if (call.run === member.id || call.sees?.includes(member.memberId as string)) return 'checked'
    return this.statusOf(call, [this.#timeline.runOf(call), member], this.#timeline.frozen)
  }

  /** A postponed deadline: when these processes have run for `ms` in the core, from `at` on and without a break. */
  deadline(at: number, ms: number, runs: Run[], starved = this.#timeline.frozen): number {
    const end = this.#timeline.after(at, ms, [...this.absencesOf(...runs), ...starved])
    return runs.every(({ stoppedAt }) => end < stoppedAt) ? end : NEVER
  }

  /** When a process and the other running ones listed each other again after `at`, or else its episode's end. */
  #metAt(run: Run, at: number): number {
    const timeline = this.#timeline
    // A suspicion can still become a death just after the fault.
    const aftermath = { start: at, end: at + timeline.contactMs }
    const ends = timeline.history.runs
      .filter((other) => other !== run && other.start <= at)
      .flatMap((other) =>
        [...timeline.unlisted(run, other), ...timeline.unlisted(other, run)]
          .filter((span) => overlap(span, aftermath))
          .map(({ end }) => Math.min(end, other.stoppedAt)),
      )
    return Math.min(timeline.withEpisodes(instant(at)).end, Math.max(at, ...ends))
  }

  /** The voters that a process of the core saw last before this time. */
  #votersAt(at: number, down: Absence[] = []): Call | undefined {
    return this.#voters.findLast(({ start, run }) => start < at && !down.some((each) => each.run.id === run))
  }

  /** Of the two sides of a partition or a broken link, the one with fewer votes. */
  #weakerSide({ kind, slots, start }: Injected): number[] {
    const { topology, runs } = this.#timeline.history
    const { items = [], from } = this.#votersAt(start) ?? {}
    const one = kind === 'link' ? wholePods(topology, slots.slice(0, 1)) : slots
    const other = (kind === 'link' ? slots : slotsOf(topology)).filter((slot) => !one.includes(slot))
    const voting = (side: number[]) =>
      items.filter((id) => runs.some(({ memberId, slot }) => memberId === id && side.includes(slot)))
    return isQuorum(voting(one), voting([...one, ...other]), from) ? other : one
  }

  #hitsOf(fault: Injected): Absence[] {
    const timeline = this.#timeline
    const { kind, slots, end: overAt } = fault
    const mute =
      kind === 'block' ? [] : isAmong(['partition', 'link'], kind) ? this.#weakerSide(fault) : slots
    // A limit is lowered before it is reached, and a flood delays the replication to every member.
    const lasting = isAmong([...LIMITS, 'flood'], kind) ? timeline.withEpisodes(fault) : undefined
    const targets =
      kind === 'partition' ? mute : kind === 'flood' ? slotsOf(timeline.history.topology) : slots
    const [start, link] = [lasting?.start ?? fault.start, kind === 'link' ? slots : undefined]
    return timeline.history.runs
      .filter((run) => targets.includes(run.slot) && overlap(run, { start, end: lasting?.end ?? overAt }))
      .map((run) => {
        // Broken streams reconnect with a backoff.
        const end = lasting?.end ?? this.#metAt(run, overAt) + timeline.contactMs
        return { run, cause: kind, start, end, overAt, link, votes: !mute.includes(run.slot) }
      })
  }

  /** When the faults that may keep a starting process from joining are over. */
  #mayJoinAt({ slot, start, readyAt, stoppedAt }: Run): number {
    const { topology } = this.#timeline.history
    const joining = { start, end: readyAt ?? stoppedAt }
    const hinders = ({ kind, slots }: Injected) =>
      isAmong(['pause', 'partition', 'loss', 'unresolved'], kind) ||
      (kind === 'link' && topology.seeds === 1 && slots.includes(slot) && slots.includes(0)) ||
      (kind === 'flood' && this.#timeline.isSaturated(joining))
    const ends = this.#timeline.during(joining).map((fault) => {
      if (isAmong(RESTARTS, fault.kind) && fault.kind !== 'rolling') return fault.end
      return hinders(fault) ? Math.min(fault.end, joining.end) : start
    })
    return Math.max(start, ...ends)
  }

  /** A process joins the core once it is ready and has met the others, and leaves it when it is stopped. */
  #lifeOf(run: Run): Absence[] {
    const timeline = this.#timeline
    const { runs } = timeline.history
    const [metAt, mayJoinAt] = [this.#metAt(run, run.readyAt ?? run.stoppedAt), this.#mayJoinAt(run)]
    const joining: Absence = {
      run,
      cause: 'start',
      start: run.start,
      end: metAt,
      overAt: mayJoinAt,
      votes: true,
    }
    if (run.fate === 'finished') return [joining]
    const next = runs.find(({ slot, start }) => slot === run.slot && start > run.start)
    const noticed = runs
      .filter((other) => other !== run && overlap(other, run))
      .map((other) => Math.min(other.stoppedAt, timeline.exitNoticedAt(other, run)))
    const end = Math.max(run.end, ...noticed) + timeline.contactMs
    const overAt = next ? this.#mayJoinAt(next) : end
    return [joining, { run, cause: 'exit', start: run.stoppedAt, end, overAt, votes: false }]
  }

  /** A voter that has left, or that is the only one leaving, has handed over its vote. */
  #hasQuorum(at: number, down: Absence[]): boolean {
    const { topology, runs } = this.#timeline.history
    const [fault, ...others] = this.#timeline
      .during(this.#timeline.withEpisodes(instant(at)))
      .filter(({ kind }) => !isAmong([...HARMLESS, 'disk', 'quota', 'flood', 'starved'], kind))
    if (fault && others.length === 0 && isAmong(POWER_OFFS, fault.kind) && isOneDomain(topology, fault.slots))
      return true
    const { items = [], from } = this.#votersAt(at, down) ?? {}
    // Holders may lose their locks if packets are lost, or a far coordinator resumes while it is being replaced.
    const isErratic = ({ cause, start, overAt }: Absence) =>
      cause === 'loss' ||
      (cause === 'pause' && roundTripMs(topology) > 0 && overAt - start < leaseMs(topology))
    if (down.some((each) => each.run.memberId === from && isErratic(each))) return false
    const isHit = (run: Run) => down.some((each) => each.run === run && each.cause !== 'exit')
    const leaving = runs.filter((run) => run.fate === 'left' && run.stoppedAt <= at && !isHit(run))
    const left = leaving.filter(({ end }) => end < at)
    const gone = leaving.length > left.length + 1 ? left : leaving
    const voters = items.filter((id) => !gone.some(({ memberId }) => memberId === id))
    const up = voters.filter((id) =>
      runs.some((run) => run.memberId === id && run.stoppedAt > at && !isHit(run)),
    )
    return isQuorum(up, voters, from)
  }
}
