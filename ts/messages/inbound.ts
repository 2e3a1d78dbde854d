import { codeOf, HearsayError } from '../common/errors.js'
import { countMalformed, expectMalformed } from '../common/malformed.js'
import type { Shape } from '../common/shapes.js'
import { outsideTrace } from '../common/untraced.js'
import type { State, WatchOptions } from '../state/state.js'
import type { AnyMember, AnyOptions } from './balancer.js'
import type { Sender } from './handlers.js'
import type { Messaging } from './messaging.js'
import type { RespondOptions } from './responders.js'

/** A namespace, as far as data arrives through it. */
type Source = Pick<Messaging, 'subscribe' | 'respond' | 'request'> & { state: State }

/**
 * @internal Validates what other members send to an integration: messages, requests, answers and values of the state. They may run another
 * version. What has an unknown shape or cannot be decoded is dropped, and counted in `metrics().malformed` under the name of the namespace.
 * Errors of handlers are not caught, because handlers run the application's listeners.
 */
export class Inbound {
  readonly #space: Source

  constructor(space: Source) {
    this.#space = space
    expectMalformed(space)
  }

  /** Counts a payload that the caller found malformed, and returns the error for its sender. */
  drop(): HearsayError {
    countMalformed(this.#space)
    const text = 'dropped a malformed payload: check that all members run compatible versions of hearsay'
    return new HearsayError('ERR_HEARSAY_CODEC', text, { mayHaveRun: true })
  }

  /** Whether a value has the shape. Counts it if not. */
  accepts<T>(value: unknown, shape: Shape<T>): value is T {
    if (shape(value)) return true
    countMalformed(this.#space)
    return false
  }

  /** The result of a decoder that throws on malformed input. Counts such input, and throws `ERR_HEARSAY_CODEC`. */
  decode<T>(decoder: () => T): T {
    try {
      return decoder()
    } catch {
      throw this.drop()
    }
  }

  /** As `subscribe` of the namespace, for valid payloads only. */
  subscribe<T>(topic: string, shape: Shape<T>, handler: (payload: T, sender: Sender) => unknown): () => void {
    return this.#space.subscribe(topic, (payload, sender) =>
      this.accepts(payload, shape) ? handler(payload, sender) : undefined,
    )
  }

  /** As `respond` of the namespace. The sender of a malformed request gets `ERR_HEARSAY_RESPONDER`. */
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

  /** As `request` of the namespace. Rejects with `ERR_HEARSAY_CODEC` if the answer does not have the shape. */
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
      // Without `mayHaveRun` it is the request that could not be encoded.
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
    // One value that cannot be decoded fails the whole scan.
    return state.keys({ prefix }).flatMap((key): [string, T][] => {
      const value = this.get(key, shape)
      return value === undefined ? [] : [[key, value]]
    })
  }

  /**
   * Calls `listener` for each change of a key with this prefix, from now until the cluster stops. The value is undefined if it was deleted,
   * has expired or has an unknown shape. Rejects as a loop over `state.watch` throws.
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
