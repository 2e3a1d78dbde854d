// Decides when docs/guarantees.md allows that data or the group of voters is lost. Only that cancels a check.
// It reads the schedule, never the result of a checked call.
import { getOrMake } from '../../../../ts/common/maps.js'
import { recoveryMs, replicatedMs } from '../features.js'
import { type Call, callsOf, NEVER, overlap, type Run, type Span } from '../history.js'
import { isAmong, LIMITS, RESTARTS } from '../plan.js'
import { isSeed, roundTripMs, slotsOf, wholePods } from '../topology.js'
import { type Core, ISOLATING, isOneDomain, POWER_OFFS } from './core.js'
import { CONTACT_TRIPS, type Timeline, touches } from './timeline.js'

const HIDING = [...ISOLATING, 'starved']
/** On a LAN, members have declared a killed process dead within this time. */
const EXIT_MS = 1_000
/** A cluster with up to so many members has only voters. */
const ALL_VOTE_MAX = 3

export interface Loss extends Span {
  /** Whether the guarantee still holds for writes that were flushed. */
  keepsFlushed?: boolean
}

const slotsIn = (items: ({ slots: number[] } | Run)[]): Set<number> =>
  new Set(items.flatMap((item) => ('slots' in item ? item.slots : [item.slot])))

export class Losses {
  /** When two groups of voters may exist. */
  readonly secondGroups: Span[]
  /** When all members that were certain to have a value may have exited. */
  readonly lostValues: Loss[]
  readonly #timeline: Timeline
  readonly #replicas: Core
  readonly #slots: number[]
  readonly #flushedAt: Map<string, number>
  readonly #dueAt = new Map<string, number>()

  constructor(timeline: Timeline, replicas: Core) {
    const { history } = timeline
    this.#timeline = timeline
    this.#replicas = replicas
    this.#slots = slotsOf(history.topology)
    const flushes = callsOf(history, 'flush').filter(({ result }) => result === 'ok')
    this.#flushedAt = new Map(flushes.map(({ run, start }) => [run, start]))
    this.secondGroups = history.episodes.flatMap((episode) => this.#secondGroup(episode))
    this.lostValues = history.episodes.flatMap((episode) => this.#lostValues(episode))
  }

  /** Whether all copies of a replicated write may be gone by this time. */
  mayLose({ run, start, end }: Call, until: number): boolean {
    const isFlushed = end < (this.#flushedAt.get(run) ?? 0)
    return this.lostValues.some(
      (loss) => overlap(loss, { start, end: until }) && !(loss.keepsFlushed && isFlushed),
    )
  }

  /** When a write has replicated, or never if its process may have exited before. `leave` hands over all writes. */
  replicatedAt(write: Call): number {
    const writer = this.#timeline.runOf(write)
    const { stoppedAt, fate } = writer
    if (write.op === 'spread' && this.#replicas.has(write, writer)) return write.end
    const at = this.#replicas.deadline(write.end, replicatedMs(this.#timeline.history.topology), [writer])
    const handsOver =
      fate === 'left' && this.#replicas.has({ start: stoppedAt - 1, end: stoppedAt - 1 }, writer)
    return handsOver || fate === 'finished' ? Math.min(at, stoppedAt) : at
  }

  /** Whether a member must show a write at this read, although the write may not have waited for that member. */
  isDue(write: Call, read: Call): boolean {
    const { history } = this.#timeline
    const reader = this.#timeline.runOf(read)
    const dueAt = getOrMake(this.#dueAt, `${write.id} ${reader.id}`, () => {
      const at = this.replicatedAt(write)
      if (at === NEVER) return NEVER
      // A member that starts in a healthy cluster has the state when it is ready.
      const copying = { start: write.start, end: reader.readyAt ?? reader.end }
      if (at < reader.start && !touches(this.#replicas.splits, { ...copying, start: reader.start })) {
        const lagging = this.#timeline.withEpisodes({ start: at, end: at })
        if (!touches(this.#replicas.splits, write) || lagging.end < reader.start) return copying.end
      }
      const joinedAt = this.#timeline.withEpisodes({ start: reader.start, end: reader.start }).end
      return this.#replicas.deadline(Math.max(at, joinedAt), recoveryMs(history.topology), [reader])
    })
    // At the quiet end, the state has converged.
    const hasArrived = read.start >= dueAt || (read.quiet === true && this.replicatedAt(write) < NEVER)
    return hasArrived && !this.mayLose(write, read.end)
  }

  /** Whether the documentation allows that locks or updates need manual recovery after this episode. */
  mayNeedOperator(episode: Span): boolean {
    const restarts = this.#timeline.during(episode, RESTARTS)
    if (restarts.length === 0) return false
    // The only copies of a value can be on members that exit, while a full member knows that the value
    // exists.
    if (this.#timeline.during(episode, LIMITS).length > 0) return true
    // After a restart of the voters, updates wait for the directories of members that were unreachable.
    const isAfterLoss = this.#timeline.during({ start: -NEVER, end: episode.start }, ['lost']).length > 0
    const together = slotsIn(restarts.filter(({ kind }) => kind !== 'rolling')).size
    if (
      isAfterLoss &&
      this.#timeline.history.topology.storage &&
      together >= Math.min(ALL_VOTE_MAX, this.#slots.length)
    )
      return true
    // Otherwise most voters must exit without a witness.
    if (
      this.#timeline
        .during(episode, POWER_OFFS)
        .some((fault) => !isOneDomain(this.#timeline.history.topology, fault.slots) || restarts.length > 1)
    )
      return true
    const unseen = this.#timeline
      .during(episode, HIDING)
      .flatMap(({ start, end }) => this.#timeline.stoppedIn({ start: start - this.#timeline.contactMs, end }))
    // There are at least three voters, unless there are only two members.
    return slotsIn(unseen).size >= Math.min(2, this.#slots.length - 1)
  }

  /** Whether all workers of most seeds are among these slots. */
  #hasMostSeeds(slots: Set<number>): boolean {
    const { topology } = this.#timeline.history
    const seeds = this.#slots.filter(
      (slot) => slot < topology.seeds && wholePods(topology, [slot]).every((worker) => slots.has(worker)),
    )
    return 2 * seeds.length > topology.seeds
  }

  /** Whether the faults isolate only single members, and spare the seeds and a member that keeps running. */
  #survivorReachesSeeds(episode: Span): boolean {
    const { runs, topology } = this.#timeline.history
    const faults = this.#timeline.during(episode, HIDING)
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
  #secondGroup(episode: Span): Span[] {
    const { runs, topology } = this.#timeline.history
    const startedIn = (start: number, end: number) =>
      runs.filter((run) => run.start > start && run.start < end)
    const spans = (this.#survivorReachesSeeds(episode) ? [] : this.#timeline.during(episode, HIDING))
      .filter(({ start, end }) =>
        this.#hasMostSeeds(slotsIn(startedIn(start - this.#timeline.contactMs, end))),
      )
      .map(({ start }) => ({ start, end: episode.end }))
    for (const fault of this.#timeline.during(episode, RESTARTS)) {
      if (fault.kind === 'rolling' && topology.seeds > 1) continue
      if (!this.#hasMostSeeds(new Set(fault.slots))) continue
      const killed = this.#timeline
        .stoppedIn(fault)
        .filter(({ fate, slot }) => fate === 'killed' && isSeed(topology, slot))
      const isUnnoticed =
        isAmong(POWER_OFFS, fault.kind) ||
        killed.some(({ end }) =>
          startedIn(end, end + EXIT_MS + CONTACT_TRIPS * roundTripMs(topology)).some(({ slot }) =>
            isSeed(topology, slot),
          ),
        )
      // Seeds that move before they are declared dead can form a second group.
      if (topology.newAddresses && topology.seedsBy !== 'address' && isUnnoticed)
        spans.push({ start: fault.start, end: episode.end })
    }
    return spans
  }

  /** "One member keeps running, or `storage` is set", and "the quorum includes a member with the value". */
  #lostValues(episode: Span): Loss[] {
    const all = this.#slots
    const restarts = this.#timeline.during(episode, RESTARTS)
    const impairments = this.#timeline.during(episode, [...HIDING, ...LIMITS])
    if (slotsIn(restarts.filter(({ kind }) => kind !== 'rolling')).size === all.length) {
      const [only] = restarts
      if (only === undefined || restarts.length > 1 || impairments.some(({ kind }) => kind !== 'starved'))
        return [episode]
      const start = Math.max(...this.#timeline.stoppedIn(only).map(({ stoppedAt }) => stoppedAt))
      return [{ start, end: start, keepsFlushed: this.#timeline.history.topology.storage }]
    }
    const start = Math.min(...impairments.map((fault) => fault.start))
    const stopped = slotsIn(
      restarts.flatMap((fault) =>
        this.#timeline.stoppedIn({ start: Math.max(start, fault.start), end: fault.end }),
      ),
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
    return mayBeLost ? [{ start, end: episode.end }] : []
  }
}
