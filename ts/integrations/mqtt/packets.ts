import { createHash } from 'node:crypto'
import {
  either,
  isBuffer,
  isCount,
  isNumber,
  isString,
  oneOf,
  optional,
  recordOf,
  type Shape,
} from '../../common/shapes.ts'

/** The fields of an aedes packet that the persistence uses. */
export interface Packet {
  cmd?: string
  topic: string
  payload: Buffer | string
  qos?: number
  brokerId?: string
  brokerCounter?: number
  messageId?: number | undefined
  clientId?: string
  length?: number
  retain?: boolean
  properties?: { willDelayInterval?: number }
}

/** A client of a broker. */
export interface Client {
  id: string
  /** The subscriptions that the broker has granted to this connection, by topic filter. */
  subscriptions?: object
  /** The MQTT version. */
  version?: number
  /** Whether the session ends with the connection. */
  clean?: boolean
  closed?: boolean
  close?(): void
}

/** The fields of an aedes broker that the persistence uses. */
export interface Broker {
  id: string
  on?(event: 'client' | 'clientDisconnect', listener: (client: never) => void): unknown
  /** These cancel the timers that aedes 2 starts when an MQTT 5 client leaves. The types of aedes omit them. */
  clearSessionExpiry?(id: string): void
  clearDelayedWill?(id: string): void
  /** The connected clients, by ID. */
  clients?: Record<string, Client & { publish(packet: Packet, done: () => void): void }>
  /** The broker's emitter. It queues new messages while `current` is at least `concurrency`. */
  mq?: { current?: number; concurrency?: number }
  /** The time of each live broker's last heartbeat, by ID. */
  brokers?: object
  closed?: boolean
  authorizePublish?(client: never, packet: never, done: (error?: Error | null) => void): unknown
  publish?(packet: never, done: (error?: Error | null) => void): unknown
}

/** A subscription of an MQTT client. */
export interface Subscription {
  topic: string
  qos: number
}

const ids = { brokerId: optional(isString), brokerCounter: optional(isNumber), messageId: optional(isCount) }
export const isPacket: Shape<Packet> = recordOf<Packet>({
  ...ids,
  cmd: optional(oneOf('publish')),
  topic: isString,
  payload: either(isString, isBuffer),
  qos: optional(isNumber),
  clientId: optional(isString),
})
const isPubrel: Shape<Packet> = recordOf<Packet>({ ...ids, cmd: oneOf('pubrel') })

const MESSAGE_ID_MAX = 0xffff

/** Whether aedes can send a queued packet. Otherwise it would disconnect the client after every login. */
export function isSendable(value: unknown): value is Packet {
  if (!isPacket(value) && !isPubrel(value)) return false
  const { qos = 0, messageId = 0 } = value
  return [0, 1, 2].includes(qos) && messageId <= MESSAGE_ID_MAX
}

/** Copies a packet for storage, without its wire length. */
export function copyForStorage(packet: Packet): Packet {
  const { length: _, ...rest } = packet
  return rest
}

/** Turns a client ID or a topic into a part of a state key, with a fixed length and without `/`. */
export function hash(text: string): string {
  return createHash('sha256').update(text).digest('base64url')
}
