import { QUERY_LOST, Status } from '../addon/codes.ts'
import { DEFAULT_TIMEOUT_MS } from '../addon/pending.ts'
import type { RawAnswer } from '../addon/reader.ts'
import { beginWait, endWait } from '../common/alive.ts'
import { object } from '../common/check.ts'
import { AbortError, attempt, callAddon } from '../common/errors.ts'
import { filterTags } from '../common/member.ts'
import { Stream } from '../common/stream.ts'
import { signal, timeoutMs, type WaitOptions } from '../common/wait.ts'
import { TAGS_IN_FILTER_HINT } from '../members/filter.ts'
import type { NativeCluster } from '../native.ts'
import { type Answer, QUERY_GONE, readAnswer } from './replies.ts'
import type { Topic } from './topic.ts'

/** Maximum number of unread answers to one query. Each member sends one. */
const UNREAD_ANSWERS_MAX = 131_072

/** Options of `query`. */
export interface QueryOptions extends WaitOptions {
  /** Queries only members that have all these tags. Default: all live members. */
  filter?: { tags?: Readonly<Record<string, string | undefined>> | undefined } | undefined
}

// This interface declares its methods itself, because `AsyncIterableIterator` has no type parameter for the
// return value before TypeScript 5.6.
/** The answers to a query, in order of arrival. */
export interface Answers<V = unknown> extends AsyncIterableIterator<Answer<V>>, AsyncDisposable {
  /**
   * Resolves with the next answer. The iterator is done when all members have answered or the query times
   * out.
   */
  next(): Promise<IteratorResult<Answer<V>, undefined>>
  /** Cancels the query. */
  return(): Promise<IteratorResult<Answer<V>, undefined>>
  /** Returns this iterator, for `for await`. */
  [Symbol.asyncIterator](): Answers<V>
}

const queryOptions = object({ timeoutMs, signal, filter: object({ tags: filterTags }) }, TAGS_IN_FILTER_HINT)

/** @internal Validates the options of `query`. */
export function checkQueryOptions(options: unknown): CheckedQueryOptions {
  return queryOptions(options ?? {}, 'query')
}

/** @internal Validated {@link QueryOptions}: no tag is undefined. */
export interface CheckedQueryOptions extends WaitOptions {
  filter?: { tags?: Readonly<Record<string, string>> }
}

/** @internal The scatter-gather queries that this member has sent, until all answers are in. */
export class Queries {
  readonly #native: () => NativeCluster
  /** The answer stream of each open query, by query id. */
  readonly #openQueries = new Map<number, Pick<Stream<RawAnswer, Answer>, 'push' | 'end'>>()

  /** `native` returns the running member, or throws `ERR_HEARSAY_STOPPED`. */
  constructor(native: () => NativeCluster) {
    this.#native = native
  }

  /**
   * Sends a query, and returns an iterator over its answers. For tracing, `finished` settles when the query
   * ends. It rejects if the query was aborted or any answer was an error.
   */
  start(
    topic: Topic,
    bytes: Uint8Array,
    { timeoutMs = DEFAULT_TIMEOUT_MS, signal, filter }: CheckedQueryOptions,
    context: string | undefined,
    finished: PromiseWithResolvers<void> | undefined,
  ): Answers {
    const native = this.#native()
    let id: number | undefined
    let closed = false
    let firstFailure: RawAnswer | undefined
    const stream: Stream<RawAnswer, Answer> = new Stream({
      max: UNREAD_ANSWERS_MAX,
      signal,
      mayHaveRun: () => id !== undefined,
      map: (raw) => readAnswer(topic, timeoutMs, raw),
      onDropped: () => {},
      onClosed: () => {
        closed = true
        if (signal?.aborted) finished?.reject(new AbortError(signal.reason, id !== undefined))
        else if (firstFailure !== undefined)
          finished?.reject(readAnswer(topic, timeoutMs, firstFailure).error)
        else finished?.resolve()
        const query = id
        if (query === undefined) return
        endWait()
        if (this.#openQueries.delete(query)) attempt(() => this.#native().cancelQuery(query))
      },
    })
    if (!closed) {
      const tags = Object.entries(filter?.tags ?? {}).flat()
      try {
        id = callAddon(native, (n) => n.query(topic.full, bytes, tags, timeoutMs, context))
      } catch (error) {
        stream.end()
        throw error
      }
      const push = (answer: RawAnswer): void => {
        if (answer.status !== Status.ok) firstFailure ??= answer
        stream.push(answer)
      }
      this.#openQueries.set(id, { push, end: () => stream.end() })
      beginWait()
    }
    return stream
  }

  handleAnswer(id: number, answer: RawAnswer): void {
    this.#openQueries.get(id)?.push(answer)
  }

  /**
   * Finishes a query, with an error for each member that died or left (`gone`) or did not answer in time
   * (`silent`).
   */
  finish(id: number, gone: readonly string[], silent: readonly string[]): void {
    const answers = this.#openQueries.get(id)
    this.#openQueries.delete(id)
    const bytes = Buffer.alloc(0)
    for (const from of gone) answers?.push({ from, status: QUERY_GONE, bytes })
    for (const from of silent) answers?.push({ from, status: QUERY_LOST, bytes })
    answers?.end()
  }

  /** Finishes all open queries. */
  end(): void {
    const open = [...this.#openQueries.values()]
    this.#openQueries.clear()
    for (const answers of open) answers.end()
  }
}
