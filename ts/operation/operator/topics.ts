// One member's part in finding the busiest topics: it counts what it sends, and reports what it listens to.
import { attempt, HearsayError } from '../../common/errors.ts'
import { perProcess } from '../../common/per-process.ts'
import { clearInterval, performance, setInterval, sleep } from '../../common/timers.ts'
import { internalsOf, routerOf } from '../../internals.ts'
import type { MessageKind, Tap } from '../../messages/taps.ts'
import { OPERATOR_SPACE, SPACE_TOPICS } from '../../messages/topic.ts'
import type { OperatedCluster } from '../operated.ts'

/** Maximum measurements and followed topics for which one member watches its messages concurrently. */
const TAPS_MAX = 32
/** Maximum topics that one measurement counts. When it has more, it forgets the quieter half. */
const COUNTED_TOPICS_MAX = 4_096
/** Maximum topics in a request or an answer. */
export const LISTED_TOPICS_MAX = 100
/** Maximum duration of a measurement. */
export const MEASUREMENT_MAX_MS = 60_000
const DEPARTURE_CHECK_INTERVAL_MS = 100

/** A topic, or without `topic`, all topics of a namespace that is not exposed. */
export interface TopicName {
  readonly namespace?: string | undefined
  readonly topic?: string | undefined
}

/** What a member has sent on a topic during a measurement. */
export interface TopicCount extends TopicName {
  readonly kinds: string[]
  messages: number
  bytes: number
}

/** The result of one member's measurement. */
export interface TopicCounts {
  /** The topics with the most messages, and those with the most bytes. */
  readonly topics: TopicCount[]
  /** The totals of all topics, listed or not. */
  readonly messages: number
  readonly bytes: number
  readonly durationMs: number
}

/** The name of a topic on the wire, or the prefix of a namespace's topics. */
export const fullTopicName = ({ namespace, topic = '' }: TopicName): string =>
  namespace === undefined ? topic : `${SPACE_TOPICS}${namespace}\0${topic}`

/** Shows `tap` the messages that this member sends, except those of operators. Throws `ERR_HEARSAY_BUSY`. */
export function addTap(cluster: object, tap: Tap): () => void {
  const { taps } = routerOf(cluster)
  if (taps.size >= TAPS_MAX)
    throw new HearsayError('ERR_HEARSAY_BUSY', `${TAPS_MAX} operators are already watching its messages`)
  return taps.add((kind, topic, bytes, to) => {
    if (topic.namespace !== OPERATOR_SPACE) tap(kind, topic, bytes, to)
  })
}

/** Returns the `count` topics with the most messages, together with the `count` that have the most bytes. */
function busiest(all: readonly TopicCount[], count: number): TopicCount[] {
  const top = (by: 'messages' | 'bytes'): TopicCount[] =>
    all.toSorted((a, b) => b[by] - a[by]).slice(0, count)
  return [...new Set([...top('messages'), ...top('bytes')])]
}

/** Asks a member to count the messages that it sends. */
export interface MeasureRequest {
  readonly ask: 'topics'
  /** A second request with this ID cancels the measurement. */
  readonly id: string
  readonly durationMs: number
  /** The namespaces that are counted by topic. */
  readonly exposed: string[]
}

/** The running measurements of each member, by ID. {@link addTap} limits their number. */
const measurements = perProcess('measurements', () => new WeakMap<object, Map<string, AbortController>>())

/**
 * Aborts a measurement when this member begins to shut down or leave, or the member `caller` is no longer live.
 * Abort it yourself when it has finished, which stops these checks.
 */
export function abortOnDeparture(
  cluster: OperatedCluster,
  caller: string,
  measurement: AbortController,
): void {
  const internals = internalsOf(cluster)
  const { shutdown } = internals
  const timer = setInterval(() => {
    const liveness = attempt(() => cluster.member(caller)?.liveness)
    const isDeparting = internals.phase?.() !== 'running' || internals.shutdown !== shutdown
    if (isDeparting || liveness === 'dead' || liveness === 'left') measurement.abort()
  }, DEPARTURE_CHECK_INTERVAL_MS).unref()
  measurement.signal.addEventListener('abort', () => clearInterval(timer))
}

/** Counts the messages that this member sends. A cancelled measurement resolves with its counts so far. */
export async function countSentMessages(
  cluster: OperatedCluster,
  caller: string,
  { id, durationMs, exposed }: MeasureRequest,
): Promise<TopicCounts> {
  const running = measurements.getOrInsertComputed(cluster, () => new Map<string, AbortController>())
  running.get(id)?.abort()
  if (durationMs === 0) return { topics: [], messages: 0, bytes: 0, durationMs: 1 }
  const visible = new Set(exposed)
  const total = { messages: 0, bytes: 0 }
  let counts = new Map<string, TopicCount>()
  const count = (kind: MessageKind, name: TopicName, bytes: number): void => {
    if (counts.size >= COUNTED_TOPICS_MAX) {
      const kept = busiest([...counts.values()], COUNTED_TOPICS_MAX / 4)
      counts = new Map(kept.map((one) => [fullTopicName(one), one]))
    }
    const make = (): TopicCount => ({ ...name, kinds: [], messages: 0, bytes: 0 })
    const one = counts.getOrInsertComputed(fullTopicName(name), make)
    if (!one.kinds.includes(kind)) one.kinds.push(kind)
    one.messages++
    one.bytes += bytes
  }
  const startedAt = performance.now()
  const remove = addTap(cluster, (kind, { namespace, short }, { length }) => {
    total.messages++
    total.bytes += length
    const isVisible = namespace === undefined || visible.has(namespace)
    count(kind, { namespace, topic: isVisible ? short : undefined }, length)
  })
  const measurement = new AbortController()
  const { signal } = measurement
  running.set(id, measurement)
  abortOnDeparture(cluster, caller, measurement)
  await sleep(Math.min(durationMs, MEASUREMENT_MAX_MS), { ref: false, signal }).catch(() => {})
  measurement.abort()
  running.delete(id)
  remove()
  const topics = busiest([...counts.values()], LISTED_TOPICS_MAX)
  // A member that leaves early has sent nothing in the remaining time.
  const measuredMs = Math.max(1, Math.min(durationMs, MEASUREMENT_MAX_MS), performance.now() - startedAt)
  return { topics, ...total, durationMs: measuredMs }
}

/** For each of these topics, whether this member has a subscriber or a responder. */
export function listensTo(cluster: object, topics: readonly TopicName[]): boolean[] {
  const tables = routerOf(cluster).listenedTopics()
  return topics.map((name) =>
    tables.some((table) =>
      name.topic === undefined ? table.hasNamespace(name.namespace) : table.has(fullTopicName(name)),
    ),
  )
}
