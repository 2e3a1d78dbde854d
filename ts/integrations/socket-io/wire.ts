import {
  type BroadcastOptions,
  type ClusterMessage,
  type ClusterResponse,
  MessageType,
} from 'socket.io-adapter'
import { codeOf } from '../../common/errors.ts'
import {
  either,
  isAnything,
  isBoolean,
  isCount,
  isList,
  isNumber,
  isRecord,
  isString,
  listOf,
  optional,
  recordOf,
  type Shape,
  tupleOf,
} from '../../common/shapes.ts'
import { checkVersion } from '../../common/supported.ts'
import { isPart, isTooLarge, type Part } from '../common/parts.ts'

// This module is the first to use the exports of socket.io-adapter, which an unsupported version lacks.
checkVersion('socket.io')
checkVersion('socket.io-adapter')

/**
 * Which packets a server needs: only those for rooms in which it has clients, or all packets. Connection
 * state recovery needs all packets. An emit-only process needs none, and does not count as a server.
 */
export type RoomInterest = 'rooms' | 'all' | 'none'

/** Announces an adapter to other members. `reserved` is always true. */
export type Announcement = [
  namespace: string,
  uid: string,
  takes: RoomInterest,
  reserved?: boolean | undefined,
  status?: ServerStatus | undefined,
]

/** What connection state recovery needs to know of a server. */
export type ServerStatus = [
  lastPacketNumber: number,
  lastPacketAgeMs: number,
  // The other elements are present only if the server uses recovery.
  uptimeMs?: number | undefined,
  hasHistory?: boolean | undefined,
]

/** A Socket.IO cluster message, with the fields that this adapter adds. */
export type AdapterMessage = ClusterMessage & {
  /**
   * The sender's sequence number for the packet. Set only if the packet can be replayed to reconnecting
   * clients.
   */
  number?: number
  /** Which packets the sender needs. Set in heartbeats, and in all messages of an emit-only process. */
  takes?: RoomInterest
  /** In a heartbeat: as in an {@link Announcement}. */
  status?: ServerStatus
  /** Identifies a packet that is sent on several room topics, so that receivers can drop duplicates. */
  copy?: number
}

type WithoutSender<Message> = Message extends unknown ? Omit<Message, 'uid' | 'nsp'> : never

/** A message before its adapter has added the sender. */
export type OutgoingMessage = WithoutSender<AdapterMessage>

/** The recipients and flags of a broadcast, as they are sent. */
export interface WireOptions {
  rooms: string[]
  except: string[]
  flags: NonNullable<BroadcastOptions['flags']>
}

export function toWireOptions({ rooms, except, flags }: BroadcastOptions): WireOptions {
  return { rooms: [...rooms], except: [...(except ?? [])], flags: flags ?? {} }
}

/** A response to one server. */
export interface AddressedResponse {
  /** The uid of the requesting server. */
  to: string
  response: ClusterResponse
  /** Whether more parts of this response follow. */
  more?: boolean
}

/** A client as `fetchSockets` describes it. */
export interface SocketDetails {
  id: string
  handshake: Record<string, unknown>
  rooms: unknown[]
  data?: unknown
}

type Fields = Record<string, unknown>

/** The Socket.IO packet type of events. */
export const EVENT_PACKET_TYPE = 2

/** Accepts any string as a {@link RoomInterest}. Receivers treat an unknown value as `all`. */
const isRoomInterest = isString as Shape<RoomInterest>
/** Validates broadcast options. Room names are not checked, because Socket.IO allows any value as a room. */
const opts = recordOf<Fields>({ rooms: isList, except: isList, flags: optional(isRecord) })
const packet = (value: unknown): value is Fields =>
  isRecord(value) && isCount(value.type) && (value.type !== EVENT_PACKET_TYPE || isList(value.data))
const requestId = isString

/** The shape of `data` for each type of message. */
const MESSAGE_VALIDATORS = new Map<unknown, Shape<unknown>>([
  [MessageType.INITIAL_HEARTBEAT, isAnything],
  [MessageType.HEARTBEAT, isAnything],
  [MessageType.ADAPTER_CLOSE, isAnything],
  [MessageType.BROADCAST, recordOf<Fields>({ opts, packet, requestId: optional(requestId) })],
  [MessageType.SOCKETS_JOIN, recordOf<Fields>({ opts, rooms: isList })],
  [MessageType.SOCKETS_LEAVE, recordOf<Fields>({ opts, rooms: isList })],
  [MessageType.DISCONNECT_SOCKETS, recordOf<Fields>({ opts })],
  [MessageType.FETCH_SOCKETS, recordOf<Fields>({ opts, requestId })],
  [
    MessageType.SERVER_SIDE_EMIT,
    recordOf<Fields>({ packet: tupleOf(either(isString, isNumber)), requestId: optional(requestId) }),
  ],
])

const sockets = listOf(recordOf<SocketDetails>({ id: isString, handshake: isRecord, rooms: isList }))

/** The shape of `data` for each type of response. */
const RESPONSE_VALIDATORS = new Map<unknown, Shape<unknown>>([
  [MessageType.FETCH_SOCKETS_RESPONSE, recordOf<Fields>({ requestId, sockets })],
  [MessageType.BROADCAST_CLIENT_COUNT, recordOf<Fields>({ requestId, clientCount: isCount })],
  [MessageType.BROADCAST_ACK, recordOf<Fields>({ requestId })],
  [MessageType.SERVER_SIDE_EMIT_RESPONSE, recordOf<Fields>({ requestId })],
])

const isStatus = tupleOf<ServerStatus>(isCount, isNumber, optional(isNumber), optional(isBoolean))

const isEnvelope = recordOf<Fields>({
  uid: isString,
  nsp: isString,
  number: optional(isCount),
  copy: optional(isCount),
  takes: optional(isRoomInterest),
  status: optional(isStatus),
})

export const isMessage = (value: unknown): value is AdapterMessage =>
  isEnvelope(value) && MESSAGE_VALIDATORS.get(value.type)?.(value.data) === true

export const isMessageOrPart: Shape<AdapterMessage | Part> = either(isMessage, isPart)

const isResponse = (value: unknown): value is ClusterResponse =>
  isEnvelope(value) && RESPONSE_VALIDATORS.get(value.type)?.(value.data) === true

export const isAddressedResponse: Shape<AddressedResponse> = recordOf<AddressedResponse>({
  to: isString,
  response: isResponse,
  more: optional(isBoolean),
})

export const isAnnouncements: Shape<Announcement[]> = listOf(
  tupleOf<Announcement>(isString, isString, isRoomInterest, optional(isBoolean), optional(isStatus)),
)

/** Whether a payload was rejected as too large, or could not be encoded. */
export const isUnsendable = (error: unknown): boolean =>
  isTooLarge(error) || codeOf(error) === 'ERR_HEARSAY_CODEC'
