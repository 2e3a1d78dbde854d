import { codeOf } from '../common/errors.js'
import type { Namespace } from '../namespace.js'

/** The topic of the order to forget all values and to greet all members anew. */
export const ANEW_TOPIC = 'anew'
/** How long a live member has to acknowledge that its process received the command. */
const SEND_TIMEOUT_MS = 5_000
/**
 * A member that answers nothing for this long after it received the command is paused. Must exceed the pause after which a cache clears
 * itself.
 */
const PAUSE_THRESHOLD_MS = 2_500

/**
 * Finds the members whose event loops are blocked. They live and answer nothing, so a delete would never end. As they also give no values,
 * and forget them before they go on, the others can do without them until they greet again.
 */
export class BlockedMembers {
  readonly #space: Namespace
  /** Checks that a member answers. Rejects as `cluster.request` does. */
  readonly #probe: (name: string, timeoutMs: number) => Promise<unknown>
  readonly #examined = new Map<string, Promise<boolean>>()
  readonly #blocked = new Set<string>()

  constructor(space: Namespace, probe: (name: string, timeoutMs: number) => Promise<unknown>) {
    this.#space = space
    this.#probe = probe
  }

  has(name: string): boolean {
    return this.#blocked.has(name)
  }

  /** Finds out whether the event loop of a member is blocked. For one that has left several questions unanswered, as it loses its values. */
  examine(name: string): Promise<boolean> {
    let isBlocked = this.#examined.get(name)
    if (isBlocked === undefined) {
      isBlocked = this.#isPaused(name).then((isPaused) => {
        // It may have greeted this member meanwhile.
        if (this.#examined.get(name) !== isBlocked) return false
        if (isPaused) this.#blocked.add(name)
        else this.#examined.delete(name)
        return isPaused
      })
      this.#examined.set(name, isBlocked)
    }
    return isBlocked
  }

  /** A member does not stand still any more, or this run of it has ended. */
  forget(name: string): void {
    this.#examined.delete(name)
    this.#blocked.delete(name)
  }

  async #isPaused(name: string): Promise<boolean> {
    try {
      await this.#space.send(name, ANEW_TOPIC, new Uint8Array(), { timeoutMs: SEND_TIMEOUT_MS })
    } catch {
      // It cannot be reached, and will be dead soon; or this member has ended.
      return false
    }
    return this.#probe(name, PAUSE_THRESHOLD_MS).then(
      () => false,
      (error) => codeOf(error) === 'ERR_HEARSAY_TIMEOUT',
    )
  }
}
