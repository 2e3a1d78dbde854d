// Follows a topic. Each member copies a bounded share of the messages that it sends, and passes them to the
// follower in batches. The follower subscribes to nothing, so it never causes backpressure.
import { decode, isJsonCodec } from '../../common/codec.js'
import { attempt } from '../../common/errors.js'
import { getOrMake } from '../../common/maps.js'
import { perProcess } from '../../common/per-process.js'
import { clearInterval, epochMs, performance, setInterval } from '../../common/timers.js'
import type { MessageKind } from '../../messages/taps.js'
import { INSPECT_TOPIC, type Topic } from '../../messages/topic.js'
import type { OperatedCluster } from '../operated.js'
import { valueBytesMaxOf } from '../value-limit.js'
import { addTap } from './topics.js'

/** How often a follower repeats its request, which also reaches members that have joined. */
export const FOLLOW_RENEWAL_MS = 2_000
/** A member stops copying messages if the request is not repeated within this time. */
const FOLLOW_TTL_MS = 10_000
const BATCH_INTERVAL_MS = 200
/** Maximum messages and bytes in one batch. Further messages are only counted. */
export const BATCH_MESSAGES_MAX = 200
const BATCH_BYTES_MAX = 256 << 10
/** A longer payload is truncated. */
const PAYLOAD_BYTES_MAX = 8 << 10

/** Asks a member for copies of the messages that it sends on a topic. */
export interface FollowRequest {
  readonly ask: 'follow'
  readonly id: string
  readonly namespace?: string | undefined
  readonly topic: string
  /** Whether all topics that start with `topic` are followed. */
  readonly isPrefix: boolean
  readonly batchMax: number
}

/** A copy of a message. Its payload is in `value` or `base64`, or if it is `truncated`, in `text` or `base64`. */
export interface FollowedMessage {
  /** When it was sent, in milliseconds since the Unix epoch on the sender's clock. */
  readonly at: number
  readonly kind: string
  readonly topic: string
  /** The recipient of a direct message or request. */
  readonly to?: string | undefined
  /** The size of the whole payload. */
  readonly bytes: number
  readonly value?: unknown
  readonly base64?: string
  readonly text?: string
  readonly truncated?: boolean
}

/** The messages that a member has sent since its last batch. */
export interface FollowedBatch {
  readonly ask: 'followed'
  readonly id: string
  readonly messages: FollowedMessage[]
  /** The number of messages that were not copied. */
  readonly skipped: number
}

interface Copy {
  readonly at: number
  readonly kind: MessageKind
  readonly topic: Topic
  readonly to: string | undefined
  readonly bytes: number
  readonly payload: Buffer
}

/** Both roles of one member, by the ID of the request. {@link addTap} limits `expiries`. */
interface Following {
  readonly expiries: Map<string, number>
  readonly followers: Map<string, (from: string, batch: FollowedBatch) => void>
}

const followingByCluster = perProcess('following', () => new WeakMap<object, Following>())

/** Returns the followers that a member serves, and when the requests of other followers expire. */
export const followingOf = (cluster: object): Following =>
  getOrMake(followingByCluster, cluster, () => ({ expiries: new Map(), followers: new Map() }))

function describePayload({ topic: { codec }, bytes, payload }: Copy): Partial<FollowedMessage> {
  const base64 = (): { base64: string } => ({ base64: payload.toString('base64') })
  if (bytes > payload.length)
    return { truncated: true, ...(isJsonCodec(codec) ? { text: payload.toString() } : base64()) }
  const described = attempt(() => {
    const value = decode(codec, 'a payload', payload)
    // A custom codec can return values that JSON cannot hold.
    return value instanceof Uint8Array ? undefined : { value: JSON.parse(JSON.stringify(value ?? null)) }
  })
  return described ?? base64()
}

/** Converts as many copies as fit in `bytesMax`. */
function toMessages(copies: readonly Copy[], bytesMax: number): FollowedMessage[] {
  const messages: FollowedMessage[] = []
  let size = 0
  for (const copy of copies) {
    const { at, kind, topic, to, bytes } = copy
    const message = { at, kind, topic: topic.short, to, bytes, ...describePayload(copy) }
    size += Buffer.byteLength(JSON.stringify(message))
    if (size > bytesMax) break
    messages.push(message)
  }
  return messages
}

/** Starts or continues to copy messages for the member `follower`. Throws `ERR_HEARSAY_BUSY`. */
export function serveFollower(cluster: OperatedCluster, follower: string, request: FollowRequest): void {
  const { expiries } = followingOf(cluster)
  if (!expiries.has(request.id)) copyMessages(cluster, follower, request)
  expiries.set(request.id, performance.now() + FOLLOW_TTL_MS)
}

function copyMessages(cluster: OperatedCluster, follower: string, request: FollowRequest): void {
  const { id, namespace, isPrefix } = request
  const { expiries } = followingOf(cluster)
  const batchMax = Math.min(request.batchMax, BATCH_MESSAGES_MAX)
  const bytesMax = Math.min(BATCH_BYTES_MAX, valueBytesMaxOf(cluster) / 2)
  const copies: Copy[] = []
  let uncopied = 0
  let isSending = false
  const removeTap = addTap(cluster, (kind, topic, bytes, to) => {
    if (topic.namespace !== namespace) return
    if (isPrefix ? !topic.short.startsWith(request.topic) : topic.short !== request.topic) return
    if (copies.length >= batchMax) uncopied++
    else {
      const payload = Buffer.from(bytes.subarray(0, PAYLOAD_BYTES_MAX))
      copies.push({ at: epochMs(), kind, topic, to, bytes: bytes.length, payload })
    }
  })
  const sendBatch = async (): Promise<void> => {
    const count = copies.length + uncopied
    const messages = toMessages(copies.splice(0), bytesMax)
    const batch: FollowedBatch = { ask: 'followed', id, messages, skipped: count - messages.length }
    uncopied = 0
    isSending = true
    try {
      if ((await cluster.request(follower, INSPECT_TOPIC, batch)) === false) expiries.set(id, 0)
    } catch {
      uncopied += count
    }
    isSending = false
  }
  const timer = setInterval(() => {
    if (isSending) return
    if (performance.now() < (expiries.get(id) ?? 0)) {
      if (copies.length + uncopied > 0) void sendBatch()
      return
    }
    clearInterval(timer)
    removeTap()
    expiries.delete(id)
  }, BATCH_INTERVAL_MS).unref()
}

/** Passes a batch to its follower. Returns false if that has stopped following. */
export function receiveBatch(cluster: object, from: string, batch: FollowedBatch): boolean {
  const follower = followingOf(cluster).followers.get(batch.id)
  follower?.(from, batch)
  return follower !== undefined
}
