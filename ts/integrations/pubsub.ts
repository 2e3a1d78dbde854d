/**
 * Cluster-wide pub/sub for GraphQL Yoga, tRPC subscriptions and resumable-stream.
 *
 * @packageDocumentation
 */

import type { ClusterSource } from '../any-cluster.ts'
import { offAbort, onAbort } from '../common/abort.ts'
import { knownOptions } from '../common/check.ts'
import { attempt, stoppedError } from '../common/errors.ts'
import { stopsOf } from './common/stop.ts'
import { subscribersOn } from './common/subscribers.ts'

export { type EventsOptions, HearsayEvents, type SubscribeOptions } from './pubsub/events.ts'
export { resumableStream, type StreamPublisher, type StreamSubscriber } from './pubsub/resumable-stream.ts'

/** Options of {@link eventTarget}. */
export interface TargetOptions {
  /** Servers with the same name share their events. Default `graphql-yoga`. */
  name?: string | undefined
}

/** The `eventTarget` option of GraphQL Yoga's `createPubSub`. */
export interface ClusterEventTarget {
  /**
   * Listens for events from all servers. Supports the options `once` and `signal`.
   *
   * When the member stops, the listener gets a last event whose `detail` is a promise that rejects with
   * `ERR_HEARSAY_STOPPED`. Yoga then fails the subscription with that error.
   */
  // biome-ignore lint/suspicious/noExplicitAny: GraphQL Yoga has a separate type for each event
  addEventListener(type: string, listener: any, options?: any): void
  /** Removes a listener. */
  // biome-ignore lint/suspicious/noExplicitAny: as above
  removeEventListener(type: string, listener: any, options?: any): void
  /**
   * Sends an event's `detail` to the listeners on all servers. After the member has stopped, it drops the event
   * with a process warning.
   *
   * @throws The other errors of `cluster.broadcast`.
   */
  // biome-ignore lint/suspicious/noExplicitAny: as above
  dispatchEvent(event: any): boolean
}

type Listener = ((event: Event) => unknown) | { handleEvent(event: Event): unknown } | null

interface ListenerOptions {
  once?: boolean
  signal?: AbortSignal
}

/**
 * Creates an event target with which GraphQL Yoga's subscriptions span all servers.
 *
 * @example
 * ```ts
 * import { createPubSub } from 'graphql-yoga'
 * import { eventTarget } from 'hearsay/pubsub'
 *
 * const pubSub = createPubSub({ eventTarget: eventTarget(cluster) })
 * ```
 */
export function eventTarget(cluster: ClusterSource, options: TargetOptions = {}): ClusterEventTarget {
  const subscribers = subscribersOn(cluster, knownOptions(options, ['name']).name ?? 'graphql-yoga')
  const onStop = stopsOf(cluster)
  const types = new Map<string, Map<Listener, () => void>>()
  const remove = (type: string, listener: Listener): void => {
    const listeners = types.get(type)
    listeners?.get(listener)?.()
    if (listeners?.delete(listener) && listeners.size === 0) types.delete(type)
  }
  return {
    addEventListener(type, listener: Listener, options?: ListenerOptions | boolean) {
      const { once = false, signal } = typeof options === 'object' ? options : {}
      const listeners = types.get(type) ?? new Map<Listener, () => void>()
      if (listener === null || listeners.has(listener) || signal?.aborted) return
      const stop = (): void => remove(type, listener)
      const receive = (detail: unknown): void => {
        // An earlier listener may have removed this one since the event was dispatched.
        if (listeners.get(listener) !== end) return
        if (once) stop()
        const event = new CustomEvent(type, { detail })
        if (typeof listener === 'function') listener(event)
        else listener.handleEvent(event)
      }
      const unsubscribe = subscribers.listen((opened) => opened.add(type, receive))
      const cancelFailure = onStop(() => {
        // Yoga awaits each `detail`. An event target has no other way to fail a subscription.
        const failure = Promise.reject(stoppedError())
        failure.catch(() => {})
        attempt(() => receive(failure))
        stop()
      })
      const end = (): void => {
        unsubscribe()
        cancelFailure()
        offAbort(signal, stop)
      }
      types.set(type, listeners.set(listener, end))
      onAbort(signal, stop)
    },
    removeEventListener: remove,
    dispatchEvent({ type, detail }: { type: string; detail: unknown }) {
      subscribers.send((opened) => opened.publish(type, detail))
      return true
    },
  }
}
