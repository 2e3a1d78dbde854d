import { attempt } from '../../common/errors.js'
import type { LogLine } from '../../common/log.js'
import { clearInterval, epochMs, performance, setInterval } from '../../common/timers.js'
import { internalsOf } from '../../internals.js'
import type { ClusterEvent } from '../../members/events.js'
import type { Operated } from '../operated.js'
import { queryAll } from '../operator/query.js'
import { showMembers } from './members.js'
import { type EventStream, HttpError } from './reply.js'
import { showError } from './values.js'

/** Maximum concurrent clients of one member's event stream. */
const CLIENTS_MAX = 100
/** Number of recent log lines that are replayed to new clients. */
const LINES_MAX = 200
/** How often this member's metrics and phi values are sent to the event stream's clients. */
const SAMPLE_INTERVAL_MS = 1_000
/**
 * Minimum interval between queries for every member's view of the cluster. Large clusters use a longer
 * interval.
 */
const REPORT_INTERVAL_MS = 2_000
const REPORT_INTERVAL_PER_MEMBER_MS = 20

/** What a client of `/v1/events` wants in addition to events. */
export interface FeedOptions {
  /**
   * Whether to send this member's metrics and phi values every second, and every member's view of the cluster
   * every few seconds.
   */
  samples: boolean
  /** Whether to send log lines: first the latest {@link LINES_MAX}, then each new one. */
  log: boolean
}

interface Client extends FeedOptions {
  readonly stream: EventStream
}

function showEvent(event: ClusterEvent): object {
  return 'error' in event ? { ...event, error: showError(event.error) } : event
}

/**
 * Serves `/v1/events`: sends each client the current members and health, followed by cluster events as they
 * occur.
 */
export class Feed {
  readonly #cluster: Operated
  readonly #clients = new Set<Client>()
  #sampling: NodeJS.Timeout | undefined
  readonly #lines: LogLine[] = []
  /** Whether a query for all members' reports is running, and when the latest such query started. */
  #isCollecting = false
  #collectedAt = 0

  constructor(cluster: Operated) {
    this.#cluster = cluster
  }

  /** Forwards the cluster's events and log lines to the clients. Resolves when `events` has finished. */
  async run(events: AsyncIterable<ClusterEvent>): Promise<void> {
    const endLog = internalsOf(this.#cluster).log?.follow((line) => {
      this.#lines.push(line)
      if (this.#lines.length > LINES_MAX) this.#lines.shift()
      this.#send('log', line, ({ log }) => log)
    })
    for await (const event of events) {
      this.#send(event.type, showEvent(event))
      // After a membership change, query the other members' views at the next sample instead of waiting for
      // the interval.
      if (event.type.startsWith('member')) this.#collectedAt = Number.NEGATIVE_INFINITY
    }
    endLog?.()
    await Promise.all(
      [...this.#clients].map(({ stream }) => {
        stream.send('end', {})
        return stream.end()
      }),
    )
  }

  /** Throws a 503 error if the event stream already has its maximum number of clients. */
  admit(): void {
    if (this.#clients.size < CLIENTS_MAX) return
    throw new HttpError(503, `the event stream already has the maximum of ${CLIENTS_MAX} clients`, {
      'retry-after': '10',
    })
  }

  add(stream: EventStream, options: FeedOptions): void {
    const client = { stream, ...options }
    this.#clients.add(client)
    stream.signal.addEventListener('abort', () => {
      this.#clients.delete(client)
      this.#updateSampling()
    })
    const cluster = this.#cluster
    const members = showMembers(cluster, cluster.members({ liveness: 'all' }))
    stream.send('snapshot', {
      self: cluster.self.name,
      members,
      root: cluster.root(),
      health: cluster.health(),
    })
    if (options.log) for (const line of this.#lines) stream.send('log', line)
    this.#updateSampling()
  }

  #send(event: string, data: object, to: (client: Client) => boolean = () => true): void {
    for (const client of this.#clients) if (to(client)) client.stream.send(event, data)
  }

  /**
   * Starts or stops the timer that samples this member's metrics. It runs only while a client wants samples.
   */
  #updateSampling(): void {
    if (![...this.#clients].some((client) => client.samples)) {
      clearInterval(this.#sampling)
      this.#sampling = undefined
    } else if (this.#sampling === undefined) {
      this.#sampling = setInterval(() => this.#sample(), SAMPLE_INTERVAL_MS).unref()
      this.#sample()
    }
  }

  #sample(): void {
    const cluster = this.#cluster
    const members = attempt(() => cluster.members({ liveness: ['alive', 'suspect', 'dead'] }))
    // The member has stopped, and `run` is about to close the streams.
    if (members === undefined) return
    const phi = new Map<string, number>()
    const health = cluster.health()
    const shown = showMembers(cluster, members, health)
    for (const { name, phi: value } of shown) {
      if (value !== null && name !== cluster.self.name) phi.set(name, value)
    }
    const { traffic, store, rumors, caches } = cluster.metrics()
    const sample = {
      at: epochMs(),
      phi: Object.fromEntries(phi),
      root: cluster.root(),
      health,
      replaced: shown.filter(({ replaced }) => replaced).map(({ id }) => id),
      bytesSent: traffic.bytesSent + traffic.frameBytesSent,
      bytesReceived: traffic.bytesReceived + traffic.frameBytesReceived,
      keys: store.keys,
      rumors: rumors.hot ?? 0,
      caches,
      voters: cluster.voters(),
    }
    this.#send('sample', sample, ({ samples }) => samples)
    const due = Math.max(REPORT_INTERVAL_MS, members.length * REPORT_INTERVAL_PER_MEMBER_MS)
    if (!this.#isCollecting && performance.now() - this.#collectedAt >= due) void this.#collectReports()
  }

  /**
   * Queries all members for their view of the cluster, and forwards each answer to the clients that want
   * samples.
   */
  async #collectReports(): Promise<void> {
    this.#isCollecting = true
    this.#collectedAt = performance.now()
    try {
      const at = epochMs()
      for await (const answer of queryAll(this.#cluster, { ask: 'report' }, REPORT_INTERVAL_MS)) {
        this.#send('report', { at, ...answer }, ({ samples }) => samples)
      }
      this.#send('reported', { at }, ({ samples }) => samples)
    } catch {
      // The member has stopped, or too many queries are running. The sampling timer will query again.
    } finally {
      this.#isCollecting = false
    }
  }
}
