import { classifyFailure } from '../common/peer-failure.ts'
import type { RoundTrips } from '../common/round-trips.ts'
import type { Namespace } from '../namespace.ts'

/** Topic of the command that tells a member to clear its cache and repeat its handshakes with all peers. */
export const RESET_TOPIC = 'anew'
/** How long to wait until a member's process acknowledges the reset command (`RESET_TOPIC`). */
const RESET_SEND_TIMEOUT_MS = 5_000
/**
 * A member counts as blocked if it answers no probe for this long after it received the reset command. This
 * must exceed the pause after which a cache clears itself (`RESET_THRESHOLD_MS`).
 */
const PAUSE_THRESHOLD_MS = 2_500

/**
 * Detects a blocked event loop that is not reported, as when many members are blocked (`E5`). Such a member stays
 * alive but never answers, so a cache invalidation would wait for it forever.
 *
 * Invalidations can safely skip a blocked member: it serves no values while blocked, and clears its cache
 * when it resumes.
 */
export class BlockProbe {
  readonly #space: Namespace
  readonly #roundTrips: RoundTrips
  /** Sends a request without effect, to test whether a member answers. Rejects as `cluster.request` does. */
  readonly #probe: (name: string, timeoutMs: number) => Promise<unknown>
  readonly #blockChecks = new Map<string, Promise<boolean>>()
  readonly #blocked = new Set<string>()

  constructor(
    space: Namespace,
    roundTrips: RoundTrips,
    probe: (name: string, timeoutMs: number) => Promise<unknown>,
  ) {
    this.#space = space
    this.#roundTrips = roundTrips
    this.#probe = probe
  }

  has(name: string): boolean {
    return this.#blocked.has(name)
  }

  /**
   * Resolves with whether a member's event loop is blocked. Testing this clears that member's cache, so call
   * it only after several requests to the member have timed out.
   */
  checkIfBlocked(name: string): Promise<boolean> {
    let isBlocked = this.#blockChecks.get(name)
    if (isBlocked === undefined) {
      isBlocked = this.#isPaused(name).then((isPaused) => {
        // Discard the result if `forget` was called meanwhile, for example because the member sent a
        // handshake.
        if (this.#blockChecks.get(name) !== isBlocked) return false
        if (isPaused) this.#blocked.add(name)
        else this.#blockChecks.delete(name)
        return isPaused
      })
      this.#blockChecks.set(name, isBlocked)
    }
    return isBlocked
  }

  /** Stops treating a member as blocked. Called when the member resumes or its process exits. */
  forget(name: string): void {
    this.#blockChecks.delete(name)
    this.#blocked.delete(name)
  }

  async #isPaused(name: string): Promise<boolean> {
    try {
      const timeoutMs = this.#roundTrips.timeoutMs(RESET_SEND_TIMEOUT_MS, { member: name })
      await this.#space.send(name, RESET_TOPIC, new Uint8Array(), { timeoutMs })
    } catch {
      // Either the member is unreachable and will soon be declared dead, or this member has stopped.
      return false
    }
    return this.#probe(name, this.#roundTrips.timeoutMs(PAUSE_THRESHOLD_MS, { member: name })).then(
      () => false,
      (error) => classifyFailure(error) === 'timeout',
    )
  }
}
