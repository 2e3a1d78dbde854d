import { attempt } from '../../common/errors.ts'
import type { LogLine } from '../../common/log.ts'
import { clearInterval, epochMs, performance, setInterval } from '../../common/timers.ts'
import type { ClusterRing } from '../../coordination/ring/index.ts'
import { internalsOf, limitReporterOf } from '../../internals.ts'
import type { ClusterEvent } from '../../members/events.ts'
import { styleOf } from '../../options/gossip.ts'
import type { OperatedCluster } from '../operated.ts'
import {
  queryNativeThreads,
  queryResponsiveMembers,
  type SilentMember,
  toSilentMember,
} from '../operator/query.ts'
import { REPORTED_LOCKS_MAX } from '../operator/report.ts'
import { rankedHealth } from './health.ts'
import { describeMembers } from './members.ts'
import { type EventStream, HttpError } from './reply.ts'
import { errorToJson } from './values.ts'

/** Maximum concurrent clients of one member's event stream. */
const CLIENTS_MAX = 100
/** Number of recent log lines that are replayed to new clients. */
const REPLAYED_LOG_LINES_MAX = 200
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
   * Whether to send this member's metrics and phi values every second, every member's view of the cluster
   * every few seconds, and the hash ring when it changes.
   */
  samples: boolean
  /** Whether to send log lines: first the latest {@link REPLAYED_LOG_LINES_MAX}, then each new one. */
  log: boolean
}

interface Client extends FeedOptions {
  readonly stream: EventStream
  /** The version of the hash ring that the client last received. */
  ringVersion?: string
}

function eventToJson(event: ClusterEvent): object {
  return 'error' in event ? { ...event, error: errorToJson(event.error) } : event
}

/**
 * Serves `/v1/events`: sends each client the current members and health, followed by cluster events as they
 * occur.
 */
export class EventFeed {
  readonly #cluster: OperatedCluster
  readonly #clients = new Set<Client>()
  #sampleTimer: NodeJS.Timeout | undefined
  /** The hash ring with default options. It is open only while a client wants samples. */
  #ring: ClusterRing | undefined
  readonly #recentLogLines: LogLine[] = []
  /** Whether a query for all members' reports is running, and when the latest such query started. */
  #isCollectingReports = false
  #reportsRequestedAt = 0

  constructor(cluster: OperatedCluster) {
    this.#cluster = cluster
  }

  /** Forwards the cluster's events and log lines to the clients. Resolves when `events` has finished. */
  async run(events: AsyncIterable<ClusterEvent>): Promise<void> {
    const endLog = internalsOf(this.#cluster).log?.follow((line) => {
      this.#recentLogLines.push(line)
      if (this.#recentLogLines.length > REPLAYED_LOG_LINES_MAX) this.#recentLogLines.shift()
      this.#sendToClients('log', line, ({ log }) => log)
    })
    for await (const event of events) {
      this.#sendToClients(event.type, eventToJson(event))
      // After a membership change, query the other members' views at the next sample instead of waiting for
      // the interval.
      if (event.type.startsWith('member')) this.#reportsRequestedAt = Number.NEGATIVE_INFINITY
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
    limitReporterOf(this.#cluster)('clients of the HTTP event stream', CLIENTS_MAX)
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
    const members = describeMembers(cluster, cluster.members({ liveness: 'all' }))
    const { gossip, phiThreshold = 8 } = internalsOf(cluster)
    stream.send('snapshot', {
      self: cluster.self.name,
      members,
      root: cluster.root(),
      health: rankedHealth(cluster),
      gossipStyle: styleOf(gossip),
      phiThreshold,
    })
    if (options.log) for (const line of this.#recentLogLines) stream.send('log', line)
    this.#updateSampling()
  }

  #sendToClients(event: string, data: object, to: (client: Client) => boolean = () => true): void {
    for (const client of this.#clients) if (to(client)) client.stream.send(event, data)
  }

  /**
   * Starts or stops the timer that samples this member's metrics. It runs only while a client wants samples.
   */
  #updateSampling(): void {
    if (![...this.#clients].some((client) => client.samples)) {
      clearInterval(this.#sampleTimer)
      this.#sampleTimer = undefined
      this.#ring?.close()
      this.#ring = undefined
    } else if (this.#sampleTimer === undefined) {
      this.#sampleTimer = setInterval(() => this.#sendSample(), SAMPLE_INTERVAL_MS).unref()
      this.#sendSample()
    }
  }

  #sendSample(): void {
    const cluster = this.#cluster
    const members = attempt(() => cluster.members({ liveness: ['alive', 'suspect', 'dead'] }))
    // The member has stopped, and `run` is about to close the streams.
    if (members === undefined) return
    const phi = new Map<string, number>()
    const health = rankedHealth(cluster)
    const shown = describeMembers(cluster, members, health)
    for (const { name, phi: value } of shown) {
      if (value !== null && name !== cluster.self.name) phi.set(name, value)
    }
    const { socket, store, rumors, caches } = cluster.metrics()
    const sample = {
      at: epochMs(),
      phi: Object.fromEntries(phi),
      root: cluster.root(),
      health,
      replaced: shown.filter(({ replaced }) => replaced).map(({ id }) => id),
      // The counters of `traffic` omit the streams of messages.
      bytesSent: socket.datagramBytesSent + socket.frameBytesSent,
      bytesReceived: socket.datagramBytesReceived + socket.frameBytesReceived,
      keys: store.keys,
      rumors: rumors.hot ?? 0,
      caches,
      voters: cluster.voters(),
    }
    this.#sendToClients('sample', sample, ({ samples }) => samples)
    this.#sendRing()
    const due = Math.max(REPORT_INTERVAL_MS, members.length * REPORT_INTERVAL_PER_MEMBER_MS)
    if (!this.#isCollectingReports && performance.now() - this.#reportsRequestedAt >= due)
      void this.#collectReports()
  }

  /** Sends the members' shares of the hash ring to the clients that do not have its current version. */
  #sendRing(): void {
    this.#ring ??= this.#cluster.ring()
    const { version } = this.#ring
    const outdated = [...this.#clients].filter((client) => client.samples && client.ringVersion !== version)
    if (outdated.length === 0) return
    const shares = this.#ring.shares()
    for (const client of outdated) {
      client.ringVersion = version
      client.stream.send('ring', { version, shares })
    }
  }

  /**
   * Queries all members for their view of the cluster, and forwards each answer to the clients that want
   * samples.
   */
  async #collectReports(): Promise<void> {
    this.#isCollectingReports = true
    this.#reportsRequestedAt = performance.now()
    try {
      const at = epochMs()
      const silent: SilentMember[] = []
      for await (const answer of queryResponsiveMembers(
        this.#cluster,
        { ask: 'report' },
        REPORT_INTERVAL_MS,
      )) {
        if ('problem' in answer) silent.push(toSilentMember(answer))
        this.#sendToClients('report', { at, ...answer }, ({ samples }) => samples)
      }
      const found = await queryNativeThreads(this.#cluster, silent, REPORTED_LOCKS_MAX)
      const [blocked, failed] = [Object.fromEntries(found.blocked), Object.fromEntries(found.failed)]
      this.#sendToClients('reported', { at, blocked, failed }, ({ samples }) => samples)
    } catch {
      // The member has stopped, or too many queries are running. The sampling timer will query again.
    } finally {
      this.#isCollectingReports = false
    }
  }
}
