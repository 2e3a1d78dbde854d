import type { RoundTrips } from '../common/round-trips.ts'

/** How often unanswered probes are checked. */
const CHECK_INTERVAL_MS = 500
/**
 * A member counts as unresponsive after this long without an answer. The time is counted in checks, so that a
 * pause of this process counts as only one miss.
 */
const SILENCE_TIMEOUT_MS = 3_000
/** The round trips of a probe that fails on the direct link, and then succeeds through a relay. */
export const PROBE_TRIPS = 3

interface WatchedMember {
  /** Callbacks that reject the requests which wait for this member. */
  waiting: Set<() => void>
  /** Number of checks since the first unanswered probe; undefined while the member answers. */
  missedChecks: number | undefined
  /** Whether a probe is in flight. */
  isProbing: boolean
}

/**
 * Finds live members that do not answer, without their help (`E6`). Such a member counts as silent until it
 * answers a probe.
 */
export class Probes {
  readonly #watched = new Map<string, WatchedMember>()
  readonly #silent = new Set<string>()
  /** Resolves to false if the member did not answer in time, and to true if it answered or is gone. */
  readonly #probe: (member: string) => Promise<boolean>
  readonly #schedule: (ms: number, act: () => void) => void
  readonly #roundTrips: RoundTrips
  #isCheckScheduled = false

  /** `later` runs a callback after `ms` milliseconds, without keeping the process alive. */
  constructor(
    probe: (member: string) => Promise<boolean>,
    later: (ms: number, act: () => void) => void,
    roundTrips: RoundTrips,
  ) {
    this.#probe = probe
    this.#schedule = later
    this.#roundTrips = roundTrips
  }

  get size(): number {
    return this.#silent.size
  }

  /** The silent members. One that has died or left stays among them until its last probe ends. */
  names(): string[] {
    return [...this.#silent]
  }

  has(member: string): boolean {
    return this.#silent.has(member)
  }

  /** Waits for a member's answer. Rejects if the member is found to be unresponsive first. */
  async until<T>(member: string, answer: Promise<T>): Promise<T> {
    const { waiting } = this.#watch(member)
    let abandon = (): void => {}
    const silence = new Promise<never>((_, reject) => {
      abandon = () => reject(new Error(`${member} is unresponsive`))
    })
    waiting.add(abandon)
    try {
      return await Promise.race([answer, silence])
    } finally {
      waiting.delete(abandon)
    }
  }

  /** Rejects the calls of `until` that wait for a member. */
  abandon(member: string): void {
    for (const abandon of this.#watched.get(member)?.waiting ?? []) abandon()
  }

  /** For how long, at least, a member has answered no probe. Pauses of this process do not count. */
  unansweredMs(member: string): number {
    return Math.max(0, (this.#watched.get(member)?.missedChecks ?? 0) - 1) * CHECK_INTERVAL_MS
  }

  /** Probes a member until it answers or is gone. */
  start(member: string): void {
    const watched = this.#watch(member)
    if (!watched.isProbing) this.#startProbe(member, watched)
  }

  #watch(member: string): WatchedMember {
    const begin = (): WatchedMember => ({ waiting: new Set(), missedChecks: undefined, isProbing: false })
    const watched = this.#watched.getOrInsertComputed(member, begin)
    this.#scheduleCheck()
    return watched
  }

  #scheduleCheck(): void {
    if (this.#isCheckScheduled || this.#watched.size === 0) return
    this.#isCheckScheduled = true
    this.#schedule(CHECK_INTERVAL_MS, () => {
      this.#isCheckScheduled = false
      this.#checkProbes()
      this.#scheduleCheck()
    })
  }

  #checkProbes(): void {
    const timeoutMs = this.#roundTrips.timeoutMs(SILENCE_TIMEOUT_MS, { trips: PROBE_TRIPS })
    const missedChecksMax = Math.round(timeoutMs / CHECK_INTERVAL_MS)
    for (const [member, watched] of this.#watched) {
      if (watched.missedChecks !== undefined && ++watched.missedChecks >= missedChecksMax) {
        this.#silent.add(member)
        this.abandon(member)
      }
      if (watched.isProbing) continue
      if (watched.missedChecks !== undefined || watched.waiting.size > 0) this.#startProbe(member, watched)
      else this.#watched.delete(member)
    }
  }

  #startProbe(member: string, watched: WatchedMember): void {
    watched.missedChecks ??= 0
    watched.isProbing = true
    void this.#probe(member).then((isOver) => {
      watched.isProbing = false
      if (!isOver) return
      watched.missedChecks = undefined
      this.#silent.delete(member)
    })
  }
}
