import type { Cancellation } from './cancellation.ts'
import type { Sender } from './handlers.ts'

/** The sender of a request or query, as its responder sees it. */
export interface Caller extends Sender {
  /**
   * Aborted when the caller of a request reports a timeout or an abort, or when this member stops. For a request
   * of another member, `aborted` is also up to date in code that blocks the event loop.
   */
  readonly signal: AbortSignal
}

/** @internal A {@link Caller} whose signal is created on first use. */
export class LazyCaller implements Caller {
  /** Each instance gets this getter as its own property, so that `{ ...caller }` keeps the signal. */
  static readonly #signalProperty: PropertyDescriptor = {
    enumerable: true,
    get(this: LazyCaller): AbortSignal {
      return this.#cancellation.signal
    },
  }

  readonly from: string
  declare readonly signal: AbortSignal
  readonly #cancellation: Cancellation

  constructor(from: string, cancellation: Cancellation) {
    this.from = from
    this.#cancellation = cancellation
    Object.defineProperty(this, 'signal', LazyCaller.#signalProperty)
  }
}
