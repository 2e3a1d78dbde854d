import { attempt, callAddon, fromNative, type HearsayError } from '../common/errors.ts'
import type { LimitReached } from '../common/reached-limits.ts'
import type { Operation, Tracing } from '../common/tracing.ts'
import type { NativeCluster } from '../native.ts'
import { StartupBuffer } from './early.ts'
import type { Incoming } from './envelope.ts'
import { type BoundHandler, bindHandler, decodeWithLazyLabel, type Handler } from './handlers.ts'
import type { Topic } from './topic.ts'
import { TopicMap } from './topic-map.ts'

/** What {@link Subscriptions} needs from its cluster. */
export interface SubscriptionsHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  /** Name of this member. */
  name: string
  /** Reports an error that has no caller to throw to. */
  failed(error: HearsayError): void
  limitReached: LimitReached
}

interface Subscription extends Topic {
  handlers: Set<{ handler: BoundHandler }>
  /**
   * Cached copy of `handlers`. A message goes to the handlers that existed when it arrived, even if one of
   * them changes the set.
   */
  snapshot: readonly { handler: BoundHandler }[] | undefined
}

/**
 * @internal The subscribers of this member: decodes broadcasts and direct messages, and calls their handlers.
 */
export class Subscriptions {
  readonly #host: SubscriptionsHost
  readonly #tracing: Tracing
  /** The subscriptions by topic name, including the namespace prefix. */
  readonly #subscriptions = new TopicMap<Subscription>()
  readonly #startupBuffer: StartupBuffer

  constructor(host: SubscriptionsHost, tracing: Tracing) {
    this.#host = host
    this.#tracing = tracing
    this.#startupBuffer = new StartupBuffer(host.failed, host.limitReached)
  }

  get topics(): TopicMap {
    return this.#subscriptions
  }

  /** Whether a topic has a subscriber. `full` is the topic's name with its namespace prefix. */
  has(full: string): boolean {
    return this.#subscriptions.has(full)
  }

  /** Adds a subscriber, and returns a function that removes it. */
  add(native: NativeCluster, topic: Topic, handler: Handler): () => void {
    const { full } = topic
    const subscription = this.#subscriptions.getOrInsertComputed(full, (): Subscription => {
      callAddon(native, (n) => n.subscribe(full))
      return { ...topic, handlers: new Set(), snapshot: undefined }
    })
    // Wrap the handler in an object, so that the set has two entries if the same function subscribes twice.
    const added = { handler: bindHandler(handler, this.#tracing) }
    subscription.handlers.add(added)
    subscription.snapshot = undefined
    return () => {
      const current = this.#subscriptions.get(full)
      if (current?.handlers.delete(added) !== true) return
      current.snapshot = undefined
      if (current.handlers.size > 0) return
      this.#subscriptions.delete(full)
      attempt(() => this.#host.native().unsubscribe(full))
    }
  }

  /** Calls the subscribers of a message's topic. Errors that they throw are added to `thrown`. */
  deliver(message: Incoming, thrown: unknown[]): void {
    const { from, topic, bytes } = message
    const subscription = this.#subscriptions.get(topic)
    if (this.#startupBuffer.hold(message, subscription !== undefined) || subscription === undefined) return
    const { codec, short, namespace } = subscription
    let payload: unknown
    try {
      payload = decodeWithLazyLabel(codec, () => `the payload of '${short}' from ${from}`, bytes)
    } catch (error) {
      if (!subscription.undecodable?.()) this.#host.failed(fromNative(error))
      return
    }
    const context = this.#tracing.accept(message.context)
    const traced: Operation | undefined = this.#tracing.tracesHandlers
      ? {
          operation: message.isDirect ? 'send' : 'broadcast',
          self: this.#host.name,
          namespace,
          topic: short,
          peer: from,
        }
      : undefined
    subscription.snapshot ??= [...subscription.handlers]
    for (const { handler } of subscription.snapshot) {
      try {
        handler(payload, { from }, traced, context)
      } catch (error) {
        thrown.push(error)
      }
    }
  }

  /**
   * Delivers the messages that were buffered during `Cluster.start`. Errors that subscribers throw are added
   * to `thrown`.
   */
  deliverBuffered(thrown: unknown[]): void {
    for (const message of this.#startupBuffer.release()) this.deliver(message, thrown)
  }

  /** Drops all subscribers and buffered messages. */
  end(): void {
    this.#startupBuffer.release()
    this.#subscriptions.clear()
  }
}
