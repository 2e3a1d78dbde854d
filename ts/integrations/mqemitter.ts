/**
 * An MQEmitter whose messages reach the listeners of all processes: for aedes, mercurius and whatever else takes one.
 *
 * @packageDocumentation
 */

import { randomUUID } from 'node:crypto'
import mqemitter, { type Message, type MQEmitter } from 'mqemitter'
import { type AnyCluster, checkedCluster } from '../any-cluster.js'
import { attempt } from '../common/errors.js'
import { isBuffer, isRecord, isString, tupleOf } from '../common/shapes.js'
import { checkVersion } from '../common/supported.js'
import { Inbound } from '../messages/inbound.js'
import type { Sent } from '../messages/publisher.js'
import type { Namespace } from '../namespace.js'
import { broadcastParts, isPart, isTooLarge, Parts } from './common/parts.js'
import { values } from './common/values.js'
import { copied, retainedListeners } from './mqtt/persistence.js'

export { HearsayPersistence, type PersistenceOptions } from './mqtt/persistence.js'

checkVersion('mqemitter', 'mqemitter', ['6.0.0', '8.0.0'])

const TOPIC = 'messages'
/** Topic of messages that are too large for one broadcast and are sent in parts. */
const PARTS = 'parts'

/** Options of a {@link HearsayEmitter}; all but `name` are MQEmitter's own. */
export interface EmitterOptions {
  /** Emitters of the same name hear each other. Default `mqemitter`. */
  name?: string | undefined
  /** Messages that are with their listeners at the same time; further ones wait. Default 0: no limit. */
  concurrency?: number | undefined
  /** Whether a wildcard matches an empty level. Default true. */
  matchEmptyLevels?: boolean | undefined
  /** Between the levels of a topic. Default `/`. */
  separator?: string | undefined
  /** Stands for one level. Default `+`. */
  wildcardOne?: string | undefined
  /** Stands for any number of levels. Default `#`. */
  wildcardSome?: string | undefined
}

/** Levels of a topic at most: MQEmitter throws for more. */
const LEVELS_MAX = 100

const isPayload = (value: unknown): boolean => isString(value) || isBuffer(value)

function isMessage(value: unknown): value is Message {
  if (!isRecord(value) || !isString(value.topic)) return false
  const { topic, payload, brokerId, cmd = 'publish', qos = 0 } = value
  // aedes reads the payload of its own `$SYS` messages without checking it.
  if (topic.startsWith('$SYS/') && !isPayload(payload)) return false
  // It disconnects each subscriber to which it cannot write one of its packets.
  return brokerId === undefined || (cmd === 'publish' && (qos === 0 || qos === 1 || qos === 2))
}

/** MQEmitter declares itself a function, and is a constructor too. */
const Local: new (options?: object) => MQEmitter & { closed: boolean } = mqemitter as never

/**
 * An MQEmitter over a cluster. Listeners of this process are called as by any other MQEmitter; those of other processes get the
 * messages of each process in its order.
 */
export class HearsayEmitter extends Local {
  readonly #space: Namespace
  readonly #ends: (() => void)[]
  /** Goes with each message, so that this emitter leaves out its own when they come back. */
  readonly #id: string = randomUUID()
  readonly #separator: string

  /** Works until `close`, or until the cluster ends. */
  constructor(cluster: AnyCluster, options: EmitterOptions = {}) {
    const { name = 'mqemitter', ...own } = options
    super(own)
    this.#separator = own.separator ?? '/'
    this.#space = checkedCluster(cluster).namespace(name, { codec: values })
    const inbound = new Inbound(this.#space)
    const parts = new Parts()
    const receive = (message: Message): void => {
      if (this.#isDeep(message)) return
      if (message.retain === true && isPayload(message.payload))
        retainedListeners.get(this)?.(message as never)
      super.emit(message)
    }
    this.#ends = [
      inbound.subscribe(TOPIC, tupleOf<[string, Message]>(isString, isMessage), ([from, message]) => {
        if (from !== this.#id) receive(message)
      }),
      inbound.subscribe(PARTS, isPart, (part) => {
        const whole = part[0] === this.#id ? undefined : parts.add(part)
        if (whole === undefined) return
        const message = attempt(() => values.decode(whole))
        if (inbound.accepts(message, isMessage)) receive(message)
      }),
    ]
  }

  /**
   * Hands a message to all listeners. `callback` is called when those of this process are done, no more than 4 MB wait for other members, and
   * another process holds what {@link HearsayPersistence} keeps of the message; with an error if the message was not emitted at all: the
   * emitter is closed, the cluster has ended (`ERR_HEARSAY_STOPPED`), the message has over 32 MiB (`ERR_HEARSAY_VALUE`).
   */
  override emit(message: Message, callback: (error?: Error) => void = () => {}): void {
    if (this.closed || this.#isDeep(message)) {
      super.emit(message, callback)
      return
    }
    let sent: Sent
    try {
      sent = this.#send(message)
    } catch (error) {
      callback(error as Error)
      return
    }
    const copies = copied.get(message)
    super.emit(message, (error) => {
      if (error !== undefined || (copies === undefined && !sent.backlogged)) callback(error)
      else Promise.all([copies, sent.backlogged && sent.drained()]).then(() => callback(), callback)
    })
  }

  #send(message: Message): Sent {
    try {
      return this.#space.broadcast(TOPIC, [this.#id, message])
    } catch (error) {
      if (!isTooLarge(error)) throw error
      return broadcastParts(this.#space, PARTS, this.#id, Buffer.from(values.encode(message)), error)
    }
  }

  #isDeep({ topic }: Message): boolean {
    return topic.length > LEVELS_MAX && topic.split(this.#separator).length > LEVELS_MAX
  }

  /** Ends the listening; `callback` is called soon after. */
  override close(callback: () => void = () => {}): void {
    for (const end of this.#ends) end()
    super.close(callback)
  }
}
