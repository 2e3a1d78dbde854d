/**
 * A cluster-wide MQEmitter for aedes and mercurius, and a replicated persistence for aedes.
 *
 * @packageDocumentation
 */

import { randomUUID } from 'node:crypto'
import type { Readable } from 'node:stream'
import mqemitter, { type Message, type MQEmitter } from 'mqemitter'
import { isRunning } from '../addon/natives.ts'
import type { ClusterSource } from '../any-cluster.ts'
import { knownOptions } from '../common/check.ts'
import { attempt, stoppedError } from '../common/errors.ts'
import { isBuffer, isRecord, isString, tupleOf } from '../common/shapes.ts'
import { checkVersion } from '../common/supported.ts'
import { type FirstUse, starters } from '../first-use.ts'
import { limitReporterOf } from '../internals.ts'
import { onMemberStop } from '../members/stop.ts'
import type { Sent } from '../messages/publisher.ts'
import type { Namespace } from '../namespace.ts'
import { type Channel, channelOn } from './common/channel.ts'
import { numberOrDefault } from './common/host-number.ts'
import { broadcastParts, isPart, isTooLarge, Reassembler } from './common/parts.ts'
import { values } from './common/values.ts'
import { pendingReplications } from './mqtt/queues.ts'
import { retainedListeners } from './mqtt/retained.ts'
import { Takeovers } from './mqtt/takeovers.ts'

export { HearsayPersistence, type PersistenceOptions } from './mqtt/persistence.ts'

checkVersion('mqemitter')

const MESSAGES_TOPIC = 'messages'
/** Topic of messages that are too large for one broadcast and are sent in parts. */
const PARTS_TOPIC = 'parts'
/** Topic on which a broker repeats the announcement of an MQTT connection. */
const TAKEOVERS_TOPIC = 'takeovers'

/** Options of a {@link HearsayEmitter}. All except `name` are those of MQEmitter. */
export interface EmitterOptions {
  /** Emitters with the same name share their messages. Default `mqemitter`. */
  name?: string | undefined
  /**
   * Maximum number of messages that listeners process concurrently; further messages are queued. Default 0,
   * for no limit.
   */
  concurrency?: number | undefined
  /** Whether a wildcard matches an empty level. Default `true`. */
  matchEmptyLevels?: boolean | undefined
  /** The separator between topic levels. Default `/`. */
  separator?: string | undefined
  /** The wildcard for one level. Default `+`. */
  wildcardOne?: string | undefined
  /** The wildcard for any number of levels. Default `#`. */
  wildcardSome?: string | undefined
}

const OPTION_NAMES = [
  'name',
  'concurrency',
  'matchEmptyLevels',
  'separator',
  'wildcardOne',
  'wildcardSome',
] as const

/** Maximum number of levels in an MQTT topic (`a/b/c` has three). MQEmitter throws for deeper topics. */
const TOPIC_LEVELS_MAX = 100

const isPayload = (value: unknown): boolean => isString(value) || isBuffer(value)
const isPrimitive = (value: unknown): boolean => value === null || typeof value !== 'object'
const isConvertible = (value: unknown): boolean =>
  isPrimitive(value) || attempt(() => Number(value)) !== undefined

function isMessage(value: unknown): value is Message {
  if (!isRecord(value) || !isString(value.topic)) return false
  const { topic, payload, brokerId, cmd = 'publish', qos = 0 } = value
  // aedes reads the payload of its own `$SYS` messages without checking it.
  if (topic.startsWith('$SYS/') && !isPayload(payload)) return false
  // A message without `brokerId` need not be an MQTT packet, but aedes still compares these fields with numbers.
  if (brokerId === undefined) return isConvertible(value.brokerCounter) && isConvertible(qos)
  // aedes converts these fields to a string and a number, which can throw for an object.
  if (!isPrimitive(brokerId) || !isPrimitive(value.brokerCounter)) return false
  // aedes disconnects a subscriber if it cannot serialize a packet for it.
  return cmd === 'publish' && (qos === 0 || qos === 1 || qos === 2)
}

/** A message with the ID of its emitter. */
const isEnvelope = tupleOf<[string, Message]>(isString, isMessage)

/** MQEmitter is declared as a function, but also works as a constructor. */
const LocalEmitter: new (options?: object) => MQEmitter & { closed: boolean } = mqemitter as never

/**
 * An MQEmitter that delivers messages to the listeners in all processes, in order for each sender.
 *
 * The callback of `emit` waits while the send queue is backlogged.
 *
 * With aedes, a broker announces each connection on `$SYS/<broker>/new/clients`, and the others close that
 * client's older connection. Their copy has the extra field `connectedAt`, in milliseconds since the Unix
 * epoch. If clocks differ and an announcement is late, a client that changes brokers can lose its new
 * connection once. After a partition of over a minute, it can keep both.
 *
 * When the member stops, aedes disconnects its clients.
 *
 * @example
 * ```ts
 * import { HearsayEmitter } from 'hearsay/mqemitter'
 *
 * const emitter = new HearsayEmitter(cluster)
 * emitter.emit({ topic: 'rooms/kitchen/temperature', payload: '21.5' })
 * ```
 */
export class HearsayEmitter extends LocalEmitter {
  readonly #channel: FirstUse<Channel>
  readonly #cleanups: (() => void)[]
  /** Sent with each message, so that this emitter can skip its own broadcasts. */
  readonly #id: string = randomUUID()
  readonly #separator: string
  /** The queues of the open mercurius subscriptions. */
  readonly #queues = new Set<Readable>()
  /** Whether listeners move to a new member after a stop, as with `lazyCluster`. */
  readonly #followsRestarts: boolean
  readonly #takeovers: Takeovers = new Takeovers(
    (announcement) =>
      attempt(() => this.#channel.running?.space.broadcast(TAKEOVERS_TOPIC, [this.#id, announcement])),
    (name, max) => this.#channel.running && limitReporterOf(this.#channel.running.cluster)(name, max),
  )

  /** Creates an emitter that works until `close`, or until the member stops. */
  constructor(cluster: ClusterSource, options: EmitterOptions = {}) {
    const { name = 'mqemitter', ...emitterOptions } = knownOptions(options, OPTION_NAMES)
    super({ ...emitterOptions, concurrency: numberOrDefault(emitterOptions.concurrency, 'concurrency', 0) })
    this.#separator = emitterOptions.separator ?? '/'
    this.#channel = channelOn(cluster, name)
    this.#followsRestarts = starters.get(cluster)?.follow !== undefined
    this.#cleanups = [this.#channel.listen((channel) => this.#subscribe(channel), false)]
  }

  /**
   * Adds a listener. If the cluster starts on first use, the first listener starts it.
   *
   * `done` gets `ERR_HEARSAY_STOPPED` if the member has stopped.
   */
  override on(...[topic, listener, done]: Parameters<MQEmitter['on']>): this {
    if (this.#cleanups.length === 1 && !this.closed) this.#cleanups.push(this.#channel.listen(() => () => {}))
    const isStopped = this.#isStopped
    super.on(topic, this.#takeovers.guard(topic, listener), isStopped ? undefined : done)
    if (isStopped && done !== undefined) this.#replaceMember().then(() => done(), done)
    return this
  }

  /**
   * Pushes the payloads of a topic to a GraphQL subscription. mercurius calls it if this emitter is its `pubsub`.
   *
   * The subscription fails with `ERR_HEARSAY_STOPPED` when the member stops, unless `lazyCluster` can replace it.
   */
  subscribe(topic: string, queue: Readable & { close?: unknown }): Promise<void> {
    const listener = ({ payload }: Message, done: () => void): void => {
      if (this.#queues.has(queue)) queue.push(payload)
      done()
    }
    const unsubscribe = (): void => {
      this.#queues.delete(queue)
      this.removeListener(topic, listener)
    }
    // mercurius calls these functions when the subscription closes. One queue can have several topics.
    queue.close = [queue.close ?? [], unsubscribe].flat()
    this.#queues.add(queue)
    return new Promise((resolve, reject) => {
      this.on(topic, listener, (error?: Error) => (error ? reject(error) : resolve()))
    })
  }

  /** The same as `emit`. mercurius calls it if this emitter is its `pubsub`. */
  publish(message: Message, callback?: (error?: Error) => void): void {
    this.emit(message, callback)
  }

  get #isStopped(): boolean {
    const { opened } = this.#channel
    return opened !== undefined && !isRunning(opened.cluster)
  }

  /** An aedes broker cannot move to another member, so its last messages must not make `lazyCluster` start one. */
  get #canRestart(): boolean {
    return this.#followsRestarts && !this.#takeovers.hasBroker
  }

  async #replaceMember(): Promise<void> {
    if (!this.#canRestart) throw stoppedError()
    await this.#channel.use(() => {})
  }

  /** Lets the clients of aedes and mercurius know that they must reconnect to another server. */
  #handleStop(): void {
    if (this.#canRestart) return
    this.#takeovers.closeConnections()
    for (const queue of this.#queues) queue.destroy(stoppedError())
    this.#queues.clear()
  }

  #subscribe({ cluster, inbound }: Channel): () => void {
    const parts = new Reassembler(cluster)
    const receive = (message: Message, member: string): void => {
      if (this.#hasTooManyLevels(message)) return
      if (message.retain === true && isPayload(message.payload))
        retainedListeners.get(this)?.(message as never, member)
      super.emit(message)
    }
    const cleanups = [
      onMemberStop(cluster, () => this.#handleStop()),
      inbound.subscribe(MESSAGES_TOPIC, isEnvelope, ([from, message], sender) => {
        if (from !== this.#id) receive(message, sender.from)
      }),
      inbound.subscribe(TAKEOVERS_TOPIC, isEnvelope, ([from, message]) => {
        if (from !== this.#id) this.#takeovers.handleRepeat(message)
      }),
      inbound.subscribe(PARTS_TOPIC, isPart, (part, sender) => {
        const whole = part[0] === this.#id ? undefined : parts.add(part)
        if (whole === undefined) return
        const message = attempt(() => values.decode(whole))
        if (inbound.accepts(message, isMessage)) receive(message, sender.from)
      }),
    ]
    return () => {
      for (const cleanup of cleanups) cleanup()
    }
  }

  /**
   * Delivers a message to the listeners in all processes.
   *
   * `callback` runs when the local listeners are done and at most 4 MiB are queued for other members. For a
   * QoS 2 message that {@link HearsayPersistence} stores, it also waits for a copy on another member.
   *
   * It gets an error if nothing was emitted: the emitter is closed, the member has stopped
   * (`ERR_HEARSAY_STOPPED`), or the message exceeds 32 MiB (`ERR_HEARSAY_VALUE`).
   */
  override emit(message: Message, callback: (error?: Error) => void = () => {}): void {
    const { running } = this.#channel
    if (this.closed || this.#hasTooManyLevels(message)) super.emit(message, callback)
    else if (running !== undefined) this.#emit(running.space, message, callback)
    else if (this.#isStopped && !this.#canRestart) callback(stoppedError())
    else this.#channel.use(({ space }) => this.#emit(space, message, callback)).catch(callback)
    // biome-ignore lint/correctness/noVoidTypeReturn: MQEmitter returns itself, although its types say `void`.
    return this as never
  }

  #emit(space: Namespace, message: Message, callback: (error?: Error) => void): void {
    let sent: Sent
    try {
      sent = this.#send(space, this.#takeovers.stamp(message))
    } catch (error) {
      callback(error as Error)
      return
    }
    const replicated = pendingReplications.get(message)
    super.emit(message, (error) => {
      if (error !== undefined || (replicated === undefined && !sent.backlogged)) callback(error)
      else Promise.all([replicated, sent.backlogged && sent.drained()]).then(() => callback(), callback)
    })
  }

  #send(space: Namespace, message: Message): Sent {
    try {
      return space.broadcast(MESSAGES_TOPIC, [this.#id, message])
    } catch (error) {
      if (!isTooLarge(error)) throw error
      return broadcastParts(space, PARTS_TOPIC, this.#id, Buffer.from(values.encode(message)), error)
    }
  }

  #hasTooManyLevels({ topic }: Message): boolean {
    return topic.length > TOPIC_LEVELS_MAX && topic.split(this.#separator).length > TOPIC_LEVELS_MAX
  }

  /** Stops receiving messages, then calls `callback`. */
  override close(callback: () => void = () => {}): void {
    for (const cleanup of this.#cleanups) cleanup()
    // biome-ignore lint/correctness/noVoidTypeReturn: as in `emit`.
    return super.close(callback)
  }
}
