import { after, queueMicrotask } from '../../../common/timers.ts'

/** The size at which a batch is sent without further delay, in characters of namespaces and IDs. */
const BATCH_CHARS_MAX = 4_000

/** Sends the items of a mass reconnect in batches, without delaying the item of a single client. */
export class Batcher<T> {
  readonly #intervalMs: number
  readonly #send: (items: T[]) => void
  readonly #items: T[] = []
  #chars = 0
  #isIdle = true

  /** `send` must not throw. */
  constructor(intervalMs: number, send: (items: T[]) => void) {
    this.#intervalMs = intervalMs
    this.#send = send
  }

  add(item: T, chars: number): void {
    if (this.#chars + chars > BATCH_CHARS_MAX) this.flush()
    this.#items.push(item)
    this.#chars += chars
    if (this.#isIdle) queueMicrotask(() => this.#tick())
    this.#isIdle = false
  }

  /** Sends the queued items immediately. */
  flush(): void {
    this.#chars = 0
    if (this.#items.length > 0) this.#send(this.#items.splice(0))
  }

  #tick(): void {
    this.#isIdle = this.#items.length === 0
    if (this.#isIdle) return
    after(this.#intervalMs, () => this.#tick())
    this.flush()
  }
}
