// The endpoints that list the busiest topics of the cluster, and follow a topic.
import { randomUUID } from 'node:crypto'
import { fromNative, HearsayError } from '../../common/errors.ts'
import { sleep } from '../../common/timers.ts'
import { exposedBy } from '../../state/exposed.ts'
import { BATCH_MESSAGES_MAX, FOLLOW_RENEWAL_MS, type FollowedBatch, followingOf } from '../operator/follow.ts'
import { collectAnswers, type SilentMember } from '../operator/query.ts'
import {
  abortOnDeparture,
  fullTopicName,
  LISTED_TOPICS_MAX,
  MEASUREMENT_MAX_MS,
  type TopicCounts,
  type TopicName,
} from '../operator/topics.ts'
import type { RouteCall } from './call.ts'
import { EventStream, HttpError } from './reply.ts'
import { errorToJson, parseFlagParameter, parseIntegerParameter, parseTimeout } from './values.ts'

/** Maximum clients that follow a topic through one member. */
const FOLLOWERS_MAX = 8
/** Maximum messages in the batches of all members together, which bounds the follower's load. */
const CLUSTER_BATCH_MESSAGES_MAX = 1_000
/** While a client has this many unsent bytes, further messages are only counted. */
const UNSENT_BYTES_MAX = 256 << 10
/** Maximum bytes of a topic. */
const TOPIC_BYTES_MAX = 256

/** Rates of sent messages. A broadcast or query counts once, however many members receive it. */
export interface Rates {
  messagesPerSecond: number
  bytesPerSecond: number
}

/** The traffic of a topic in the whole cluster. */
export interface TopicTraffic extends TopicName, Rates {
  /** `broadcast`, `send`, `request` or `query`. */
  kinds: string[]
  /** The members that have sent messages, busiest first. */
  readonly senders: string[]
  /** The members that have a subscriber or a responder. */
  readonly subscribers: string[]
}

/** The answer of `/v1/topics`. */
export interface TopicsAnswer {
  readonly topics: TopicTraffic[]
  /** The rates of all topics, listed or not. */
  readonly total: Rates
  readonly durationMs: number
  readonly silent: SilentMember[]
}

function addRates(rates: Rates, counted: { messages: number; bytes: number }, durationMs: number): void {
  rates.messagesPerSecond += (1_000 * counted.messages) / durationMs
  rates.bytesPerSecond += (1_000 * counted.bytes) / durationMs
}

function sumByTopic(answers: ReadonlyMap<string, TopicCounts>): TopicTraffic[] {
  const all = [...answers].flatMap(([member, { topics, durationMs }]) =>
    topics.map((counted) => ({ member, counted, durationMs })),
  )
  all.sort((a, b) => b.counted.messages - a.counted.messages)
  const sums = new Map<string, TopicTraffic>()
  for (const { member, counted, durationMs } of all) {
    const { namespace, topic } = counted
    const sum = sums.getOrInsertComputed(fullTopicName(counted), (): TopicTraffic => {
      return {
        namespace,
        topic,
        messagesPerSecond: 0,
        bytesPerSecond: 0,
        kinds: [],
        senders: [],
        subscribers: [],
      }
    })
    addRates(sum, counted, durationMs)
    sum.kinds = [...new Set([...sum.kinds, ...counted.kinds])].sort()
    sum.senders.push(member)
  }
  return [...sums.values()]
}

/** Has all members count their messages. They stop early if the client disconnects or this member departs. */
async function measure({ cluster, response }: RouteCall, durationMs: number, timeoutMs: number) {
  const exposed = [...exposedBy(cluster.state).namespaces.keys()]
  const request = { ask: 'topics', id: randomUUID(), durationMs, exposed } as const
  const measurement = new AbortController()
  const { signal } = measurement
  abortOnDeparture(cluster, cluster.self.name, measurement)
  response.once('close', () => measurement.abort())
  if (response.destroyed) measurement.abort()
  try {
    return await collectAnswers(cluster, request, durationMs + timeoutMs, { signal })
  } catch (error) {
    if (!signal.aborted) throw error
    collectAnswers(cluster, { ...request, durationMs: 0 }, timeoutMs).catch(() => {})
    throw new HttpError(
      503,
      'the measurement was cancelled, because this member is leaving; query another member',
    )
  } finally {
    measurement.abort()
  }
}

/** Lists the busiest topics with their subscribers. */
export async function listBusiestTopics(call: RouteCall): Promise<TopicsAnswer> {
  const { cluster, query } = call
  const durationMs = parseIntegerParameter(query, 'durationMs', 1_000, 1, MEASUREMENT_MAX_MS)
  const limit = parseIntegerParameter(query, 'limit', 20, 1, LISTED_TOPICS_MAX)
  const [timeoutMs, sort] = [parseTimeout(query), query.get('sort') ?? 'messages']
  if (sort !== 'messages' && sort !== 'bytes') throw new HttpError(400, 'sort must be "messages" or "bytes"')
  const counted = await measure(call, durationMs, timeoutMs)
  if (counted.answers.size === 0) {
    const [first] = counted.silent
    throw new HttpError(503, `no member has counted its messages; ${first?.name}: ${first?.problem}`)
  }
  const total = { messagesPerSecond: 0, bytesPerSecond: 0 }
  for (const counts of counted.answers.values()) addRates(total, counts, counts.durationMs)
  const rate = `${sort}PerSecond` as const
  const topics = sumByTopic(counted.answers)
    .sort((a, b) => b[rate] - a[rate])
    .slice(0, limit)
  if (topics.length > 0) {
    const names = topics.map(({ namespace, topic }) => ({ namespace, topic }))
    const awaited = new Set(counted.answers.keys())
    const { answers } = await collectAnswers(cluster, { ask: 'listens', topics: names }, timeoutMs, {
      awaited,
    })
    for (const [member, listens] of answers)
      for (const [at, { subscribers }] of topics.entries()) if (listens[at]) subscribers.push(member)
    for (const { subscribers } of topics) subscribers.sort()
  }
  return { topics, total, durationMs, silent: counted.silent }
}

/** Streams copies of a topic's messages as server-sent events, until the client disconnects. */
export async function followTopic({ cluster, namespace, query, response, rest }: RouteCall): Promise<void> {
  const isPrefix = parseFlagParameter(query, 'prefix')
  if ((rest === '' && !isPrefix) || Buffer.byteLength(rest) > TOPIC_BYTES_MAX)
    throw new HearsayError('ERR_HEARSAY_TOPIC', `a topic must have 1..${TOPIC_BYTES_MAX} bytes`)
  const { followers } = followingOf(cluster)
  if (followers.size >= FOLLOWERS_MAX) {
    const text = `${FOLLOWERS_MAX} clients already follow topics through this member`
    throw new HttpError(503, text, { 'retry-after': '10' })
  }
  const stream = new EventStream(response)
  const id = randomUUID()
  let skipped = 0
  const hasRoom = (): boolean => response.writableLength < UNSENT_BYTES_MAX
  const reportSkipped = (): void => {
    if (skipped === 0 || !hasRoom()) return
    stream.send('skipped', { count: skipped })
    skipped = 0
  }
  followers.set(id, (from: string, batch: FollowedBatch) => {
    for (const message of batch.messages) {
      if (hasRoom()) stream.send('message', { ...message, from })
      else skipped++
    }
    skipped += batch.skipped
    reportSkipped()
  })
  let reported: string | undefined
  try {
    while (!stream.signal.aborted && !response.destroyed) {
      const batchMax = Math.min(Math.ceil(CLUSTER_BATCH_MESSAGES_MAX / cluster.size), BATCH_MESSAGES_MAX)
      const request = { ask: 'follow', id, namespace, topic: rest, isPrefix, batchMax } as const
      const { answers, silent } = await collectAnswers(cluster, request, FOLLOW_RENEWAL_MS)
      const coverage = JSON.stringify([answers.size, silent.map(({ name }) => name)])
      if (coverage !== reported) stream.send('following', { members: answers.size, silent })
      reported = coverage
      reportSkipped()
      await sleep(FOLLOW_RENEWAL_MS, { ref: false, signal: stream.signal })
    }
  } catch (error) {
    if (!stream.signal.aborted) stream.send('end', { error: errorToJson(fromNative(error)) })
  } finally {
    followers.delete(id)
  }
  await stream.end()
}
