// A client that receives no packet keeps its offset, even if it moves and joins rooms. An old version of its
// session would then still match. Before a server uses a version, it therefore *checks* that no other server
// has restored it: with the server that requested the version, or with all servers after a handover. A check
// also cancels an earlier attempt to restore that version, which the client must have abandoned.
//
// A version is *touched* on each server that has answered a check for it, and stays so when it is forwarded.
// When a server fails, the others drop the touched versions, because it may have restored them unnoticed.
//
// A check can skip a silent server if the version is untouched, or if that server cannot have a copy. The
// restore then replays at least one packet, if necessary a `hearsay:offset` event. The client's new offset no
// longer matches the skipped server's copy, so no majority is needed. Only an event can mark a client in this
// way: a client sends back just its session ID and its offset, and a new session ID would make `recovered`
// false.

import { performance } from '../../../common/timers.ts'
import { ClosedServer } from './handover.ts'
import type { Peers } from './peers.ts'
import type { Silence } from './polls.ts'
import type { SessionStore, StoredSession } from './session-store.ts'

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
