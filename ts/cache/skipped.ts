import { BoundedMap } from '../common/bounded.ts'
import type { Clock } from '../common/clock.ts'
import type { BlockReport, Responsiveness } from '../common/responsiveness.ts'

/**
 * After a pause or a blocked event loop of this length, a member clears its cache and repeats its handshakes,
 * because it may have missed invalidations. Peers neither skip it nor declare it dead any sooner.
 */
export const RESET_THRESHOLD_MS = 2_000
/** Maximum peer processes whose last reset is remembered. */
const TRACKED_RESETS_MAX = 4_096

/**
 * Decides which members the cache skips: those that report a block of at least `RESET_THRESHOLD_MS`, and so
 * reset before they serve again.
 *
 * A report can outlive its block. Each handshake therefore names the block (`episode`) of the sender's last
 * reset, and reports up to that one no longer count. None counts for a peer whose last reset is unknown.
 */
export class SkippedMembers {
  readonly #view: Responsiveness
  readonly #clock: Clock
  /** The peers: name to process instance id. */
  readonly #peers: ReadonlyMap<string, string>
  readonly #onResumed: (name: string) => void
  /** The reports that count, by member name. */
  #skipped = new Map<string, BlockReport>()
  /** By process instance id. */
  readonly #lastResets = new BoundedMap<string, number>(TRACKED_RESETS_MAX)
  /** By name: the callbacks of `unlessSkipped`. */
  readonly #waiters = new Map<string, Set<(reply: undefined) => void>>()
  readonly #stopListening: () => void
  #ignoresReportsUntil = Number.NEGATIVE_INFINITY
  #hasEnded = false

  /** `onResumed` is called when a member is no longer skipped. */
  constructor(
    view: Responsiveness,
    clock: Clock,
    peers: ReadonlyMap<string, string>,
    onResumed: (name: string) => void,
  ) {
    this.#view = view
    this.#clock = clock
    this.#peers = peers
    this.#onResumed = onResumed
    this.#stopListening = view.onChange(() => this.#update())
  }

  get size(): number {
    return this.#skipped.size
  }

  /** Whether this process instance is skipped, and has been blocked for at least `minMs`. */
  has(name: string, run: string | undefined, minMs = 0): boolean {
    const report = this.#skipped.get(name)
    return report !== undefined && report.id === run && report.forMs >= minMs
  }

  /** Whether a member reports a block, and will be skipped if the block lasts long enough. */
  willSkip(name: string): boolean {
    return !this.#hasEnded && this.#view.report(name) !== undefined && !this.#lacksReset(name)
  }

  #lacksReset(name: string): boolean {
    const run = this.#peers.get(name)
    return run !== undefined && !this.#lastResets.has(run)
  }

  /** The episode of a peer's last reset; 0 if none is known. */
  lastResetOf(name: string): number {
    return this.#lastResets.get(this.#peers.get(name) ?? '') ?? 0
  }

  recordReset(run: string, episode: number): void {
    if (episode > (this.#lastResets.get(run) ?? -1)) {
      if (this.#lastResets.size >= TRACKED_RESETS_MAX) this.#protectPeersFromEviction()
      this.#lastResets.set(run, episode)
    }
    this.review()
  }

  /** A peer without an entry could not be skipped, and might reject this member's values. */
  #protectPeersFromEviction(): void {
    for (const run of this.#peers.values()) {
      const episode = this.#lastResets.get(run)
      if (episode !== undefined) this.#lastResets.set(run, episode)
    }
  }

  /** Stops skipping members whose reports no longer count. Call it after adding a peer. */
  review(): void {
    if (this.#skipped.size > 0) this.#update()
  }

  /** Skips no member for `ms`, in which those that have resumed can answer a handshake. */
  ignoreReportsFor(ms: number): void {
    this.#ignoresReportsUntil = Math.max(this.#ignoresReportsUntil, this.#clock.now() + ms)
    this.#skipped.clear()
    // Timers can fire a millisecond early.
    this.#clock.after(ms + 2, () => this.#update())
  }

  /** Settles like `wait`, or resolves with undefined as soon as the member is skipped. */
  unlessSkipped<T>(name: string, wait: Promise<T>): Promise<T | undefined> {
    return new Promise((resolve, reject) => {
      const waiters = this.#waiters.getOrInsertComputed(name, () => new Set())
      waiters.add(resolve)
      wait.then(resolve, reject).finally(() => {
        if (waiters.delete(resolve) && waiters.size === 0) this.#waiters.delete(name)
      })
    })
  }

  end(): void {
    this.#hasEnded = true
    this.#stopListening()
    this.#ignoresReportsUntil = Number.POSITIVE_INFINITY
    this.#skipped.clear()
  }

  #update(): void {
    if (this.#clock.now() < this.#ignoresReportsUntil) return
    const reports = this.#view.reports()
    // Reading the reports may have revealed a block of this member, and caused a reset.
    if (this.#clock.now() < this.#ignoresReportsUntil) return
    const before = this.#skipped
    this.#skipped = new Map()
    for (const [name, report] of reports) {
      if (this.#lacksReset(name)) continue
      const { id, episode, forMs } = report
      if (forMs < RESET_THRESHOLD_MS || episode <= (this.#lastResets.get(id) ?? 0)) continue
      this.#skipped.set(name, report)
      for (const resolve of this.#waiters.get(name) ?? []) resolve(undefined)
    }
    for (const name of before.keys()) if (!this.#skipped.has(name)) this.#onResumed(name)
  }
}
