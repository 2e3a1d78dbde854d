import { type TracingChannel, tracingChannel } from 'node:diagnostics_channel'
import { types } from 'node:util'
import { type Carrier, decodeCarrier, encodeCarrier, isCarrier } from './carrier.ts'

/** Describes a traced call or handler invocation. */
export interface Operation {
  /** The method that was called. For a handler, the method that sent its message. */
  readonly operation: 'request' | 'query' | 'send' | 'broadcast' | 'lock' | 'update'
  /** Name of this member. */
  readonly self: string
  /** Name of the namespace; undefined outside namespaces. */
  readonly namespace: string | undefined
  /** The topic; undefined for `lock` and `update`. */
  readonly topic: string | undefined
  /** The target member of a call, or the sender of a handler's message. */
  readonly peer: string | undefined
}

/** The message that subscribers of the tracing channels `hearsay:call` and `hearsay:handle` receive. */
export interface TraceEvent extends Operation {
  /**
   * The trace context. Add pairs on `start` of a call to send them with its message. For a handler, it has
   * the received pairs.
   */
  readonly carrier: Carrier
  /** The return value, once the call or handler has finished. */
  result?: unknown
  /** The error, if the call or handler has failed. */
  error?: unknown
}

/**
 * @internal The trace context, and possibly the span, that a {@link Tracer} provides for one call or handler.
 */
export interface Scope {
  /**
   * The trace context that a call sends with its message. It must not be modified, because its encoding is
   * cached.
   */
  readonly carrier?: Readonly<Carrier> | undefined
  /** Runs the operation in its trace context. */
  run<T>(act: () => T): T
  /** Called when the operation has finished. */
  end?(failure: { error: unknown } | undefined): void
}

/**
 * @internal The hooks that `hearsay/opentelemetry` installs to trace calls and handlers. They never throw.
 */
export interface Tracer {
  /** Starts tracing an outgoing call. Returns undefined if the call is not traced. */
  call(operation: Operation): Scope | undefined
  /**
   * Starts tracing a handler. `context` is the sender's validated trace context, or undefined if the message
   * had none.
   */
  handle(operation: Operation, context: string | undefined): Scope
}

/**
 * Prefix of hearsay's internal namespaces. Their messages are not traced, because the application did not
 * send them.
 */
const INTERNAL_NAMESPACE_PREFIX = 'hearsay/'

/** @internal Whether a namespace is one that hearsay uses itself. */
export const isInternal = (namespace: string | undefined): boolean =>
  namespace?.startsWith(INTERNAL_NAMESPACE_PREFIX) === true

const callChannels = /* @__PURE__ */ tracingChannel<TraceEvent, unknown>('hearsay:call')
const handlerChannels = /* @__PURE__ */ tracingChannel<TraceEvent, unknown>('hearsay:handle')

type Channels = TracingChannel<TraceEvent, unknown>

/**
 * @internal Connects a cluster's calls and handlers to its tracer and to the tracing channels (`O4`, `O5`).
 */
export class Tracing {
  tracer: Tracer | undefined
  /** How many received trace contexts were malformed, and how many outgoing ones exceeded the size limit. */
  readonly counts: { malformed: number; oversized: number } = { malformed: 0, oversized: 0 }
  /**
   * The last outgoing trace context with its encoding, and the last valid incoming one. Caching them avoids
   * repeated encoding and validation, because the messages of one trace come in bursts.
   */
  #lastCarrier: Readonly<Carrier> | undefined
  #lastEncodedCarrier: string | undefined
  #lastValidContext: string | undefined

  /**
   * Whether a tracer or a channel subscriber wants outgoing calls traced. If false, callers can skip
   * {@link call}.
   */
  get tracesCalls(): boolean {
    return this.tracer !== undefined || callChannels.hasSubscribers
  }

  /**
   * Whether a tracer or a channel subscriber wants handlers traced. If false, callers can skip
   * {@link handle}.
   */
  get tracesHandlers(): boolean {
    return this.tracer !== undefined || handlerChannels.hasSubscribers
  }

  /**
   * Runs `act` as a traced outgoing call, and passes it the encoded trace context to send. If `act` returns a
   * promise, the call ends when the promise settles.
   */
  call<T>(operation: Operation, act: (context: string | undefined) => T): T {
    if (isInternal(operation.namespace)) return act(undefined)
    const scope = this.tracer?.call(operation)
    if (!callChannels.hasSubscribers) {
      if (scope === undefined) return act(undefined)
      const context = this.#encodeCached(scope.carrier)
      return scope.end === undefined ? act(context) : runInScope(scope, () => act(context))
    }
    const event: TraceEvent = { ...operation, carrier: { ...scope?.carrier } }
    const published = (): T =>
      runAndPublish(callChannels, event, () => act(this.#encodeCached(event.carrier)))
    return scope === undefined ? published() : runInScope(scope, published)
  }

  /** Validates the context of an inbound message. Returns undefined if it is missing or malformed. */
  accept(context: string | undefined): string | undefined {
    if (context === undefined || context === this.#lastValidContext) return context
    if (isCarrier(context)) {
      this.#lastValidContext = context
      return context
    }
    this.counts.malformed++
    return undefined
  }

  /** Traces one invocation of a handler. `context` comes from {@link accept}. */
  handle<T>(operation: Operation, context: string | undefined, act: () => T): T {
    if (isInternal(operation.namespace)) return act()
    let run = act
    if (handlerChannels.hasSubscribers) {
      const event: TraceEvent = { ...operation, carrier: decodeCarrier(context ?? '') }
      run = () => runAndPublish(handlerChannels, event, act)
    }
    return this.tracer === undefined ? run() : runInScope(this.tracer.handle(operation, context), run)
  }

  #encodeCached(carrier: Readonly<Carrier> | undefined): string | undefined {
    if (carrier === undefined) return undefined
    if (carrier !== this.#lastCarrier) {
      this.#lastCarrier = carrier
      this.#lastEncodedCarrier = encodeCarrier(carrier, this.#countOversized)
    }
    return this.#lastEncodedCarrier
  }

  readonly #countOversized = (): void => {
    this.counts.oversized++
  }
}

/** Runs `act` in a scope, and ends the scope when `act` has returned or its promise has settled. */
function runInScope<T>(scope: Scope, act: () => T): T {
  if (scope.end === undefined) return scope.run(act)
  let result: T
  try {
    result = scope.run(act)
  } catch (error) {
    scope.end({ error })
    throw error
  }
  if (types.isPromise(result)) return notifyWhenSettled(result, (failure) => scope.end?.(failure)) as T
  scope.end(undefined)
  return result
}

/**
 * Runs `act` and publishes its start, end and result on the tracing channels. It behaves like Node's
 * `tracePromise` if `act` returns a promise, and otherwise like `traceSync`, because a handler may be
 * synchronous or asynchronous.
 */
function runAndPublish<T>(channels: Channels, event: TraceEvent, act: () => T): T {
  const failed = (error: unknown): void => {
    event.error = error
    channels.error.publish(event)
  }
  const finished = (failure: { error: unknown } | undefined, value?: unknown): void => {
    if (failure === undefined) event.result = value
    else failed(failure.error)
    channels.asyncStart.publish(event)
    channels.asyncEnd.publish(event)
  }
  const run = (): T => {
    try {
      const result = act()
      if (types.isPromise(result)) return notifyWhenSettled(result, finished) as T
      event.result = result
      return result
    } catch (error) {
      failed(error)
      throw error
    } finally {
      channels.end.publish(event)
    }
  }
  return channels.start.runStores(event, run) as T
}

/**
 * Calls `finished` when a promise settles. The returned promise settles the same way, so an unhandled
 * rejection stays unhandled.
 */
async function notifyWhenSettled(
  promise: Promise<unknown>,
  finished: (failure: { error: unknown } | undefined, value?: unknown) => void,
): Promise<unknown> {
  let value: unknown
  try {
    value = await promise
  } catch (error) {
    finished({ error })
    throw error
  }
  finished(undefined, value)
  return value
}
