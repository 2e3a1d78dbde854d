import { randomInt } from 'node:crypto'
import { BaseRpcContext, type CustomTransportStrategy, Server, type WritePacket } from '@nestjs/microservices'
import type { AnyCluster, ClusterSource } from '../../any-cluster.ts'
import { knownOptions } from '../../common/check.ts'
import type { LimitReached } from '../../common/reached-limits.ts'
import { checkVersion } from '../../common/supported.ts'
import { after, sleep, type Timer } from '../../common/timers.ts'
import type { FirstUse } from '../../first-use.ts'
import { limitReporterOf } from '../../internals.ts'
import type { RespondOptions } from '../../messages/responders.ts'
import { type Channel, channelOn } from '../common/channel.ts'
import { numberOrDefault } from '../common/host-number.ts'
import { topicOf } from '../common/topic.ts'
import { streamRouterOf } from './streams.ts'
import { type Call, EVENT_PREFIX, isCall, LONG_POLL_MS, MESSAGE_PREFIX, type Reply } from './wire.ts'

checkVersion('@nestjs/microservices')

/**
 * How long a server waits for an observable's first value before it replies without one. The wait is short,
 * because a client needs the stream ID from the first reply to cancel the observable.
 */
const FIRST_POLL_MS = 250
/** An observable is cancelled if its client does not poll again within this time. */
const IDLE_TIMEOUT_MS = 30_000
/** The error for a client that polls a cancelled observable. */
const STREAM_CLOSED_TEXT = 'the service has closed this observable'
/** Maximum number of an observable's values that are buffered until its client polls for them. */
const BUFFERED_VALUES_MAX = 10_000

/** Options of {@link HearsayServer}. */
export interface ServerOptions extends RespondOptions {
  /** Clients reach the servers that have the same name. Default `nestjs`. */
  name?: string | undefined
  /** How long `close` waits for running handlers, in milliseconds. Default 10,000. */
  gracePeriod?: number | undefined
}

/** The context that `@Ctx()` injects into a handler. */
export class HearsayContext extends BaseRpcContext<
  [pattern: string, sender: string, metadata: Record<string, string> | undefined]
> {
  /** Returns the handler's pattern. */
  getPattern(): string {
    return this.args[0]
  }

  /** Returns the name of the member that sent the message. */
  getSender(): string {
    return this.args[1]
  }

  /** Returns the metadata that a client hook added (NestJS 12). */
  getMetadata(): Record<string, string> | undefined {
    return this.args[2]
  }
}

/**
 * Builds the final packet of an observable that the server aborts. To clients it looks like an
 * `RpcException`.
 */
const failurePacket = (message: string): WritePacket => ({
  err: { status: 'error', message },
  isDisposed: true,
})

/** Buffers an observable's values until its client polls for them. */
class Outbox {
  readonly #limitReached: LimitReached
  readonly #packets: WritePacket[] = []
  /** Wakes the `take` call that is waiting for a packet. */
  #wake: (() => void) | undefined
  /** Cancels the observable if its client stops polling. */
  timer: Timer | undefined
  unsubscribe: () => void = () => {}

  constructor(limitReached: LimitReached) {
    this.#limitReached = limitReached
  }

  push(packet: WritePacket): void {
    if (this.#packets.length === BUFFERED_VALUES_MAX) {
      this.#limitReached('values buffered for a NestJS client', BUFFERED_VALUES_MAX)
      this.#packets.push(failurePacket(`over ${BUFFERED_VALUES_MAX} values are buffered for a slow client`))
      this.unsubscribe()
    } else if (this.#packets.length < BUFFERED_VALUES_MAX) this.#packets.push(packet)
    this.#wake?.()
  }

  /** Returns the next packet, or undefined if none arrives within `timeoutMs`. */
  async take(timeoutMs: number): Promise<WritePacket | undefined> {
    if (this.#packets.length === 0) {
      // An aborted `sleep` would create two errors with stack traces for each message.
      const { promise, resolve } = Promise.withResolvers<void>()
      const timer = after(timeoutMs, resolve).unref()
      this.#wake = resolve
      await promise
      timer.cancel()
    }
    return this.#packets.shift()
  }
}

/**
 * A transport `strategy` for a NestJS microservice.
 *
 * One service with a matching pattern handles each message, and all of them handle each event. Events from
 * one sender arrive in order.
 *
 * @example
 * ```ts
 * import { NestFactory } from '@nestjs/core'
 * import { HearsayServer } from 'hearsay/nestjs-microservices'
 *
 * const service = await NestFactory.createMicroservice(AppModule, { strategy: new HearsayServer(cluster) })
 * ```
 */
export class HearsayServer extends Server implements CustomTransportStrategy {
  readonly #channel: FirstUse<Channel>
  readonly #options: RespondOptions
  readonly #gracePeriod: number
  /** Functions that remove the message and event handlers. */
  readonly #cleanups: (() => void)[] = []
  readonly #streams = new Map<number, Outbox>()
  /**
   * The last stream ID. It starts at a random number, so that IDs differ between servers and across restarts.
   */
  #lastStreamId = randomInt(2 ** 47)
  /** Number of messages and events being handled. */
  #activeHandlerCount = 0
  /** Aborted to wake `close` when the last handler finishes. */
  #idle: AbortController | undefined
  #cancelStreams: () => void = () => {}

  /** Creates a server that works until `close`, or until the member stops. */
  constructor(cluster: ClusterSource, options: ServerOptions = {}) {
    super()
    const {
      name = 'nestjs',
      gracePeriod,
      ...rest
    } = knownOptions(options, ['name', 'gracePeriod', 'concurrency', 'queueMax'])
    this.#channel = channelOn(cluster, name)
    this.#gracePeriod = numberOrDefault(gracePeriod, 'gracePeriod', 10_000)
    this.#options = rest
  }

  /** Starts handling messages and events. Called by NestJS. */
  override listen(callback: (error?: unknown) => unknown): void {
    const { running } = this.#channel
    if (running !== undefined) this.#listen(running, callback)
    else this.#channel.use((channel) => this.#listen(channel, callback)).catch(callback)
  }

  #listen(channel: Channel, callback: (error?: unknown) => unknown): void {
    try {
      for (const [pattern, { isEventHandler }] of this.messageHandlers) {
        if (isEventHandler) this.#subscribe(channel, pattern)
        else this.#respond(channel, pattern)
      }
      const remove = streamRouterOf(channel.cluster, channel.space.name).add({
        has: (stream) => this.#streams.has(stream),
        next: (stream) => this.#pollStream(channel.cluster, stream, LONG_POLL_MS),
        cancel: (stream) => this.#cancelStream(stream),
      })
      this.#cancelStreams = () => {
        remove()
        for (const stream of [...this.#streams.keys()]) this.#cancelStream(stream)
      }
      callback()
    } catch (error) {
      for (const cleanup of this.#cleanups.splice(0)) cleanup()
      callback(error)
    }
  }

  /** Stops accepting messages, and waits for running handlers. Called by NestJS. */
  override async close(): Promise<void> {
    for (const cleanup of this.#cleanups.splice(0)) cleanup()
    this.#idle = new AbortController()
    if (this.#activeHandlerCount > 0)
      await sleep(this.#gracePeriod, { signal: this.#idle.signal }).catch(() => {})
    this.#cancelStreams()
  }

  #handlerFinished(): void {
    if (--this.#activeHandlerCount === 0) this.#idle?.abort()
  }

  /** Always throws. Listen to the cluster's events instead. */
  override on(): never {
    throw new Error('use the events of the cluster')
  }

  /** Returns the cluster; `undefined` if it starts on first use and has not started yet. */
  override unwrap<T = AnyCluster>(): T {
    return this.#channel.opened?.cluster as T
  }

  #subscribe({ space, inbound }: Channel, pattern: string): void {
    const receive = async ({ data, metadata }: Call, { from }: { from: string }): Promise<void> => {
      this.#activeHandlerCount++
      try {
        await this.handleEvent(pattern, { pattern, data }, new HearsayContext([pattern, from, metadata]))
      } catch (error) {
        this.logger.error(error)
      } finally {
        this.#handlerFinished()
      }
    }
    this.#cleanups.push(inbound.subscribe(topicOf(space, EVENT_PREFIX + pattern), isCall, receive))
  }

  #respond({ cluster, space, inbound }: Channel, pattern: string): void {
    const answer = async ({ data, metadata }: Call, { from }: { from: string }): Promise<Reply> => {
      const outbox = new Outbox(limitReporterOf(cluster))
      this.#activeHandlerCount++
      try {
        await this.#runHandler(pattern, data, new HearsayContext([pattern, from, metadata]), outbox)
      } catch (error) {
        this.#handlerFinished()
        throw error
      }
      this.#streams.set(++this.#lastStreamId, outbox)
      return this.#pollStream(cluster, this.#lastStreamId, FIRST_POLL_MS)
    }
    this.#cleanups.push(
      inbound.respond(topicOf(space, MESSAGE_PREFIX + pattern), isCall, answer, this.#options),
    )
  }

  /** Runs a handler between NestJS's processing hooks, which tracing libraries set. NestJS 10 has none. */
  async #runHandler(pattern: string, data: unknown, context: HearsayContext, outbox: Outbox): Promise<void> {
    const transport = this.transportId as never
    const run = async (): Promise<void> => {
      try {
        const result = await this.getHandlerByPattern(pattern)?.(data, context)
        const subscription = this.send(this.transformToObservable(result), (packet) => {
          outbox.push(packet)
          if (packet.isDisposed) this.onProcessingEndHook?.(transport, context)
        })
        outbox.unsubscribe = () => subscription.unsubscribe()
      } catch (error) {
        this.onProcessingEndHook?.(transport, context)
        throw error
      }
    }
    await (this.onProcessingStartHook ? this.onProcessingStartHook(transport, context, run) : run())
  }

  async #pollStream(cluster: AnyCluster, stream: number, timeoutMs: number): Promise<Reply> {
    const outbox = this.#streams.get(stream)
    if (outbox === undefined) return { packet: failurePacket(STREAM_CLOSED_TEXT) }
    outbox.timer?.cancel()
    const packet = await outbox.take(timeoutMs)
    if (packet?.isDisposed) {
      if (this.#streams.delete(stream)) this.#handlerFinished()
      return { packet }
    }
    outbox.timer = after(IDLE_TIMEOUT_MS, () => this.#cancelStream(stream)).unref()
    return { packet, more: [cluster.self.name, stream] }
  }

  #cancelStream(stream: number): void {
    const outbox = this.#streams.get(stream)
    if (outbox === undefined) return
    this.#streams.delete(stream)
    outbox.timer?.cancel()
    // End with an error. Otherwise a polling client would mistake the values received so far for the full
    // result.
    outbox.push(failurePacket(STREAM_CLOSED_TEXT))
    outbox.unsubscribe()
    this.#handlerFinished()
  }
}
