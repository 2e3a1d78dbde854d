import { randomUUID } from 'node:crypto'
import { attempt } from '../../common/errors.ts'
import { isAnything, isString, optional, recordOf } from '../../common/shapes.ts'
import { queueMicrotask } from '../../common/timers.ts'
import { type Broker, type Client, hash } from './packets.ts'
import type { PacketStore } from './store.ts'

/** Prefix of the keys that name a client's latest connection. It is followed by the hash of a client ID. */
const CONNECTION_PREFIX = 'c/'
/** Prefix of the keys that mark an expired connection. It is followed by that hash and the connection's ID. */
const MARK_PREFIX = 'x/'

interface Connection {
  client: string
  broker: string
  /** Only a connection whose session can expire has an ID. */
  id?: string
}

const isConnection = recordOf<Connection>({ client: isString, broker: isString, id: optional(isString) })

const connectionKey = (client: string): string => CONNECTION_PREFIX + hash(client)
const markKey = ({ client, id }: Connection): string => `${MARK_PREFIX}${hash(client)}/${id}`

/** Whether aedes passes this client because its MQTT 5 session has expired. */
export const isExpiring = ({ version, closed }: Client): boolean => version === 5 && closed === true

/** What {@link Expiries} needs from the other parts of the persistence. */
export interface ExpiryHost {
  hasSession(client: string): boolean
  deleteSession(client: string): void
  /** Deletes the will that the client has left on this broker. */
  deleteWill(client: string): void
}

/**
 * The expiry of MQTT 5 sessions.
 *
 * aedes expires a session with a timer on the broker that the client has left. That broker cannot know whether
 * the client has reconnected beyond a partition, so it only marks its own connection. A session has expired if
 * its latest connection is marked. It then gets no more messages, and is deleted when the client returns or the
 * mark's TTL passes.
 */
export class Expiries {
  readonly #store: PacketStore
  readonly #limits: { keepMs: number; sessionMs: number }
  readonly #host: ExpiryHost
  /** The IDs of this broker's connections. */
  readonly #ids = new WeakMap<Client, string>()

  constructor(store: PacketStore, limits: { keepMs: number; sessionMs: number }, host: ExpiryHost) {
    this.#store = store
    this.#limits = limits
    this.#host = host
  }

  watch(broker: Broker): void {
    broker.on?.('client', (client: Client) => attempt(() => this.#record(broker, client)))
    // In a takeover, the old connection can close after the new one has replicated. aedes starts the expiry
    // timer just after this event.
    broker.on?.('clientDisconnect', (client: Client) => {
      if (this.#ids.has(client)) queueMicrotask(() => attempt(() => this.#follow(broker, hash(client.id))))
    })
    this.#store.watch(CONNECTION_PREFIX, isConnection, (key) =>
      attempt(() => this.#follow(broker, key.slice(CONNECTION_PREFIX.length))),
    )
    this.#store.watch(MARK_PREFIX, isAnything, (key, mark) => {
      const [, clientHash = ''] = key.split('/')
      attempt(() =>
        mark === undefined ? this.#deleteOverdue(clientHash, key) : this.#follow(broker, clientHash),
      )
    })
  }

  /** Marks a closed connection. Without room for the mark, its session lasts for `sessionMs`. */
  markExpired(client: Client): void {
    attempt(() => {
      const latest = this.#latest(hash(client.id))
      if (latest?.id === undefined || latest.id !== this.#ids.get(client)) return
      // The mark must expire before its connection, or nothing would delete the session.
      const leftMs = this.#store.state.ttlMs(connectionKey(client.id)) ?? 0
      this.#store.state.set(markKey(latest), true, {
        ttlMs: Math.min(this.#limits.keepMs, Math.ceil(leftMs / 2)),
      })
    })
  }

  hasExpired(client: string): boolean {
    const latest = this.#latest(hash(client))
    return latest !== undefined && this.#store.state.has(markKey(latest))
  }

  /**
   * Records a connection if its session can expire, or if that of the previous connection could. The record is
   * never renewed, because a partitioned broker would overwrite a newer one.
   */
  #record(broker: Broker, client: Client): void {
    const canExpire = client.version === 5 && (!client.clean || this.#host.hasSession(client.id))
    if (!canExpire && this.#latest(hash(client.id))?.id === undefined) return
    const connection: Connection = { client: client.id, broker: broker.id }
    if (canExpire) {
      connection.id = randomUUID()
      this.#ids.set(client, connection.id)
    }
    const { state } = this.#store
    const { sessionMs } = this.#limits
    try {
      state.set(connectionKey(client.id), connection, Number.isFinite(sessionMs) ? { ttlMs: sessionMs } : {})
    } catch {
      // A delete needs no room, so even a full store cannot leave an earlier connection as the latest.
      state.delete(connectionKey(client.id))
    }
  }

  /** Applies a client's latest connection to this broker. */
  #follow(broker: Broker, clientHash: string): void {
    const latest = this.#latest(clientHash)
    if (latest === undefined || latest.broker === broker.id) return
    const connected = broker.clients?.[latest.client]
    if (connected === undefined) this.#cancelTimers(broker, latest.client)
    // A partition or a wrong clock can make an earlier connection look like the latest.
    else if (!connected.closed && this.hasExpired(latest.client)) this.#record(broker, connected)
  }

  /** aedes itself cancels a client's expiry and delayed will only if the client returns to the same broker. */
  #cancelTimers(broker: Broker, client: string): void {
    broker.clearSessionExpiry?.(client)
    broker.clearDelayedWill?.(client)
    this.#host.deleteWill(client)
  }

  #deleteOverdue(clientHash: string, expiredMark: string): void {
    const latest = this.#latest(clientHash)
    if (latest !== undefined && markKey(latest) === expiredMark) this.#host.deleteSession(latest.client)
  }

  #latest(clientHash: string): Connection | undefined {
    return this.#store.inbound.get(CONNECTION_PREFIX + clientHash, isConnection)
  }
}
