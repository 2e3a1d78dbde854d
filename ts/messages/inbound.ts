import { codeOf, HearsayError } from '../common/errors.ts'
import { countMalformed, expectMalformed } from '../common/malformed.ts'
import type { Shape } from '../common/shapes.ts'
import { outsideTrace } from '../common/untraced.ts'
import type { State, WatchOptions } from '../state/state.ts'
import type { AnyMember, AnyOptions } from './balancer.ts'
import type { Sender } from './handlers.ts'
import type { Messaging } from './messaging.ts'
import type { RespondOptions } from './responders.ts'

/** The methods of a namespace through which data arrives. */
type InboundNamespace = Pick<Messaging, 'subscribe' | 'respond' | 'request'> & { state: State }

/**
 * @internal Validates what an integration receives from other members, which may run another version:
 * messages, requests, answers and state values.
 *
 * Malformed data is dropped, and counted in `metrics().malformed` under the namespace's name. Errors of
 * handlers are not caught, because handlers run the application's listeners.
 */
export class Inbound {
  readonly #space: InboundNamespace

  constructor(space: InboundNamespace) {
    this.#space = space
    expectMalformed(space)
  }

  /** Counts a payload that the caller found malformed, and returns the error for its sender. */
  drop(): HearsayError {
    countMalformed(this.#space)
    const text = 'dropped a malformed payload: check that all members run compatible versions of hearsay'
    return new HearsayError('ERR_HEARSAY_CODEC', text, { mayHaveRun: true })
  }

  /** Returns whether a value has the shape, and counts it as malformed if not. */
  accepts<T>(value: unknown, shape: Shape<T>): value is T {
    if (shape(value)) return true
    countMalformed(this.#space)
    return false
  }

  /** Runs a decoder. If it throws, counts the input as malformed and throws `ERR_HEARSAY_CODEC`. */
  decode<T>(decoder: () => T): T {
    try {
      return decoder()
    } catch {
      throw this.drop()
    }
  }

  /** Subscribes to a topic of the namespace. Payloads that do not match `shape` are counted and dropped. */
  subscribe<T>(topic: string, shape: Shape<T>, handler: (payload: T, sender: Sender) => unknown): () => void {
    return this.#space.subscribe(topic, (payload, sender) =>
      this.accepts(payload, shape) ? handler(payload, sender) : undefined,
    )
  }

  /**
   * Registers a responder in the namespace. If a request does not match `shape`, its sender gets
   * `ERR_HEARSAY_RESPONDER`.
   */
  respond<T>(
    topic: string,
    shape: Shape<T>,
    responder: (payload: T, sender: Sender) => unknown,
    options?: RespondOptions,
  ): () => void {
    const checked = (payload: unknown, sender: Sender): unknown => {
      if (!shape(payload)) throw this.drop()
      return responder(payload, sender)
    }
    return this.#space.respond(topic, checked, options)
  }

  /**
   * Sends a request in the namespace. Rejects with `ERR_HEARSAY_CODEC` if the answer does not match `shape`.
   */
  async request<T>(
    member: string | AnyMember,
    topic: string,
    payload: unknown,
    shape: Shape<T>,
    options?: AnyOptions,
  ): Promise<T> {
    let answer: unknown
    try {
      answer = await this.#space.request(member, topic, payload, options)
    } catch (error) {
      // Without `mayHaveRun`, the error came from encoding the request, not from decoding the answer.
      if (codeOf(error) === 'ERR_HEARSAY_CODEC' && (error as HearsayError).mayHaveRun) throw this.drop()
      throw error
    }
    if (!shape(answer)) throw this.drop()
    return answer
  }

  /** The value of a state key. A malformed value reads as missing. */
  get<T>(key: string, shape: Shape<T>): T | undefined {
    try {
      const value = this.#space.state.get(key)
      return value !== undefined && this.accepts(value, shape) ? value : undefined
    } catch (error) {
      if (codeOf(error) !== 'ERR_HEARSAY_CODEC') throw error
      countMalformed(this.#space)
      return undefined
    }
  }

  /** The valid entries of the state whose keys have this prefix. */
  entries<T>(prefix: string, shape: Shape<T>): [key: string, value: T][] {
    const { state } = this.#space
    try {
      return state.entries({ prefix }).filter((entry): entry is [string, T] => this.accepts(entry[1], shape))
    } catch (error) {
      if (codeOf(error) !== 'ERR_HEARSAY_CODEC') throw error
    }
    // One undecodable value fails the whole scan, so read the keys one by one.
    return state.keys({ prefix }).flatMap((key): [string, T][] => {
      const value = this.get(key, shape)
      return value === undefined ? [] : [[key, value]]
    })
  }

  /**
   * Calls `listener` for each future change of a key with this prefix, until the member stops. The value is
   * undefined if it was deleted, has expired or is malformed. Rejects with the errors of a `state.watch`
   * loop.
   */
  async watch<T>(
    prefix: string,
    shape: Shape<T>,
    listener: (key: string, value: T | undefined) => void,
    options?: WatchOptions,
  ): Promise<void> {
    for await (const { type, key, value } of this.#space.state.watch(prefix, options)) {
      outsideTrace(() => listener(key, type === 'set' && this.accepts(value, shape) ? value : undefined))
    }
  }
}
