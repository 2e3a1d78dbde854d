import { randomUUID } from 'node:crypto'
import { type AnyCluster, type ClusterSource, spreadToAll, untilSynced } from '../../any-cluster.ts'
import { knownOptions } from '../../common/check.ts'
import { attempt, codeOf, HearsayError } from '../../common/errors.ts'
import { either, isRecord, isString } from '../../common/shapes.ts'
import { checkVersion } from '../../common/supported.ts'
import { nextTick, sleep } from '../../common/timers.ts'
import { FirstUse } from '../../first-use.ts'
import { fallbacksOf, internalsOf, roundTripsOf } from '../../internals.ts'
import { Inbound } from '../../messages/inbound.ts'
import { broadcastParts, isPart, isTooLarge, Reassembler } from '../common/parts.ts'
import { shared } from '../common/shared.ts'
import { topicOf } from '../common/topic.ts'
import { values } from '../common/values.ts'

/**
 * How long one server keeps the exclusive right to start a stream. After this time all servers know that the
 * stream exists, even if their clocks differ by 10 s.
 */
const CLAIM_TTL_MS = 30_000
/**
 * How long to wait for the cluster to decide which server starts a stream. A member with a blocked event loop
 * can delay the decision by several seconds.
 */
const CLAIM_TIMEOUT_MS = 2_000
/**
 * When its 1,000 ms timer for the writer's answer fires, resumable-stream unsubscribes, and then rejects only if
 * more than 1,000 ms have passed. Without this delay, a punctual timer leaves the call pending forever.
 */
const UNSUBSCRIBE_DELAY_MS = 5

const isMessage = either(isString, isPart)
/**
 * Part of the name of every channel that carries requests to resume a stream. Those requests are validated
 * here, because resumable-stream parses them without any checks.
 */
const RESUME_CHANNEL_INFIX = ':rs:request:'
/** Part of the name of every channel on which a reader receives a stream. */
const READER_CHANNEL_INFIX = ':rs:chunk:'
/** The message with which resumable-stream's protocol closes a reader. The package does not export it. */
const END_OF_STREAM = '\n\n\nDONE_SENTINEL_hasdfasudfyge374%$%^$EDSATRTYFtydryrte\n'

function isResumeRequest(message: unknown): message is string {
  const request: unknown = attempt(() => JSON.parse(message as string))
  if (!isRecord(request) || !isString(request.listenerId)) return false
  return typeof (request.skipCharacters ?? 0) !== 'object'
}

/** Excludes request channels, because they end with a stream ID, which can contain the reader infix. */
const isReaderChannel = (channel: string): boolean =>
  channel.includes(READER_CHANNEL_INFIX) && !channel.includes(RESUME_CHANNEL_INFIX)

const isCount = (value: string): boolean => /^\d+$/.test(value)

/**
 * Ignores `ERR_HEARSAY_STOPPED`. A stream keeps writing while its process shuts down, and resumable-stream
 * would leave the rejection unhandled.
 */
function ignoreStopped(error: unknown): void {
  if (codeOf(error) !== 'ERR_HEARSAY_STOPPED') throw error
}

/**
 * The `publisher` option of `createResumableStreamContext`. With `lazyCluster`, a call starts a new member if
 * the previous one has left.
 */
export interface StreamPublisher {
  /** Does nothing, because there is no connection to open. */
  connect(): Promise<void>
  /** Sends a message to the subscribers on all servers. Does nothing after the member has stopped. */
  publish(channel: string, message: string): Promise<void>
  /**
   * Writes a value with a TTL of `EX` seconds, and waits for its replication. Does nothing after the member
   * has stopped.
   *
   * A numeric value marks a stream in progress, and disappears when this process exits.
   */
  set(key: string, value: string, options?: { EX?: number }): Promise<'OK'>
  /** Reads a value. */
  get(key: string): Promise<string | null>
  /**
   * Resolves to 1 for the first caller in the cluster, and to a higher number afterwards. Rejects if the
   * value is not a number.
   */
  incr(key: string): Promise<number>
}

/** The `subscriber` option of `createResumableStreamContext`. */
export interface StreamSubscriber {
  /** Does nothing, because there is no connection to open. */
  connect(): Promise<void>
  /** Subscribes to future messages on a channel. */
  subscribe(channel: string, callback: (message: string) => void): Promise<void>
  /** Cancels all subscriptions to a channel. */
  unsubscribe(channel: string): Promise<void>
}

/**
 * Creates the `publisher` and `subscriber` that replace Redis in resumable-stream.
 *
 * Servers with the same `name` (default `resumable-stream`) can resume each other's streams.
 *
 * @example
 * ```ts
 * import { resumableStream } from 'hearsay/pubsub'
 * import { createResumableStreamContext } from 'resumable-stream/generic'
 *
 * const context = createResumableStreamContext({ waitUntil: null, ...resumableStream(cluster) })
 * ```
 */
export function resumableStream(
  cluster: ClusterSource,
  options: { name?: string | undefined } = {},
): { publisher: StreamPublisher; subscriber: StreamSubscriber } {
  checkVersion('resumable-stream')
  const { name = 'resumable-stream' } = knownOptions(options, ['name'])
  const clients = new FirstUse(cluster, (started) => createClients(started, name))
  // resumable-stream connects when its context is created, which can be during a build.
  const connect = async (): Promise<void> => {}
  /** Where each reader subscribed, by channel. It unsubscribes there, so that it never restarts a lazy member. */
  const readerClients = new Map<string, Clients>()
  /** Set between a reader's timeout and the `get` that follows it. */
  let timedOutOn: Clients | undefined

  const unsubscribe = async (opened: Clients, channel: string): Promise<void> => {
    const hasTimedOut = readerClients.delete(channel) && !opened.answeredReaders.has(channel)
    await opened.subscriber.unsubscribe(channel)
    if (!hasTimedOut) return
    await sleep(UNSUBSCRIBE_DELAY_MS)
    // The reader calls `get` as soon as this promise resolves, before any other request can run.
    timedOutOn = opened
    nextTick(() => {
      timedOutOn = undefined
    })
  }

  return {
    publisher: {
      connect,
      publish: (...args) => clients.use(({ publisher }) => publisher.publish(...args)),
      set: (...args) => clients.use(({ publisher }) => publisher.set(...args)),
      get(key) {
        if (timedOutOn === undefined) return clients.use(({ publisher }) => publisher.get(key))
        const { publisher } = timedOutOn
        timedOutOn = undefined
        // resumable-stream would leave a rejection unhandled.
        return publisher.get(key).catch(() => null)
      },
      incr: (key) => clients.use(({ publisher }) => publisher.incr(key)),
    },
    subscriber: {
      connect,
      subscribe: (channel, callback) =>
        clients.use((opened) => {
          if (isReaderChannel(channel)) readerClients.set(channel, opened)
          return opened.subscriber.subscribe(channel, callback)
        }),
      unsubscribe(channel) {
        const own = readerClients.get(channel)
        return own ? unsubscribe(own, channel) : clients.use((opened) => unsubscribe(opened, channel))
      },
    },
  }
}

/**
 * The callbacks of a member's readers whose writer has answered, by channel. Contexts share them, because an
 * application may create one per request.
 */
const answeredReadersOf = shared('resumable-stream readers', (cluster: AnyCluster) => {
  const readers = new Map<string, (message: string) => void>()
  // Subscriptions end with the member, so close these readers. The others time out by themselves.
  void internalsOf(cluster).stopped?.then(() => {
    for (const callback of readers.values()) callback(END_OF_STREAM)
  })
  return readers
})

interface Clients {
  publisher: Omit<StreamPublisher, 'connect'>
  subscriber: Omit<StreamSubscriber, 'connect'>
  answeredReaders: ReadonlyMap<string, unknown>
}

function createClients(cluster: AnyCluster, name: string): Clients {
  const space = cluster.namespace(name, { codec: values })
  const inbound = new Inbound(space)
  const sender = randomUUID()
  const unsubscribers = new Map<string, (() => void)[]>()
  const answeredReaders = answeredReadersOf(cluster, name)
  const topic = (channel: string): string => topicOf(space, channel)

  const read = (key: string): string | undefined => inbound.get(topic(key), isString)
  const write = async (key: string, value: string, seconds: number | undefined): Promise<void> => {
    const ttlMs = seconds === undefined ? undefined : seconds * 1_000
    const { version } = space.state.set(topic(key), value, isCount(value) ? { ephemeral: true } : { ttlMs })
    await spreadToAll(cluster, space.state, topic(key), version)
  }
  const send = async (channel: string, message: string): Promise<void> => {
    let sent: ReturnType<typeof space.broadcast>
    try {
      sent = space.broadcast(topic(channel), message)
    } catch (error) {
      if (!isTooLarge(error)) throw error
      sent = broadcastParts(space, topic(channel), sender, Buffer.from(message), error)
    }
    if (sent.backlogged) await sent.drained()
  }

  /**
   * Claims the right to start a stream. A timeout counts as success, because another server is unlikely to
   * start the same stream concurrently.
   */
  const claim = async (key: string): Promise<boolean> => {
    try {
      const timeoutMs = roundTripsOf(cluster).timeoutMs(CLAIM_TIMEOUT_MS, { trips: 4 })
      // Without a quorum too: the stream's client is on this server, so no other side would start it.
      return await space.claim(topic(key), { ttlMs: CLAIM_TTL_MS, minMembers: 1, timeoutMs })
    } catch (error) {
      if (codeOf(error) !== 'ERR_HEARSAY_TIMEOUT') throw error
      fallbacksOf(cluster).record('resumableStream')
      return true
    }
  }

  const publisher: Clients['publisher'] = {
    async publish(channel, message) {
      await send(channel, message).catch(ignoreStopped)
    },
    async set(key, value, { EX } = {}) {
      await write(key, String(value), EX).catch(ignoreStopped)
      return 'OK'
    },
    async get(key) {
      await untilSynced(cluster)
      return read(key) ?? null
    },
    async incr(key) {
      const mayStart = read(key) === undefined && (await claim(key))
      // Read again: a server that has just joined may have received the stream's key during the claim.
      const value = read(key)
      if (value === undefined && mayStart) {
        space.state.set(topic(key), '1', { ephemeral: true })
        return 1
      }
      // resumable-stream recognizes the error by this text.
      if (value !== undefined && !isCount(value))
        throw new HearsayError('ERR_HEARSAY_VALUE', 'ERR value is not an integer or out of range')
      return Number(value ?? 1) + 1
    },
  }

  const subscriber: Clients['subscriber'] = {
    async subscribe(channel, callback) {
      const parts = new Reassembler(cluster)
      const unsubscribe = inbound.subscribe(topic(channel), isMessage, (payload) => {
        const message = typeof payload === 'string' ? payload : parts.add(payload)?.toString()
        if (message === undefined) return
        if (isReaderChannel(channel)) answeredReaders.set(channel, callback)
        if (!channel.includes(RESUME_CHANNEL_INFIX) || inbound.accepts(message, isResumeRequest))
          callback(message)
      })
      unsubscribers.set(channel, [...(unsubscribers.get(channel) ?? []), unsubscribe])
    },
    async unsubscribe(channel) {
      for (const unsubscribe of unsubscribers.get(channel) ?? []) unsubscribe()
      unsubscribers.delete(channel)
      answeredReaders.delete(channel)
    },
  }
  return { publisher, subscriber, answeredReaders }
}
