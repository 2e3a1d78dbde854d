import { randomBytes } from 'node:crypto'
import type { AnyCluster } from '../../any-cluster.ts'
import { linkedAbortController } from '../../common/abort.ts'
import { beforeLeaving } from '../../common/attached.ts'
import { BoundedMap } from '../../common/bounded.ts'
import { attempt, HearsayError, stoppedError } from '../../common/errors.ts'
import { classifyFailure, isUnanswered } from '../../common/peer-failure.ts'
import { within } from '../../common/promises.ts'
import type { LimitReached } from '../../common/reached-limits.ts'
import { BULK_TRIPS } from '../../common/round-trips.ts'
import {
  isBuffer,
  isCount,
  isNumber,
  isString,
  listOf,
  oneOf,
  optional,
  recordOf,
  tupleOf,
} from '../../common/shapes.ts'
import { Stream, type StreamOptions } from '../../common/stream.ts'
import { after, epochMs, performance, sleep, type Timer } from '../../common/timers.ts'
import { fallbacksOf, limitReporterOf, roundTripsOf } from '../../internals.ts'
import { peerFeedOf } from '../../members/peer-feed.ts'
import { Inbound } from '../../messages/inbound.ts'
import type { Sent } from '../../messages/publisher.ts'
import type { Namespace } from '../../namespace.ts'
import { shared } from '../common/shared.ts'
import { topicOf } from '../common/topic.ts'
import { values } from '../common/values.ts'
import { formatId, parseId, type ReplayCursor } from './event-id.ts'
import { type EventMark, isWireRemoval, lacksEvent, mayHaveGap, type WireRemoval } from './gaps.ts'

const HISTORY_TOPIC = 'history'
const TRANSFER_TOPIC = 'take'
/**
 * When this server leaves and hands over its events: how long a server has to accept one page of them, before
 * the next server is tried as well.
 */
const TRANSFER_TIMEOUT_MS = 500
/** Prefix of the broadcast topics that carry events. The application's topic name follows. */
const EVENT_TOPIC_PREFIX = 'topic '
/**
 * How long a request for past events waits, so that requests for other topics can join it. Clients often
 * reconnect at the same time.
 */
const BATCH_DELAY_MS = 5
const BATCH_TOPICS_MAX = 1_000
/** Timeout of the request for one page of another server's past events. */
const HISTORY_TIMEOUT_MS = 2_000
/** Maximum size of one page of past events, in bytes. A page with a single event can be larger. */
const PAGE_BYTES_MAX = 262_144
/** Bytes added to each event's size to account for its overhead, both in memory and in a page of events. */
const EVENT_OVERHEAD_BYTES = 500
/**
 * Maximum number of new events buffered for a slow subscriber. A replay raises the limit by its own length.
 */
const BUFFERED_EVENTS_MAX = 10_000
/** Minimum time between two sweeps for expired events. */
const SWEEP_INTERVAL_MIN_MS = 1_000
/**
 * The assumed maximum time for an event to reach all servers. It keeps event IDs short: an ID lists only the
 * publishers seen within twice this time. From any other publisher, the client is assumed to have every event
 * older than this time.
 */
const DELIVERY_DELAY_MAX_MS = 10_000

/** An event on the wire: its publisher, that publisher's sequence number, and its data. */
type WireEvent = [publisher: string, number: number, data: Buffer]

interface RetainedEvent {
  topic: Topic
  wire: WireEvent
  /** The estimated time of publication, by `performance.now()`. */
  at: number
  /** When the event arrived on this server, by `performance.now()`. */
  retainedAt: number
  /** The event's position in this server's order of arrival. */
  sequence: number
}

/** An event in a reader's buffer, still encoded. */
interface BufferedEvent {
  id: string
  data: Buffer
}

/** A reader's stream of event IDs and data. Each reader decodes its own copy of the data. */
export type Events = Stream<BufferedEvent, [id: string, data: unknown]>

interface Reader {
  stream: Events
  options: StreamOptions<BufferedEvent, [id: string, data: unknown]>
  /** Aborts the stream with an `AbortError`. */
  controller: AbortController
  /** Whether the replay of missed events has finished, so that new events are delivered as they arrive. */
  live: boolean
  /**
   * Which events the client already had when it reconnected. Late duplicates of those events are dropped
   * until `cursorExpiresAt`.
   */
  cursor: ReplayCursor | undefined
  cursorExpiresAt: number
  onGap: (() => unknown) | undefined
}

/** Where a reader starts, and how it is cancelled and notified. `SubscribeOptions` describes the fields. */
export interface ReaderOptions {
  lastEventId: string | undefined
  signal: AbortSignal | undefined
  onGap: (() => unknown) | undefined
}

interface Topic {
  name: string
  /** The events kept for replay, keyed by publisher ID plus sequence number. */
  retained: Map<string, RetainedEvent>
  /** The newest event that has expired or was evicted, on this server or on one that it fetched from. */
  lastRemoved: EventMark | undefined
  /**
   * By publisher ID: the sequence number and arrival time of its last event. The most recent publisher is
   * last.
   */
  last: Map<string, { number: number; at: number }>
  readers: Map<Events, Reader>
  /**
   * Cancels the subscription to this topic's broadcasts. The subscription stays open for `keepMs` after the
   * last reader has closed.
   */
  unsubscribe: (() => void) | undefined
  /** When the subscription started, in milliseconds since the Unix epoch. */
  subscribedAt: number
  /** When a reader last closed, by `performance.now()`. */
  readerClosedAt: number
  /**
   * Resolves when this topic's past events have been fetched from the other servers, to whether all of them
   * responded. Undefined if the next client that resumes must start a fetch.
   */
  historyFetched: Promise<boolean> | undefined
}

/** Requests a page of a server's retained events for these topics, starting after the position `from`. */
interface HistoryRequest {
  topics: string[]
  from: [topic: number, sequence: number]
}

/** An event that a leaving server hands over. */
type TransferredEvent = [topic: string, ageMs: number, ...WireEvent]

interface HistoryPage {
  events: [topic: number, ageMs: number, ...WireEvent][]
  from?: HistoryRequest['from']
  /** Only in the last page. */
  removed?: WireRemoval[]
  /** Only in the last page: the time since this server last saw a crash, which a newer server cannot know. */
  crashAgeMs?: number | undefined
}

/**
 * Validates a publisher ID. Only URL-safe characters are allowed, because publisher IDs become part of event
 * IDs, which clients send in headers and URLs.
 */
const isPublisher = (value: unknown): value is string => isString(value) && /^[\w-]{8}$/.test(value)
const WIRE_EVENT_VALIDATORS = [isPublisher, isCount, isBuffer] as const
const isWireEvent = tupleOf<WireEvent>(...WIRE_EVENT_VALIDATORS)
const isPosition = tupleOf<HistoryRequest['from']>(isCount, isCount)
const isHistoryRequest = recordOf<HistoryRequest>({ topics: listOf(isString), from: isPosition })
const isTransfer = listOf(tupleOf<TransferredEvent>(isString, isNumber, ...WIRE_EVENT_VALIDATORS))
const isHistoryPage = recordOf<HistoryPage>({
  events: listOf(tupleOf<HistoryPage['events'][number]>(isCount, isNumber, ...WIRE_EVENT_VALIDATORS)),
  from: optional(isPosition),
  removed: optional(listOf(isWireRemoval)),
  crashAgeMs: optional(isNumber),
})

/**
 * Retains events for replay: those that this server publishes, and those of the topics that it subscribes to.
 * All `HearsayEvents` with the same name share one log.
 */
export class EventLog {
  readonly #cluster: AnyCluster
  readonly #space: Namespace
  readonly #inbound: Inbound
  readonly #limitReached: LimitReached
  /** How long events are kept for replay, in milliseconds. */
  #keepMs = 0
  readonly #publisherId: string = randomBytes(6).toString('base64url')
  readonly #topics = new Map<string, Topic>()
  /** The retained events of all topics, oldest first. */
  readonly #retained: BoundedMap<number, RetainedEvent> = new BoundedMap(0, {
    weigh: ({ wire }) => sizeOf(wire),
    evicted: (event) => {
      removeFromTopic(event)
      if (event.retainedAt + this.#keepMs > performance.now())
        this.#limitReached('bytes of resumable events', this.#retained.max)
    },
  })
  #lastPublishedNumber = 0
  /** The number of the newest own event that has yet to reach this server's subscription. */
  #unreceivedNumber: number | undefined
  #lastSequence = 0
  /** The last sequence number that this leaving server has handed over, and the IDs of its peers at that time. */
  #transferred = { upTo: 0, peers: [] as string[] }
  #fetchBatch: { topics: string[]; done: Promise<boolean> } | undefined
  #sweepTimer: Timer | undefined
  /** When a crash was last detected, by `performance.now()`. Events that only the crashed member kept are lost. */
  #crashedAt: number | undefined

  constructor(cluster: AnyCluster, name: string) {
    this.#cluster = cluster
    this.#limitReached = limitReporterOf(cluster)
    this.#space = cluster.namespace(name, { codec: values })
    this.#inbound = new Inbound(this.#space)
    this.#inbound.respond(HISTORY_TOPIC, isHistoryRequest, (page) => this.#historyPage(page))
    const stopAccepting = this.#inbound.respond(TRANSFER_TOPIC, isTransfer, (batch) =>
      this.#acceptTransfer(batch),
    )
    beforeLeaving(cluster, async (timeoutMs) => {
      stopAccepting()
      await this.#transferAll(performance.now() + timeoutMs)
    })
    // A member that was unknown or unreachable may have events that this server could not fetch, so fetch past
    // events again.
    peerFeedOf(cluster).follow({
      up: () => this.#invalidateHistory(this.#topics.keys()),
      // A member that restarts quickly is replaced without being declared dead.
      down: ({ liveness }) => {
        if (liveness !== 'left') this.#recordCrash(performance.now())
      },
    })
    void this.#abortOnStop()
  }

  /** Aborts all subscriptions when the cluster stops, so that their clients resume on other servers. */
  async #abortOnStop(): Promise<void> {
    const changes = this.#space.state.watch()
    while (!(await changes.next()).done);
    for (const { readers } of this.#topics.values()) {
      for (const { controller } of [...readers.values()]) controller.abort(stoppedError())
    }
    this.#topics.clear()
    this.#retained.clear()
  }

  /** Raises how long events are kept for replay, and their memory limit, to at least these values. */
  keep(ms: number, bytesMax: number): void {
    this.#keepMs = Math.max(this.#keepMs, ms)
    this.#retained.max = Math.max(this.#retained.max, bytesMax)
  }

  publish(name: string, data: unknown): Sent {
    const wire: WireEvent = [this.#publisherId, ++this.#lastPublishedNumber, Buffer.from(values.encode(data))]
    const sent = this.#space.broadcast(topicOf(this.#space, EVENT_TOPIC_PREFIX + name), wire)
    const topic = this.#getOrCreateTopic(name)
    // Keep the event for replay. If this server subscribes to the topic, `#receive` does that instead, so
    // that the event is ordered with the events of other servers.
    if (topic.unsubscribe === undefined) this.#retainEvent(topic, wire, performance.now())
    else this.#unreceivedNumber = this.#lastPublishedNumber
    return sent
  }

  subscribe(name: string, { lastEventId, signal, onGap }: ReaderOptions): Events {
    const topic = this.#getOrCreateTopic(name)
    this.#listen(topic)
    const { controller, unlink } = linkedAbortController(signal)
    const options: Reader['options'] = {
      max: BUFFERED_EVENTS_MAX,
      map: ({ id, data }) => attempt(() => [id, this.#inbound.decode(() => values.decode(data))]),
      onDropped: () => {
        this.#limitReached('events buffered for a subscriber', BUFFERED_EVENTS_MAX)
        const text = `over ${options.max} events are buffered for a slow reader`
        controller.abort(new HearsayError('ERR_HEARSAY_BUSY', text))
      },
      onClosed: (closed) => {
        unlink()
        topic.readerClosedAt = performance.now()
        topic.readers.delete(closed)
      },
      signal: controller.signal,
    }
    const stream: Events = new Stream(options)
    if (controller.signal.aborted) return stream
    const cursor = lastEventId ? parseId(lastEventId) : undefined
    const reader: Reader = {
      stream,
      options,
      controller,
      live: cursor === undefined,
      cursor,
      cursorExpiresAt: 0,
      onGap,
    }
    topic.readers.set(stream, reader)
    if (cursor !== undefined) void this.#replayMissedEvents(topic, reader, cursor)
    // A malformed ID replays nothing. Let the caller have its iterator first.
    else if (lastEventId) void Promise.resolve().then(() => reportGap(topic, reader))
    return stream
  }

  #getOrCreateTopic(name: string): Topic {
    this.#sweepTimer ??= this.#scheduleSweep()
    return this.#topics.getOrInsertComputed(name, () => ({
      name,
      retained: new Map(),
      lastRemoved: undefined,
      last: new Map(),
      readers: new Map(),
      unsubscribe: undefined,
      subscribedAt: 0,
      readerClosedAt: 0,
      historyFetched: undefined,
    }))
  }

  #listen(topic: Topic): void {
    if (topic.unsubscribe !== undefined) return
    topic.subscribedAt = epochMs()
    topic.unsubscribe = this.#inbound.subscribe(
      topicOf(this.#space, EVENT_TOPIC_PREFIX + topic.name),
      isWireEvent,
      (wire) => {
        this.#receive(topic, wire)
      },
    )
  }

  #receive(topic: Topic, wire: WireEvent): void {
    const [publisher, number, data] = wire
    const now = performance.now()
    this.#retainEvent(topic, wire, now)
    if (number === this.#unreceivedNumber && publisher === this.#publisherId)
      this.#unreceivedNumber = undefined
    topic.last.delete(publisher)
    topic.last.set(publisher, { number, at: now })
    // All readers that are not resuming from an earlier event ID get the same ID, so format it only once.
    let sharedId: string | undefined
    for (const reader of topic.readers.values()) {
      if (!reader.live) continue
      if (reader.cursor !== undefined && reader.cursorExpiresAt < now) reader.cursor = undefined
      if (number <= (reader.cursor?.numbers.get(publisher) ?? 0)) continue
      const { cursor, stream } = reader
      if (cursor === undefined) sharedId ??= formatId(this.#cursorOf(topic), this.#limitReached)
      stream.push({
        id:
          cursor === undefined
            ? String(sharedId)
            : formatId(this.#cursorOf(topic, cursor), this.#limitReached),
        data,
      })
    }
  }

  /**
   * Returns the replay position to encode in the next event ID. It covers every event that this server has
   * received on the topic, plus the events that the client had before it reconnected (`resumedFrom`).
   */
  #cursorOf({ last, subscribedAt: since }: Topic, resumedFrom?: ReplayCursor): ReplayCursor {
    const from = performance.now() - 2 * DELIVERY_DELAY_MAX_MS
    const numbers = new Map(resumedFrom?.numbers)
    for (const [publisher, { number, at }] of last) {
      if (at < from || number <= (numbers.get(publisher) ?? 0)) continue
      numbers.delete(publisher)
      numbers.set(publisher, number)
    }
    return { since: Math.max(since, epochMs() - DELIVERY_DELAY_MAX_MS), numbers }
  }

  /** Replays the events that a client missed, then switches its reader to live delivery. */
  async #replayMissedEvents(topic: Topic, reader: Reader, cursor: ReplayCursor): Promise<void> {
    topic.historyFetched ??= this.#fetchHistory(topic.name)
    const isFetched = await topic.historyFetched
    const now = performance.now()
    const epochOffset = epochMs() - now
    const client = { since: cursor.since - epochOffset, numbers: cursor.numbers }
    const missed = [...topic.retained.values()].filter((event) => lacksEvent(client, markOf(event)))
    const { retained, lastRemoved, subscribedAt } = topic
    const past = {
      retained,
      lastRemoved,
      keptSince: Math.max(now - this.#keepMs, this.#crashedAt ?? Number.NEGATIVE_INFINITY),
      subscribedAt: subscribedAt - epochOffset,
    }
    const isComplete = isFetched && !mayHaveGap(client, past)
    if (!isComplete && !requestsWholeBuffer(cursor)) void reportGap(topic, reader)
    reader.options.max += missed.length
    for (const { wire } of sortForReplay(missed)) {
      const [publisher, number, data] = wire
      cursor.numbers.delete(publisher)
      cursor.numbers.set(publisher, number)
      reader.stream.push({ id: formatId(cursor, this.#limitReached), data })
    }
    reader.cursorExpiresAt = performance.now() + 2 * DELIVERY_DELAY_MAX_MS
    reader.live = true
  }

  #retainEvent(topic: Topic, wire: WireEvent, at: number): void {
    const key = wire[0] + wire[1]
    if (topic.retained.has(key)) return
    const now = performance.now()
    // Copy the data. It is a slice of a larger buffer, which would otherwise stay in memory.
    const copy: WireEvent = [wire[0], wire[1], Buffer.from(wire[2])]
    const retained = { topic, wire: copy, at, retainedAt: now, sequence: ++this.#lastSequence }
    topic.retained.set(key, retained)
    this.#retained.set(retained.sequence, retained)
    this.#removeExpiredEvents(now)
  }

  #removeExpiredEvents(now: number): void {
    this.#retained.deleteWhile((retained) => {
      const isDue = retained.retainedAt + this.#keepMs <= now
      if (isDue) removeFromTopic(retained)
      return isDue
    })
  }

  /** Removes expired events, idle subscriptions, and topics that have neither readers nor events. */
  #sweep(): void {
    const now = performance.now()
    this.#removeExpiredEvents(now)
    for (const [name, topic] of this.#topics) {
      for (const [publisher, { at }] of topic.last) if (at + this.#keepMs < now) topic.last.delete(publisher)
      if (topic.readers.size > 0 || topic.readerClosedAt + this.#keepMs > now) continue
      topic.unsubscribe?.()
      topic.unsubscribe = undefined
      topic.historyFetched = undefined
      topic.last.clear()
      const hasRecentEviction = topic.lastRemoved !== undefined && topic.lastRemoved.at + this.#keepMs > now
      if (topic.retained.size === 0 && !hasRecentEviction) this.#topics.delete(name)
    }
    this.#sweepTimer = this.#topics.size === 0 ? undefined : this.#scheduleSweep()
  }

  #scheduleSweep(): Timer {
    return after(Math.max(this.#keepMs, SWEEP_INTERVAL_MIN_MS), () => this.#sweep()).unref()
  }

  /**
   * Fetches a topic's past events from all other servers. Calls within `BATCH_DELAY_MS` share one request.
   * Resolves to false if some may be missing, and never rejects.
   */
  #fetchHistory(topic: string): Promise<boolean> {
    let batch = this.#fetchBatch
    if (batch === undefined || batch.topics.length === BATCH_TOPICS_MAX) {
      const topics: string[] = []
      const done = sleep(BATCH_DELAY_MS).then(async () => {
        if (this.#fetchBatch?.topics === topics) this.#fetchBatch = undefined
        const isComplete = await this.#fetchFromAll(topics)
        if (!isComplete) this.#invalidateHistory(topics)
        return isComplete
      })
      batch = { topics, done }
      this.#fetchBatch = batch
    }
    batch.topics.push(topic)
    return batch.done
  }

  /**
   * Marks these topics' past events as incomplete, so that the next client that resumes triggers a new fetch.
   */
  #invalidateHistory(topics: Iterable<string>): void {
    for (const name of topics) {
      const topic = this.#topics.get(name)
      if (topic !== undefined) topic.historyFetched = undefined
    }
  }

  /**
   * Fetches the past events of these topics from all other servers. Resolves to false if some may be missing.
   */
  async #fetchFromAll(topics: string[]): Promise<boolean> {
    try {
      const own = this.#cluster.self.name
      for (let isRetry = false; ; isRetry = true) {
        const others = this.#cluster.members().filter(({ name }) => name !== own)
        const outcomes = await Promise.all(others.map(({ name }) => this.#fetchFrom(name, topics)))
        // A death can predate this log, or its event can still be queued.
        for (const { goneAt = epochMs() } of this.#cluster.members({ liveness: 'dead' }))
          this.#recordCrash(performance.now() - (epochMs() - goneAt))
        // If a server has left during the fetch, repeat the fetch once. The leaving server may have handed
        // its events to a server that had already responded.
        if (isRetry || !outcomes.includes('gone')) return !outcomes.includes('late')
      }
    } catch {
      // The cluster has stopped.
      return false
    }
  }

  /**
   * Fetches the past events of these topics from one server, page by page. Resolves to `late` if the server
   * timed out or was busy, and to `gone` if it is no longer a member.
   */
  async #fetchFrom(server: string, topics: string[]): Promise<'complete' | 'late' | 'gone'> {
    let from: HistoryRequest['from'] | undefined = [0, 0]
    try {
      while (from !== undefined) {
        const page: HistoryRequest = { topics, from }
        const history: HistoryPage = await this.#inbound.request(server, HISTORY_TOPIC, page, isHistoryPage, {
          timeoutMs: this.#pageTimeoutMs(HISTORY_TIMEOUT_MS, server),
        })
        // Reject a page whose continuation position does not advance, or this loop would never end.
        if (history.from !== undefined && !isAfter(history.from, from)) throw this.#inbound.drop()
        const now = performance.now()
        for (const [index, ageMs, ...wire] of history.events) {
          const topic = this.#topics.get(topics[index] ?? '')
          if (topic !== undefined) this.#retainEvent(topic, wire, now - ageMs)
        }
        for (const [index, ageMs, publisher, number] of history.removed ?? []) {
          const topic = this.#topics.get(topics[index] ?? '')
          if (topic === undefined || topic.retained.has(publisher + number)) continue
          recordRemoval(topic, { publisher, number, at: now - ageMs })
        }
        if (history.crashAgeMs !== undefined) this.#recordCrash(now - history.crashAgeMs)
        from = history.from
      }
      return 'complete'
    } catch (error) {
      const failure = classifyFailure(error)
      if (failure === 'gone') return 'gone'
      // After any other error, treat the server as having no events. Other servers may have the same events.
      if (!isUnanswered(failure)) return 'complete'
      fallbacksOf(this.#cluster).record('events', server)
      return 'late'
    }
  }

  #recordCrash(at: number): void {
    this.#crashedAt = Math.max(this.#crashedAt ?? at, at)
  }

  #pageTimeoutMs(lanMs: number, member: string): number {
    return roundTripsOf(this.#cluster).timeoutMs(lanMs, { member, trips: BULK_TRIPS })
  }

  #acceptTransfer(batch: readonly TransferredEvent[]): boolean {
    const now = performance.now()
    for (const [name, ageMs, ...wire] of batch)
      this.#retainEvent(this.#getOrCreateTopic(name), wire, now - ageMs)
    return true
  }

  /** Hands all events to another server before this one leaves, newest first. Never rejects. */
  async #transferAll(deadline: number): Promise<void> {
    // An event that a job has published as its last step may not be retained yet.
    const receivedBy = Math.min(performance.now() + TRANSFER_TIMEOUT_MS, (performance.now() + deadline) / 2)
    while (this.#unreceivedNumber !== undefined && performance.now() < receivedBy) await sleep(1)
    try {
      const own = this.#cluster.self.name
      const others = this.#cluster.members({ liveness: 'alive' }).filter(({ name }) => name !== own)
      let servers = others.map(({ name }) => name)
      const peers = others.map(({ id }) => id)
      // A server that took events in an earlier handover may have crashed since.
      let transferredUpTo = this.#transferred.peers.every((id) => peers.includes(id))
        ? this.#transferred.upTo
        : 0
      // Loop, because more events may be published during the transfer.
      while (transferredUpTo < this.#lastSequence) {
        const events = [...this.#retained.values()]
          .filter(({ sequence }) => sequence > transferredUpTo)
          .reverse()
        transferredUpTo = this.#lastSequence
        for (const page of splitIntoPages(events)) {
          const taker = await this.#transferPage(servers, page, deadline)
          if (taker === undefined) return
          servers = [taker, ...servers.filter((server) => server !== taker)]
        }
        this.#transferred = { upTo: transferredUpTo, peers }
      }
    } catch {
      // The cluster has stopped.
    }
  }

  /**
   * Offers events to one server after another, and resolves to the first that accepts them, if any. Each offer
   * stays open until the deadline, because a slow server may be the only one.
   */
  async #transferPage(
    servers: readonly string[],
    events: readonly RetainedEvent[],
    deadline: number,
  ): Promise<string | undefined> {
    let taker: string | undefined
    let slowServer: string | undefined
    const accepted = Promise.withResolvers<void>()
    const offers: Promise<void>[] = []
    for (const server of servers) {
      const offer = this.#offerEvents(server, events, deadline).then(
        () => {
          taker ??= server
          accepted.resolve()
        },
        (error) => {
          if (isUnanswered(classifyFailure(error))) slowServer ??= server
        },
      )
      offers.push(offer)
      const timeoutMs = this.#pageTimeoutMs(TRANSFER_TIMEOUT_MS, server)
      await within(Promise.race([accepted.promise, offer]), timeoutMs, 'the server is slow').catch(() => {})
      if (taker !== undefined) return taker
    }
    await Promise.race([accepted.promise, Promise.all(offers)])
    if (taker === undefined && slowServer !== undefined)
      fallbacksOf(this.#cluster).record('events', slowServer)
    return taker
  }

  async #offerEvents(server: string, events: readonly RetainedEvent[], deadline: number): Promise<void> {
    const now = performance.now()
    if (now >= deadline) throw new HearsayError('ERR_HEARSAY_TIMEOUT', 'the handover has timed out')
    const batch = events.map(({ topic, wire, at }): TransferredEvent => [topic.name, now - at, ...wire])
    await this.#inbound.request(server, TRANSFER_TOPIC, batch, oneOf(true), {
      timeoutMs: Math.ceil(deadline - now),
    })
  }

  #historyPage({ topics, from: [first, after] }: HistoryRequest): HistoryPage {
    const now = performance.now()
    const events: HistoryPage['events'] = []
    let bytes = 0
    for (let index = first; index < topics.length; index++) {
      for (const { wire, at, sequence } of this.#topics.get(topics[index] ?? '')?.retained.values() ?? []) {
        if (index === first && sequence <= after) continue
        // Otherwise, servers that fetch from each other could keep an event forever.
        if (now - at >= this.#keepMs) continue
        bytes += sizeOf(wire)
        if (bytes > PAGE_BYTES_MAX && events.length > 0) return { events, from: [index, sequence - 1] }
        events.push([index, now - at, ...wire])
      }
    }
    const crashAgeMs = this.#crashedAt === undefined ? undefined : now - this.#crashedAt
    return { events, removed: this.#lastRemovals(topics, now), crashAgeMs }
  }

  #lastRemovals(topics: readonly string[], now: number): WireRemoval[] {
    return topics.flatMap((name, index): WireRemoval[] => {
      const removed = this.#topics.get(name)?.lastRemoved
      return removed === undefined ? [] : [[index, now - removed.at, removed.publisher, removed.number]]
    })
  }
}

const isAfter = (a: HistoryRequest['from'], b: HistoryRequest['from']): boolean =>
  a[0] > b[0] || (a[0] === b[0] && a[1] > b[1])

const markOf = ({ wire: [publisher, number], at }: RetainedEvent): EventMark => ({ publisher, number, at })

function removeFromTopic(event: RetainedEvent): void {
  const mark = markOf(event)
  event.topic.retained.delete(mark.publisher + mark.number)
  recordRemoval(event.topic, mark)
}

function recordRemoval(topic: Topic, removed: EventMark): void {
  if (topic.lastRemoved === undefined || topic.lastRemoved.at <= removed.at) topic.lastRemoved = removed
}

/** Whether the client sent the ID `'0'`, which continues after no event and so has no gap. */
const requestsWholeBuffer = ({ since, numbers }: ReplayCursor): boolean => since === 0 && numbers.size === 0

/** Calls an open reader's `onGap`. If that fails, the reader is aborted, so that the gap is not hidden. */
async function reportGap({ readers }: Topic, { stream, onGap, controller }: Reader): Promise<void> {
  if (!readers.has(stream)) return
  try {
    await onGap?.()
  } catch (error) {
    controller.abort(error)
  }
}

const sizeOf = ([, , data]: WireEvent): number => data.length + EVENT_OVERHEAD_BYTES

/** Divides events into pages of at most `PAGE_BYTES_MAX`, or of one larger event. */
function* splitIntoPages(events: readonly RetainedEvent[]): Generator<RetainedEvent[]> {
  let page: RetainedEvent[] = []
  let bytes = 0
  for (const retained of events) {
    const size = sizeOf(retained.wire) + Buffer.byteLength(retained.topic.name)
    if (bytes + size > PAGE_BYTES_MAX && page.length > 0) {
      yield page
      page = []
      bytes = 0
    }
    page.push(retained)
    bytes += size
  }
  if (page.length > 0) yield page
}

/**
 * Sorts events by time, but keeps each publisher's events in sequence, because servers report slightly
 * different times.
 */
function sortForReplay(events: RetainedEvent[]): RetainedEvent[] {
  const sorted = events.sort((a, b) => a.wire[1] - b.wire[1])
  const latest = new Map<string, number>()
  const timed = sorted.map((retained) => {
    const [publisher] = retained.wire
    const at = Math.max(retained.at, latest.get(publisher) ?? 0)
    latest.set(publisher, at)
    return { retained, at }
  })
  return timed.sort((a, b) => a.at - b.at).map(({ retained }) => retained)
}

/** Returns the event log with this name. All `HearsayEvents` objects in the process share one instance. */
export const eventLogOf: (cluster: AnyCluster, name: string) => EventLog = shared(
  'event-log',
  (cluster, name) => new EventLog(cluster, name),
)
