import { offAbort, onAbort } from './abort.ts'
import { BoundedMap } from './bounded.ts'
import { AbortError } from './errors.ts'
import { after, type Timer } from './timers.ts'

/** Options of a {@link Stream}. */
export interface StreamOptions<In, Out> {
  /** Maximum queued items. */
  max: number
  /** Converts an item just before it is read. Returning undefined skips the item. */
  map(item: In): Out | undefined
  /**
   * Returns an item's key, for coalescing. If set, a stream that has `max` items queued keeps only the newest
   * further item of each key. Without it, such a stream drops its oldest item.
   */
  keyOf?: (item: In) => string
  /** Called with the number of items that were dropped. */
  onDropped(count: number): void
  /** If set, builds the marker that the reader gets in place of `count` dropped items. */
  gap?: (count: number) => Out
  /**
   * Called once when the reader quits or the stream finishes. If the signal is already aborted, the
   * constructor calls it.
   */
  onClosed(stream: Stream<In, Out>): void
  signal?: AbortSignal | undefined
  /** Finishes the stream after this many milliseconds. The timer does not keep the process alive. */
  timeoutMs?: number | undefined
  /**
   * Returns whether the operation may have taken effect, for the `mayHaveRun` of an `AbortError`. Default:
   * false.
   */
  mayHaveRun?: () => boolean
}

/** A call of `next` that waits for an item. */
interface PendingRead<T> {
  resolve(result: IteratorResult<T, undefined>): void
  reject(error: unknown): void
}

/**
 * A bounded queue that is read as an async iterator. It buffers items from its construction, even before the
 * first `next`.
 */
export class Stream<In, Out> implements AsyncIterableIterator<Out> {
  readonly #options: StreamOptions<In, Out>
  #items: In[] = []
  /** Index of the first unread item. */
  #head = 0
  /**
   * The items that arrived after the queue reached `max`: only the newest of each key. Used with the option
   * `keyOf`.
   */
  readonly #newestByKey = new BoundedMap<string, In>(Number.POSITIVE_INFINITY)
  readonly #pendingReads: PendingRead<Out>[] = []
  #closed = false
  #timeoutTimer: Timer | undefined
  /**
   * The number of dropped items that have not been reported to the reader yet. Always 0 without the option
   * `gap`.
   */
  #unreportedDrops = 0
  /** The error that the next call of `next` throws, after the signal was aborted. */
  #failure: { error: unknown } | undefined

  constructor(options: StreamOptions<In, Out>) {
    this.#options = options
    const { signal, timeoutMs } = options
    if (signal?.aborted) {
      this.#abort()
      return
    }
    onAbort(signal, this.#abort)
    if (timeoutMs !== undefined) this.#timeoutTimer = after(timeoutMs, () => this.end()).unref()
  }

  /** Whether items were dropped, and the reader has not yet received the marker that reports them. */
  get hasGap(): boolean {
    return this.#unreportedDrops > 0
  }

  readonly #abort = (): void => {
    this.#clear()
    this.#failure = { error: new AbortError(this.#options.signal?.reason, this.#options.mayHaveRun?.()) }
    this.end()
  }

  /** Queues an item, or passes it to a waiting reader. */
  push(item: In): void {
    if (this.#closed) return
    if (this.#pendingReads.length > 0) {
      const value = this.#options.map(item)
      if (value !== undefined) this.#pendingReads.shift()?.resolve({ done: false, value })
      return
    }
    const { max, keyOf, onDropped, gap } = this.#options
    if (keyOf !== undefined && (this.#newestByKey.size > 0 || this.#queueLength() >= max)) {
      const key = keyOf(item)
      if (this.#newestByKey.has(key)) onDropped(1)
      this.#newestByKey.set(key, item)
      return
    }
    if (this.#queueLength() >= max) {
      this.#takeNextItem()
      if (gap !== undefined) this.#unreportedDrops++
      onDropped(1)
      // `onDropped` may have closed the stream.
      if (this.#closed) return
    }
    this.#items.push(item)
  }

  /** Closes the stream. The reader still gets the queued items. */
  end(): void {
    if (this.#closed) return
    this.#closed = true
    this.#timeoutTimer?.cancel()
    offAbort(this.#options.signal, this.#abort)
    const failure = this.#failure
    for (const reader of this.#pendingReads.splice(0)) {
      if (failure === undefined) {
        reader.resolve({ done: true, value: undefined })
      } else {
        this.#failure = undefined
        reader.reject(failure.error)
      }
    }
    this.#options.onClosed(this)
  }

  async next(): Promise<IteratorResult<Out, undefined>> {
    const { gap } = this.#options
    if (gap !== undefined && this.#unreportedDrops > 0) {
      const count = this.#unreportedDrops
      this.#unreportedDrops = 0
      return { done: false, value: gap(count) }
    }
    for (let item = this.#takeNextItem(); item !== undefined; item = this.#takeNextItem()) {
      const value = this.#options.map(item)
      if (value !== undefined) return { done: false, value }
    }
    if (this.#failure !== undefined) {
      const { error } = this.#failure
      this.#failure = undefined
      throw error
    }
    if (this.#closed) return { done: true, value: undefined }
    return new Promise((resolve, reject) => this.#pendingReads.push({ resolve, reject }))
  }

  async return(): Promise<IteratorResult<Out, undefined>> {
    this.#clear()
    this.#failure = undefined
    this.end()
    return { done: true, value: undefined }
  }

  async throw(error: unknown): Promise<IteratorResult<Out, undefined>> {
    await this.return()
    throw error
  }

  [Symbol.asyncIterator](): this {
    return this
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.return()
  }

  #clear(): void {
    this.#items = []
    this.#head = 0
    this.#newestByKey.clear()
    this.#unreportedDrops = 0
  }

  #queueLength(): number {
    return this.#items.length - this.#head
  }

  #takeNextItem(): In | undefined {
    if (this.#queueLength() > 0) {
      const item = this.#items[this.#head++]
      if (this.#head >= 256 && this.#head * 2 >= this.#items.length) {
        this.#items = this.#items.slice(this.#head)
        this.#head = 0
      }
      return item
    }
    const oldest = this.#newestByKey.oldest()
    if (oldest !== undefined) this.#newestByKey.delete(oldest[0])
    return oldest?.[1]
  }
}
