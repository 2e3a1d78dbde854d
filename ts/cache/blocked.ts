import { codeOf } from '../common/errors.js'
import type { Namespace } from '../namespace.js'

/** Topic of the command to clear the cache and repeat all handshakes. */
export const RESET_TOPIC = 'anew'
/** Timeout for a live member to acknowledge that its process has received the command. */
const SEND_TIMEOUT_MS = 5_000
/**
 * A member that stays silent for this long after receiving the command counts as paused. Must exceed the
 * pause after which a cache clears itself.
 */
const PAUSE_THRESHOLD_MS = 2_500

/**
 * Detects members whose event loop is blocked. Such a member stays alive but never answers, so an
 * invalidation would wait for it forever. Skipping it until its next handshake is safe: it serves no values
 * while blocked, and clears its cache when it resumes.
 */
export class BlockedMembers {
  readonly #space: Namespace
  /** Checks that a member answers. Rejects as `cluster.request` does. */
  readonly #probe: (name: string, timeoutMs: number) => Promise<unknown>
  readonly #checks = new Map<string, Promise<boolean>>()
  readonly #blocked = new Set<string>()

  constructor(space: Namespace, probe: (name: string, timeoutMs: number) => Promise<unknown>) {
    this.#space = space
    this.#probe = probe
  }

  has(name: string): boolean {
    return this.#blocked.has(name)
  }

  /**
   * Resolves with whether a member's event loop is blocked. The check clears that member's cache, so use it
   * only after several timeouts.
   */
  examine(name: string): Promise<boolean> {
    let isBlocked = this.#checks.get(name)
    if (isBlocked === undefined) {
      isBlocked = this.#isPaused(name).then((isPaused) => {
        // `forget` may have been called during the check, for example after a handshake.
        if (this.#checks.get(name) !== isBlocked) return false
        if (isPaused) this.#blocked.add(name)
        else this.#checks.delete(name)
        return isPaused
      })
      this.#checks.set(name, isBlocked)
    }
    return isBlocked
  }

  /** Called when a paused member resumes or its process exits. */
  forget(name: string): void {
    this.#checks.delete(name)
    this.#blocked.delete(name)
  }

  async #isPaused(name: string): Promise<boolean> {
    try {
      await this.#space.send(name, RESET_TOPIC, new Uint8Array(), { timeoutMs: SEND_TIMEOUT_MS })
    } catch {
      // Either the member is unreachable and will soon be declared dead, or this member has stopped.
      return false
    }
    return this.#probe(name, PAUSE_THRESHOLD_MS).then(
      () => false,
      (error) => codeOf(error) === 'ERR_HEARSAY_TIMEOUT',
    )
  }
}
