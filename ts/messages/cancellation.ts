import { attempt } from '../common/errors.ts'
import { refreshingSignal } from '../common/signal.ts'
import type { NativeCluster } from '../native.ts'

/** Passes the news that a caller has stopped waiting to the call that this member runs for it. */
export class Cancellations {
  readonly #native: () => NativeCluster
  /** The calls that are queued or have a signal, by ticket if they have one. The others need no notification. */
  readonly #watched = new Map<number | Cancellation, Cancellation>()
  #hasEnded = false

  /** `native` returns the running member, or throws. */
  constructor(native: () => NativeCluster) {
    this.#native = native
  }

  /** Asks the addon, which receives a caller's notice even while the event loop is blocked. */
  isAbandoned(ticket: number | undefined): boolean {
    if (this.#hasEnded || ticket === undefined) return this.#hasEnded
    return attempt(() => this.#native().isAbandoned(ticket)) === true
  }

  watch(call: Cancellation): void {
    this.#watched.set(call.ticket ?? call, call)
  }

  unwatch(call: Cancellation): void {
    this.#watched.delete(call.ticket ?? call)
  }

  /** Called when the caller of the request with this ticket has stopped waiting. */
  handleAbandoned(ticket: number): void {
    this.#watched.get(ticket)?.cancel()
  }

  /** Cancels all calls, because a stopped member cannot answer them. */
  end(): void {
    this.#hasEnded = true
    for (const call of [...this.#watched.values()]) call.cancel()
  }
}

/** Whether the answer to one inbound request or query is still wanted. */
export class Cancellation {
  /** The addon's handle of another member's request. Without it, only {@link cancel} cancels the call. */
  readonly ticket: number | undefined
  readonly #all: Cancellations
  #state: 'open' | 'cancelled' | 'finished' = 'open'
  #controller: AbortController | undefined
  #leaveQueue: (() => void) | undefined

  constructor(all: Cancellations, ticket?: number) {
    this.#all = all
    this.ticket = ticket
  }

  get isCancelled(): boolean {
    this.#refresh()
    return this.#state === 'cancelled'
  }

  /** Created on first use, because that costs as much as the rest of a request. */
  get signal(): AbortSignal {
    if (this.#controller === undefined) {
      this.#controller = new AbortController()
      refreshingSignal(this.#controller, () => this.#refresh())
      if (this.isCancelled) this.#abort()
      else if (this.#state === 'open') this.#all.watch(this)
    }
    return this.#controller.signal
  }

  /** Registers the function that removes the call from its responder's queue. */
  setQueued(leaveQueue: () => void): void {
    this.#leaveQueue = leaveQueue
    this.#all.watch(this)
  }

  /**
   * Whether the responder has a signal that was aborted. Its error is then no failure, whatever its name, because
   * each library rejects with an error of its own.
   */
  get hasAbortedSignal(): boolean {
    return this.#state === 'cancelled' && this.#controller !== undefined
  }

  cancel(): void {
    if (this.#state !== 'open') return
    this.#state = 'cancelled'
    this.#all.unwatch(this)
    this.#leaveQueue?.()
    this.#abort()
  }

  /** Called when the call has its reply. Its signal is not aborted afterwards. */
  finish(): void {
    if (this.#state !== 'open') return
    this.#state = 'finished'
    if (this.#controller !== undefined || this.#leaveQueue !== undefined) this.#all.unwatch(this)
  }

  #refresh(): void {
    if (this.#state === 'open' && this.#all.isAbandoned(this.ticket)) this.cancel()
  }

  #abort(): void {
    this.#controller?.abort(new DOMException('the answer can no longer reach its caller', 'AbortError'))
  }
}
