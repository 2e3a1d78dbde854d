// Decides when docs/reference/guarantees.md allows that data or the group of voters is lost. Only that cancels a check.
import { recoveryMs, replicatedMs } from '../features.ts'
import { type Call, instant, NEVER, overlap, type Run, type Span, successesOf } from '../history.ts'
import { isAmong, LIMITS, RESTARTS } from '../plan.ts'
import { isSeed, podsOf, roundTripMs, wholePods } from '../topology.ts'
import { type Core, ISOLATING, POWER_OFFS } from './core.ts'
import { CONTACT_TRIPS, type Timeline, touches } from './timeline.ts'
import type { Status } from './verdict.ts'

/** Faults that can hide an exit or a start from other members. */
const HIDING = [...ISOLATING, 'starved']
/** On a LAN, members have declared a killed process dead within this time. */
const EXIT_MS = 1_000

export interface Loss extends Span {
  /** Whether the guarantee still holds for writes that were flushed. */
  keepsFlushed?: boolean
}

/** "A seed's directory names the voters, or every running voter is a seed." */
function secondGroupsIn(episode: Span, timeline: Timeline, core: Core): Span[] {
  const { runs, topology } = timeline.history
  const seeds = runs.filter((run) => isSeed(topology, run.slot) && overlap(episode, instant(run.start)))
  const hasDirectories = topology.storage && !timeline.hasFault({ ...episode, start: -NEVER }, ['lost'])
  const canBootstrap = (some: Run[]) => {
    // Workers that share a port count as one seed.
    const isWhole = (pod: number) =>
      wholePods(topology, [pod]).every((slot) => some.some((run) => run.slot === slot))
    const count = podsOf(topology).filter(isWhole).length
    // The previous release needs only most seeds, even with `storage`.
    if (some.some(({ isOlder }) => isOlder)) return 2 * count > topology.seeds
    return count === topology.seeds && !hasDirectories
  }
  const spared = core.sparedIn(episode)
  const hidden = seeds.filter(({ slot, start }) =>
    timeline
      .during({ start, end: start + timeline.contactMs }, HIDING)
      .some(
        ({ kind, slots }) =>
          kind === 'starved' || spared.every((run) => slots.includes(run.slot) !== slots.includes(slot)),
      ),
  )
  // Seeds at new addresses can form a second group until the loss of the old ones is detected.
  const isMoving = topology.newAddresses && topology.seedsBy !== 'address'
  const noticeMs = EXIT_MS + CONTACT_TRIPS * roundTripMs(topology)
  const moved = timeline.during(episode, RESTARTS).flatMap((fault) => {
    if (!isMoving || (fault.kind === 'rolling' && topology.seeds > 1)) return []
    const started = seeds.filter(({ slot }) => fault.slots.includes(slot))
    const killed = timeline
      .stoppedIn(fault)
      .filter(({ fate, slot }) => fate === 'killed' && isSeed(topology, slot))
    const isUnnoticed = killed.some(({ end }) =>
      started.some(({ start }) => start > end && start < end + noticeMs),
    )
    return isUnnoticed || isAmong(POWER_OFFS, fault.kind) ? [started] : []
  })
  // Two groups merge within the recovery time, once all their members run and reach each other.
  const ends = timeline.during(episode, [...HIDING, ...RESTARTS]).map(({ end }) => end)
  const mergedAt = timeline.after(Math.max(episode.start, ...ends), recoveryMs(topology), timeline.frozen)
  return [hidden, ...moved]
    .filter(canBootstrap)
    .map(([first]) => ({ start: (first as Run).start, end: Math.min(mergedAt, episode.end) }))
}

/** "One member keeps running, or `storage` is set." A member of the core has every replicated value that fits. */
function lostValuesIn(episode: Span, timeline: Timeline, core: Core): Loss[] {
  const { runs, topology } = timeline.history
  const impairments = timeline.during(episode, [...ISOLATING, ...LIMITS])
  const full = timeline.during(episode, LIMITS).flatMap(({ slots }) => slots)
  const isKept = (at: number) =>
    runs.some((run) => run.stoppedAt > at && !full.includes(run.slot) && core.has(instant(at), run))
  const stopped = timeline.stoppedIn(episode)
  const exits = stopped.filter(({ stoppedAt }) => !isKept(stoppedAt))
  // If all members are impaired alike, the quorum that has a value includes one that keeps running.
  const areAlike = impairments.every(({ slots }) => slots.length === topology.hosts.length)
  if (areAlike && 2 * stopped.length < topology.hosts.length) return []
  const isPlain = impairments.length === 0 && timeline.during(episode, RESTARTS).length <= 1
  return exits.map(({ stoppedAt, end }) =>
    isPlain ? { ...instant(stoppedAt), keepsFlushed: topology.storage } : { start: stoppedAt, end },
  )
}

export class Losses {
  /** When two groups of voters may exist. */
  readonly secondGroups: Span[]
  /** When all members that were certain to have a value may have exited. */
  readonly lostValues: Loss[]
  readonly #timeline: Timeline
  readonly #core: Core
  readonly #replicas: Core
  readonly #flushedAt: Map<string, number>
  readonly #dueAt = new Map<string, number>()

  constructor(timeline: Timeline, core: Core, replicas: Core) {
    const { history } = timeline
    this.#timeline = timeline
    this.#core = core
    this.#replicas = replicas
    const flushes = successesOf(history, 'flush')
    this.#flushedAt = new Map(flushes.map(({ run, start }) => [run, start]))
    this.secondGroups = history.episodes.flatMap((episode) => secondGroupsIn(episode, timeline, core))
    this.lostValues = history.episodes.flatMap((episode) => lostValuesIn(episode, timeline, core))
  }

  /** Whether all copies of a replicated write may be gone by this time. */
  mayLose({ run, start, end }: Call, until: number): boolean {
    const isFlushed = end < (this.#flushedAt.get(run) ?? 0)
    const losses = this.lostValues.filter(({ keepsFlushed }) => !(keepsFlushed && isFlushed))
    return touches(losses, { start, end: until })
  }

  /** Whether a write must have lasted until this time, by default the end of the run. */
  survives(write: Call, until = NEVER): boolean {
    const { fate, stoppedAt } = this.#timeline.runOf(write)
    if (fate === 'finished' || stoppedAt > until) return true
    return this.#replicatedAt(write) < NEVER && !this.mayLose(write, until)
  }

  /** When a write has replicated, or never if its process may have exited before. `leave` hands over all writes. */
  #replicatedAt(write: Call): number {
    const writer = this.#timeline.runOf(write)
    const { stoppedAt, fate } = writer
    if (write.op === 'spread' && this.#replicas.has(write, writer)) return write.end
    const at = this.#replicas.deadline(write.end, replicatedMs(this.#timeline.history.topology), [writer])
    const handsOver = fate === 'left' && this.#replicas.has(instant(stoppedAt - 1), writer)
    return handsOver ? Math.min(at, stoppedAt) : at
  }

  /** Whether a member must show a write at this read. A postponed or starved check is due after the recovery. */
  isDue(write: Call, read: Call, status: Status): boolean {
    if (status === 'checked' || status === 'cancelled') return status === 'checked'
    // At the quiet end, the state has converged.
    if (read.quiet && this.survives(write)) return true
    const reader = this.#timeline.runOf(read)
    const dueAt = this.#dueAt.getOrInsertComputed(`${write.id} ${reader.id}`, () => {
      const at = this.#replicatedAt(write)
      if (at === NEVER) return NEVER
      // A member that starts in a healthy cluster has the state when it is ready.
      const { start, readyAt = NEVER } = reader
      const isHealthy = !touches(this.#replicas.splits, { start, end: readyAt })
      const hadArrived = this.#replicas.splits.every((split) => !overlap(split, write) || split.end < start)
      if (at < start && isHealthy && hadArrived) return start
      const joinedAt = this.#timeline.withEpisodes(instant(start)).end
      return this.#replicas.deadline(Math.max(at, joinedAt), recoveryMs(this.#timeline.history.topology), [
        reader,
      ])
    })
    return read.start >= dueAt && !this.mayLose(write, read.end)
  }

  /** Whether the documentation allows that locks or updates need manual recovery after this episode. */
  mayNeedOperator(episode: Span): boolean {
    const timeline = this.#timeline
    const exits = timeline
      .stoppedIn(episode)
      .map(({ stoppedAt, end }) => ({ start: stoppedAt, end: end + EXIT_MS }))
    // The only copies of a value can be on members that exit, while a full member knows that the value exists.
    if (timeline.hasFault(episode, RESTARTS) && timeline.hasFault(episode, LIMITS)) return true
    // Voters must exit without a witness, or wait for the storage directory of a host that was lost.
    const isUnseen = exits.some((exit) => timeline.during(exit, [...POWER_OFFS, ...HIDING]).length > 0)
    const lacksDisk =
      timeline.history.topology.storage && timeline.hasFault({ ...episode, start: -NEVER }, ['lost'])
    return touches(this.#core.withoutQuorum, episode) && (isUnseen || (lacksDisk && exits.length > 0))
  }
}
