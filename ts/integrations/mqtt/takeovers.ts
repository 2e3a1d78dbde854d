import { BoundedMap } from '../../common/bounded.ts'
import { warnOnce } from '../../common/check.ts'
import { isCount } from '../../common/shapes.ts'
import { epochMs } from '../../common/timers.ts'

/** The topic filter on which aedes hears of connections, and closes its own with the same client ID. */
const CONNECTS_FILTER = '$SYS/+/new/clients'
/** Name of that listener. The application's listeners on the same filter must get every announcement. */
const LISTENER_NAME = 'closeSameClients'
const ANNOUNCEMENT_TOPIC = /^\$SYS\/[^/]+\/(new|disconnect)\/clients$/
const CONNECTIONS_MAX = 1_000_000
const UNORDERED_WARNING =
  `HearsayEmitter cannot find the listener ${LISTENER_NAME} of aedes, so an MQTT client that changes brokers ` +
  'quickly can lose both connections. If you minify aedes, keep function names (keepNames in esbuild).'

/** A message of the emitter. In aedes's announcement of a connection, the payload is the client ID. */
interface Announcement {
  topic: string
  payload?: unknown
  /** Set in all packets of aedes. */
  brokerId?: unknown
  /** In milliseconds since the Unix epoch, but later than the client's announcements that its sender had received. */
  connectedAt?: unknown
}

type Listener = (message: Announcement, done: () => void) => void

/**
 * Keeps a late announcement of a client's previous connection from closing its current one.
 *
 * aedes assumes that each announcement is newer than its own connection. A client that changes brokers can be
 * faster than the broadcast, so both brokers would close their connection and publish its will.
 */
export class Takeovers {
  /** The announcements of this broker's connections, by client ID. */
  readonly #connections: BoundedMap<string, { topic: string; connectedAt: number }>
  /** Announced times that this clock has not passed yet, by client ID, so that a wrong one affects no other. */
  readonly #futureTimes: BoundedMap<string, number>
  readonly #repeat: (announcement: Announcement) => void
  /** One for each broker that uses the emitter. */
  readonly #listeners: Listener[] = []

  /** `repeat` sends an announcement to `handleRepeat` of the other brokers. */
  constructor(
    repeat: (announcement: Announcement) => void,
    reportLimit: (name: string, max: number) => void,
  ) {
    const evicted = (): void => reportLimit('ordered MQTT connections', CONNECTIONS_MAX)
    this.#connections = new BoundedMap(CONNECTIONS_MAX, { evicted })
    this.#futureTimes = new BoundedMap(CONNECTIONS_MAX, { evicted })
    this.#repeat = repeat
  }

  /** Whether an aedes broker uses the emitter. */
  get hasBroker(): boolean {
    return this.#listeners.length > 0
  }

  /** Makes aedes close all its connections, as if another broker had taken them over. */
  closeConnections(): void {
    for (const client of [...this.#connections.keys()])
      this.handleRepeat({ topic: '$SYS/hearsay/new/clients', payload: client })
  }

  /** Returns the listener to register in place of this one. Only the listener of aedes is replaced. */
  guard(filter: string, listener: Listener): Listener {
    if (filter !== CONNECTS_FILTER || listener?.name !== LISTENER_NAME) return listener
    const guarded: Listener = (announcement, done) => {
      if (this.#keepsConnection(announcement)) done()
      else listener(announcement, done)
    }
    this.#listeners.push(guarded)
    return guarded
  }

  /** Tracks a message that this process emits, and returns the copy for the other brokers. */
  stamp(message: Announcement): Announcement {
    const kind = ANNOUNCEMENT_TOPIC.exec(message.topic)?.[1]
    if (kind === undefined) return message
    if (this.#listeners.length === 0) {
      if (message.brokerId !== undefined) warnOnce(LISTENER_NAME, () => UNORDERED_WARNING)
      return message
    }
    const [client, topic] = [`${message.payload}`, message.topic.replace('/disconnect/', '/new/')]
    if (kind === 'disconnect') {
      if (this.#connections.get(client)?.topic === topic) this.#connections.delete(client)
      return message
    }
    const connectedAt = Math.max(epochMs(), (this.#futureTimes.get(client) ?? 0) + 1)
    this.#connections.set(client, { topic, connectedAt })
    return { ...message, connectedAt }
  }

  /** Passes a repeated announcement to aedes alone, so that the application hears of a connection once. */
  handleRepeat(announcement: Announcement): void {
    if (!ANNOUNCEMENT_TOPIC.test(announcement.topic)) return
    for (const listener of this.#listeners) listener(announcement, () => {})
  }

  #keepsConnection({ payload, connectedAt }: Announcement): boolean {
    // This process's announcements have no time, and neither have those of a minified aedes.
    if (!isCount(connectedAt)) return false
    const [client, now] = [`${payload}`, epochMs()]
    this.#futureTimes.deleteWhile((time) => time < now)
    if (connectedAt >= Math.max(now, this.#futureTimes.get(client) ?? 0))
      this.#futureTimes.set(client, connectedAt)
    const own = this.#connections.get(client)
    if (own === undefined || own.connectedAt <= connectedAt) {
      this.#connections.delete(client)
      return false
    }
    // The sender may have missed this connection, for example if it started later and its clock is behind.
    this.#repeat({ ...own, payload })
    return true
  }
}
