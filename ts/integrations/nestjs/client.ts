import { ClientProxy, type ReadPacket, type WritePacket } from '@nestjs/microservices'
import type { AnyCluster, ClusterSource } from '../../any-cluster.ts'
import { knownOptions } from '../../common/check.ts'
import { filterTags } from '../../common/member.ts'
import { checkVersion } from '../../common/supported.ts'
import { nextTurn, performance } from '../../common/timers.ts'
import type { FirstUse } from '../../first-use.ts'
import type { AnyOptions } from '../../messages/balancer.ts'
import { type Channel, channelOn } from '../common/channel.ts'
import { optionalTimeoutMs } from '../common/host-number.ts'
import { topicOf } from '../common/topic.ts'
import {
  CANCEL_TOPIC,
  type Call,
  EVENT_PREFIX,
  isReply,
  LONG_POLL_MS,
  MESSAGE_PREFIX,
  NEXT_TOPIC,
} from './wire.ts'

checkVersion('@nestjs/microservices')

/** Options of {@link HearsayClient}. */
export interface ClientOptions extends Pick<AnyOptions, 'timeoutMs' | 'prefer' | 'idempotent'> {
  /** The `name` of the servers. Default `nestjs`. */
  name?: string | undefined
  /**
   * Sends messages only to members that have all these tags. Default: any member with a handler for the
   * pattern.
   */
  tags?: Readonly<Record<string, string>> | undefined
}

/**
 * A NestJS `ClientProxy` that load-balances messages over the services with a handler, and sends events to
 * all of them.
 *
 * An observable fails if its service dies, or closes before completing it.
 *
 * @example
 * ```ts
 * import { HearsayClient } from 'hearsay/nestjs-microservices'
 * import { firstValueFrom } from 'rxjs'
 *
 * const client = new HearsayClient(cluster, { timeoutMs: 1_000 })
 * const sum = await firstValueFrom(client.send<number>('sum', [1, 2, 3]))
 * ```
 */
export class HearsayClient extends ClientProxy {
  readonly #channel: FirstUse<Channel>
  readonly #tags: Readonly<Record<string, string>>
  readonly #options: AnyOptions & { timeoutMs: number }

  /** Creates a client that works until the member stops. */
  constructor(cluster: ClusterSource, options: ClientOptions = {}) {
    super()
    const {
      name = 'nestjs',
      tags = {},
      timeoutMs,
      ...rest
    } = knownOptions(options, ['name', 'tags', 'timeoutMs', 'prefer', 'idempotent'])
    this.#channel = channelOn(cluster, name)
    this.#tags = filterTags(tags, 'tags')
    this.#options = { ...rest, timeoutMs: optionalTimeoutMs(timeoutMs, 'timeoutMs') ?? 30_000 }
  }

  /** Starts the cluster if it starts on first use. NestJS calls it before each message and event. */
  override async connect(): Promise<void> {
    if (this.#channel.running === undefined) await this.#channel.use(() => {})
  }

  /** Does nothing, because the application owns the cluster. */
  override close(): void {}

  /** Always throws. Listen to the cluster's events instead. */
  override on(): never {
    throw new Error('use the events of the cluster')
  }

  /** Returns the cluster; `undefined` if it starts on first use and has not started yet. */
  override unwrap<T = AnyCluster>(): T {
    return this.#channel.opened?.cluster as T
  }

  /** Sends a message to one service. Called by NestJS. */
  protected override publish(call: ReadPacket, callback: (packet: WritePacket) => void): () => void {
    const unsubscribed = new AbortController()
    let isComplete = false
    const receive = (packet: WritePacket): void => {
      isComplete = packet.isDisposed === true
      callback(packet)
    }
    this.#channel
      .use((channel) => this.#request(channel, call, receive, unsubscribed.signal))
      .catch((err) => {
        if (!unsubscribed.signal.aborted) callback({ err, isDisposed: true })
      })
    // NestJS also unsubscribes after the last packet, when an abort would only cost time.
    return () => {
      if (!isComplete) unsubscribed.abort()
    }
  }

  async #request(
    { space, inbound }: Channel,
    { pattern, data, metadata }: ReadPacket,
    callback: (packet: WritePacket) => void,
    signal: AbortSignal,
  ): Promise<void> {
    const topic = topicOf(space, MESSAGE_PREFIX + this.normalizePattern(pattern))
    const call: Call = { data, ...(metadata && { metadata }) }
    /** The deadline for the first value. */
    let deadline = performance.now() + this.#options.timeoutMs
    let reply = await inbound.request({ tags: this.#tags }, topic, call, isReply, {
      ...this.#options,
      signal,
    })
    for (;;) {
      if (reply.packet !== undefined) {
        callback(reply.packet)
        deadline = Number.POSITIVE_INFINITY
      }
      if (reply.more === undefined) return
      const [server, stream] = reply.more
      const leftMs = Math.max(1, Math.ceil(deadline - performance.now()))
      try {
        signal.throwIfAborted()
        reply = await inbound.request(server, NEXT_TOPIC, stream, isReply, {
          timeoutMs: Math.min(leftMs, 2 * LONG_POLL_MS),
          signal,
        })
      } catch (error) {
        // The caller has unsubscribed or the poll has failed, so let the server cancel the observable.
        space.send(server, CANCEL_TOPIC, stream).catch(() => {})
        throw error
      }
    }
  }

  /** Sends an event to all services. Called by NestJS. */
  protected override async dispatchEvent<T>(packet: ReadPacket): Promise<T> {
    // Destructured here, not in the signature, because the packet type has no `metadata` before NestJS 12.
    const { pattern, data, metadata } = packet
    const sent = await this.#channel.use(({ space }) =>
      space.broadcast(topicOf(space, EVENT_PREFIX + this.normalizePattern(pattern)), {
        data,
        ...(metadata && { metadata }),
      }),
    )
    if (sent.backlogged) await sent.drained()
    // Complete in a later turn. A controller may return this observable, and NestJS must subscribe to it
    // before it completes.
    await nextTurn()
    return undefined as T
  }
}
