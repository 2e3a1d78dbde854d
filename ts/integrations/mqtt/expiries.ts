import { randomUUID } from 'node:crypto'
import { attempt } from '../../common/errors.js'
import { isAnything, isString, recordOf } from '../../common/shapes.js'
import { queueMicrotask } from '../../common/timers.js'
import { type Broker, type Client, hash } from './packets.js'
import type { PacketStore } from './store.js'

/** Prefix of the keys that name a client's latest connection. It is followed by the hash of a client ID. */
const CONNECTION_PREFIX = 'c/'
/** Prefix of the keys that mark an expired connection. It is followed by that hash and the connection's ID. */
const EXPIRED_PREFIX = 'x/'

interface Connection {
  id: string
  client: string
  broker: string
}

const isConnection = recordOf<Connection>({ id: isString, client: isString, broker: isString })

/** Whether aedes passes this client to end its session. */
export const isExpiring = ({ version, closed }: Client): boolean => version === 5 && closed === true

/**
 * The expiry of MQTT 5 sessions.
 *
 * aedes expires a session with a timer on the broker that the client has left. That broker cannot know whether
 * the client is beyond a partition, so it only marks its own connection. A session has expired if its latest
 * connection is marked. It gets no more messages, and is deleted when the client returns, or `keepMs`
 * after the mark.
 */
export class Expiries {
  readonly #store: PacketStore
  readonly #limits: { keepMs: number; sessionMs: number }
  readonly #connectionIds = new WeakMap<Client, string>()

  constructor(store: PacketStore, limits: { keepMs: number; sessionMs: number }) {
    this.#store = store
    this.#limits = limits
  }

  /** Calls `onOverdue` for a session that has been expired for `keepMs`. */
  watch(onOverdue: (clientHash: string) => void): void {
    this.#store.watch(EXPIRED_PREFIX, isAnything, (key, mark) => {
      const [, clientHash = ''] = key.split('/')
      if (mark === undefined && key === this.#markOfLatest(clientHash)) onOverdue(clientHash)
    })
  }

  /** aedes cancels a client's expiry and delayed will only if the client returns to the same broker. */
  cancelTimersOfMovedClients(broker: Broker, onMoved: (id: string) => void): void {
    const check = (id: string): void => {
      const latest = this.#latest(hash(id))
      if (latest === undefined || latest.broker === broker.id || broker.clients?.[id]) return
      broker.clearSessionExpiry?.(id)
      broker.clearDelayedWill?.(id)
      onMoved(id)
    }
    this.#store.watch(CONNECTION_PREFIX, isConnection, (_, one) => one && attempt(() => check(one.client)))
    // In a takeover, the old connection can close last. aedes starts the expiry after this event.
    broker.on?.('clientDisconnect', (client: Client) => {
      if (this.#connectionIds.has(client)) queueMicrotask(() => attempt(() => check(client.id)))
    })
  }

  /** Records a new connection, unless its client has no session that can expire. */
  recordConnection(client: Client, hasSession: boolean): void {
    const key = CONNECTION_PREFIX + hash(client.id)
    const canExpire = client.version === 5 && (hasSession || !client.clean)
    // A delete needs no free space, so even a full store cannot leave an earlier connection as the latest.
    if (!this.#store.state.delete(key) && !canExpire) return
    const [id, { sessionMs }] = [randomUUID(), this.#limits]
    this.#connectionIds.set(client, id)
    const connection: Connection = { id, client: client.id, broker: this.#store.broker?.id ?? '' }
    this.#store.state.set(key, connection, Number.isFinite(sessionMs) ? { ttlMs: sessionMs } : {})
  }

  /** Marks a connection. If that fails, its session lasts for `sessionMs`. */
  markExpired(client: Client): void {
    const id = this.#connectionIds.get(client)
    if (id === undefined) return
    const key = `${EXPIRED_PREFIX}${hash(client.id)}/${id}`
    attempt(() => this.#store.state.set(key, true, { ttlMs: this.#limits.keepMs }))
  }

  hasExpired(client: string): boolean {
    // Only aedes 2 expires sessions, and this runs for every queued message.
    return (
      this.#store.broker?.clearSessionExpiry !== undefined &&
      this.#store.state.has(this.#markOfLatest(hash(client)))
    )
  }

  #markOfLatest(clientHash: string): string {
    return `${EXPIRED_PREFIX}${clientHash}/${this.#latest(clientHash)?.id}`
  }

  #latest(clientHash: string): Connection | undefined {
    return this.#store.inbound.get(CONNECTION_PREFIX + clientHash, isConnection)
  }
}
