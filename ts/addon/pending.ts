import { offAbort, onAbort } from '../common/abort.ts'
import { beginWait, endWait } from '../common/alive.ts'
import {
  AbortError,
  attempt,
  callAddon,
  fromNative,
  stoppedError,
  throwIfAborted,
  traced,
} from '../common/errors.ts'
import type { NativeCluster } from '../native.ts'
import type { NativeEvent } from './packed.ts'

/** Default `timeoutMs` of `send`, `request`, `query`, `flush` and `reached`. */
export const DEFAULT_TIMEOUT_MS = 5_000

/** How many members have acknowledged a broadcast or a write. */
export interface Acknowledged {
  count: number
  /** How many acknowledgements were expected. */
  of: number
  /** Some live members that have not acknowledged. */
  missing: readonly string[]
}

/** The events that complete a pending call. */
type Completion = Extract<NativeEvent, { type: 'mailEnded' | 'confirmed' | 'drained' | 'flushed' }>

/** The kind of a call and its id, such as `send 7`. */
type CallKey = `${'send' | 'confirm' | 'drain' | 'flush'} ${number}`

interface PendingCall {
  /** True for `send`, whose message may have been delivered even if the call fails. */
  mayHaveRun: boolean
  settle(outcome: Completion | Error): void
}

/**
 * Promises of the calls that an event of the addon completes: `send`, `reached`, `drained`, `spread` and
 * `flush`.
 */
export class PendingCalls {
  readonly #native: () => NativeCluster
  readonly #calls = new Map<CallKey, PendingCall>()

  /** `native` returns the member's handle in the addon, or throws `ERR_HEARSAY_STOPPED`. */
  constructor(native: () => NativeCluster) {
    this.#native = native
  }

  /**
   * Waits for the event that completes the call `key`. Aborting the signal rejects the promise and calls
   * `cancel`.
   */
  wait(key: CallKey, signal?: AbortSignal, cancel?: (native: NativeCluster) => void): Promise<Completion> {
    const completion = new Promise<Completion>((resolve, reject) => {
      const mayHaveRun = key.startsWith('send')
      const abort = (): void => {
        attempt(() => cancel?.(this.#native()))
        settle(new AbortError(signal?.reason, mayHaveRun))
      }
      const settle = (outcome: Completion | Error): void => {
        if (this.#calls.delete(key)) endWait()
        offAbort(signal, abort)
        if (outcome instanceof Error) reject(outcome)
        else resolve(outcome)
      }
      onAbort(signal, abort)
      this.#calls.set(key, { mayHaveRun, settle })
      beginWait()
    })
    return traced(completion)
  }

  /**
   * Waits until other members have acknowledged a broadcast or a write. `start` tells the addon to collect
   * the acknowledgements, and returns the id under which the addon will report them.
   */
  async waitForAcks(
    start: (native: NativeCluster) => number,
    signal: AbortSignal | undefined,
  ): Promise<Acknowledged> {
    throwIfAborted(signal)
    const id = callAddon(this.#native(), start)
    const event = await this.wait(`confirm ${id}`, signal, (n) => n.cancelConfirm(id))
    return event.type === 'confirmed' ? event : { count: 0, of: 0, missing: [] }
  }

  /** Rejects a call if it is still pending. */
  reject(key: CallKey, error: Error): void {
    this.#calls.get(key)?.settle(error)
  }

  /** Settles the calls that an event completes. Ignores other events. */
  handleEvent(event: NativeEvent): void {
    switch (event.type) {
      case 'mailEnded':
        this.#calls.get(`send ${event.number}`)?.settle(event)
        break
      case 'drained':
        for (const [key, call] of [...this.#calls]) if (key.startsWith('drain')) call.settle(event)
        break
      case 'confirmed':
        this.#calls.get(`confirm ${event.waiter}`)?.settle(event)
        break
      case 'flushed': {
        const { number, code, message } = event
        const outcome = code === '' ? event : fromNative(Object.assign(new Error(message), { code }))
        this.#calls.get(`flush ${number}`)?.settle(outcome)
        break
      }
    }
  }

  /** Rejects all pending calls with `ERR_HEARSAY_STOPPED`. */
  end(): void {
    for (const call of [...this.#calls.values()]) call.settle(stoppedError(undefined, call.mayHaveRun))
  }
}
