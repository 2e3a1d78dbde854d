import {
  type AvoidingFeature,
  type BlockReport,
  type OwnBlock,
  type Responsiveness,
  WAITING_FEATURES,
  type WaitingFeature,
} from '../common/responsiveness.ts'
import type { RoundTrips } from '../common/round-trips.ts'
import type { BlockedLoops } from '../native.ts'
import { Probes } from './probes.ts'

/** How long a member that has resumed waits on a LAN until its peers acknowledge that. */
const RESUME_TIMEOUT_MS = 500
/** A member stays overdue at least this long, because a slow member may answer a probe but not a request. */
const OVERDUE_MIN_MS = 1_000

/** What {@link PeerView} needs of its member. Tests implement it in virtual time. */
export interface PeerViewHost {
  roundTrips: RoundTrips
  /** Monotonic time in milliseconds. */
  now(): number
  /** Calls `act` after `ms` milliseconds, without keeping the process alive. */
  later(ms: number, act: () => void): void
  /** Resolves when the event loop has read the input that has arrived. */
  readInput(): Promise<void>
  /** Withdraws this member's report, if any. Returns a number that changes with the result of `read`. */
  check(): number
  /** Returns the reports; undefined if the member is not running. */
  read(): BlockedLoops | undefined
  addFeatures(bits: number): void
  /** Resolves with false if a member answers on no route in time, and with true if it answers or is gone. */
  probe(name: string): Promise<boolean>
  /** Like `probe`, but only over the direct link. */
  probeDirectly(name: string): Promise<boolean>
}

interface ReceivedReport extends BlockReport {
  /** The latest time at which the block can have begun. */
  readonly since: number
}

const bitOf = (feature: WaitingFeature): number => 1 << WAITING_FEATURES.indexOf(feature)

/**
 * Knows which members do not respond. Members with a blocked event loop report that themselves. Probes find
 * the rest: paused processes and failed links.
 */
export class PeerView implements Responsiveness {
  readonly probes: Probes
  readonly #host: PeerViewHost
  readonly #changeListeners = new Set<() => void>()
  readonly #resumeListeners = new Set<(block: OwnBlock) => void>()
  /** By feature and member: whether the feature has skipped the member since the last probe began. */
  readonly #overdue = new Map<string, { isInUse: boolean }>()
  #reports: ReadonlyMap<string, ReceivedReport> = new Map()
  #version = 0
  /** The version that the listeners of `onChange` have seen. */
  #announcedVersion = 0
  #episode = 0
  #resumedAt = Number.NEGATIVE_INFINITY
  /** Pending from a resume until the peers have acknowledged it. */
  #acknowledged: PromiseWithResolvers<boolean> | undefined
  #resumeKnown: Promise<boolean> | undefined

  constructor(host: PeerViewHost) {
    this.#host = host
    this.probes = new Probes(host.probe, host.later, host.roundTrips)
  }

  /** Answers a ping of the native thread, which also pings after each change of the reports. */
  handlePing(): void {
    this.#refresh()
    if (this.#announcedVersion === this.#version) return
    this.#announcedVersion = this.#version
    for (const listener of [...this.#changeListeners]) listener()
  }

  use(feature: WaitingFeature): void {
    this.#host.addFeatures(bitOf(feature))
  }

  report(name: string): BlockReport | undefined {
    return this.reports().get(name)
  }

  reports(): ReadonlyMap<string, BlockReport> {
    this.#refresh()
    return this.#reports
  }

  onChange(listener: () => void): () => void {
    this.#changeListeners.add(listener)
    return () => this.#changeListeners.delete(listener)
  }

  ownEpisode(): number {
    this.#refresh()
    return this.#episode
  }

  /** Milliseconds since this member's last reported block; infinite if there was none. */
  get runningMs(): number {
    this.#refresh()
    return this.#host.now() - this.#resumedAt
  }

  onResume(listener: (block: OwnBlock) => void): () => void {
    this.#resumeListeners.add(listener)
    return () => this.#resumeListeners.delete(listener)
  }

  untilResumeKnown(): Promise<boolean> | undefined {
    this.#refresh()
    return this.#resumeKnown
  }

  probe(name: string): void {
    this.probes.start(name)
  }

  unresponsiveMs(name: string): number {
    this.#refresh()
    const now = this.#host.now()
    return Math.max(now - (this.#reports.get(name)?.since ?? now), this.probes.unansweredMs(name))
  }

  markOverdue(feature: AvoidingFeature, name: string, untilAnswered?: () => Promise<unknown>): void {
    const [key, overdue] = [`${feature} ${name}`, { isInUse: true }]
    if (this.#overdue.has(key)) return
    this.#overdue.set(key, overdue)
    void (untilAnswered?.() ?? this.#probeOverdue(name, overdue)).then(() => {
      if (this.#overdue.get(key) === overdue) this.#overdue.delete(key)
    })
  }

  clearOverdue(feature: AvoidingFeature, name: string): void {
    this.#overdue.delete(`${feature} ${name}`)
  }

  isOverdue(feature: AvoidingFeature, name: string): boolean {
    const overdue = this.#overdue.size === 0 ? undefined : this.#overdue.get(`${feature} ${name}`)
    if (overdue !== undefined) overdue.isInUse = true
    return overdue !== undefined
  }

  /** Stops when no feature needs the result, because a pending probe keeps the process alive. */
  async #probeOverdue(name: string, overdue: { isInUse: boolean }): Promise<void> {
    const minimum = new Promise<void>((resolve) => this.#host.later(OVERDUE_MIN_MS, resolve))
    while (overdue.isInUse) {
      overdue.isInUse = false
      if (await this.#host.probeDirectly(name)) break
    }
    await minimum
  }

  #refresh(): void {
    const version = this.#host.check()
    if (version === this.#version) return
    this.#version = version
    const loops = this.#host.read()
    this.#replaceReports(loops?.peers ?? [])
    if (loops === undefined) return
    const hasResumed = loops.episode !== this.#episode
    this.#episode = loops.episode
    if (hasResumed) this.#awaitAcknowledgements()
    if (loops.isResumeKnown) this.#acknowledged?.resolve(true)
    if (!hasResumed) return
    for (const listener of [...this.#resumeListeners])
      listener({ episode: loops.episode, forMs: loops.forMs })
  }

  #replaceReports(peers: BlockedLoops['peers']): void {
    const now = this.#host.now()
    this.#reports = new Map(
      peers.map(({ name, id, episode, forMs, ageMs, features }) => {
        const uses = (feature: WaitingFeature): boolean => (features & bitOf(feature)) !== 0
        return [name, { id, episode, forMs, uses, since: now - ageMs - forMs }]
      }),
    )
  }

  #awaitAcknowledgements(): void {
    const host = this.#host
    const acknowledged = Promise.withResolvers<boolean>()
    const known: Promise<boolean> = acknowledged.promise.then(async (isAcknowledged) => {
      await host.readInput()
      // This member may have been blocked again meanwhile.
      const latest = this.untilResumeKnown()
      if (latest !== known) return latest ?? isAcknowledged
      this.#resumeKnown = undefined
      return isAcknowledged
    })
    host.later(host.roundTrips.timeoutMs(RESUME_TIMEOUT_MS), () => acknowledged.resolve(false))
    this.#resumedAt = host.now()
    this.#acknowledged = acknowledged
    this.#resumeKnown = known
  }
}
