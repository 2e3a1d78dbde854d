import { performance } from '../../../common/timers.js'
import { ClosedServer } from './handover.js'
import type { Peers } from './peers.js'
import type { Silence } from './polls.js'
import type { SessionStore, StoredSession } from './session-store.js'

/** Checks that no other server has restored a handed-over session, and decides which silent servers to skip. */
export class CopyCheck {
  readonly #store: SessionStore
  readonly #peers: Peers
  readonly #copy: StoredSession
  #hasNewPacket: boolean | undefined

  constructor(store: SessionStore, peers: Peers, copy: StoredSession) {
    this.#store = store
    this.#peers = peers
    this.#copy = copy
  }

  /** Resolves with `unconfirmed` if it has skipped a server. Rejects if a server that it needs does not answer. */
  async run(): Promise<'restored' | 'unused' | 'unconfirmed'> {
    const { holder, outcome } = await this.#peers.pollRestored(this.#copy.session.version, (_, silence) =>
      this.#maySkip(silence),
    )
    if (holder !== undefined) return 'restored'
    if (outcome === 'failed' || (this.#peers.hasVanished && !this.#rulesOutRestore))
      throw new Error('a server that may have restored the session did not answer')
    return outcome === 'skipped' ? 'unconfirmed' : 'unused'
  }

  #maySkip({ unresponsiveMs, overdueMs }: Silence): boolean {
    const { at, session } = this.#copy
    // A server that was silent by then has no copy, but it may be the one that had requested the session.
    const hasNoCopy = unresponsiveMs > performance.now() - at && !session.wasRequested
    return hasNoCopy || (this.#hasWaitedEnough(overdueMs) && this.#rulesOutRestore)
  }

  /** A skip requires a new offset. The wait keeps `hearsay:offset` rare, so a missed packet makes it needless. */
  #hasWaitedEnough(overdueMs: number): boolean {
    if (overdueMs >= this.#peers.patienceMs('check')) return true
    const { order } = this.#copy
    if (overdueMs <= 0 || !(order instanceof ClosedServer && order.isTimely)) return false
    this.#hasNewPacket ??= this.#store.hasNewPacket(this.#copy)
    return this.#hasNewPacket
  }

  /** A server that restores a copy either checks here first, or changes the client's offset. */
  get #rulesOutRestore(): boolean {
    return this.#store.isUntouched(this.#copy)
  }
}
