// Follows a topic. Each member copies a bounded share of the messages that it sends, and passes them to the
// follower in batches. The follower subscribes to nothing, so it never causes backpressure.
import { decode, isJsonCodec } from '../../common/codec.ts'
import { attempt } from '../../common/errors.ts'
import { perProcess } from '../../common/per-process.ts'
import { clearInterval, epochMs, performance, setInterval } from '../../common/timers.ts'
import type { MessageKind } from '../../messages/taps.ts'
import { INSPECT_TOPIC, type Topic } from '../../messages/topic.ts'
import type { OperatedCluster } from '../operated.ts'
import { valueBytesMaxOf } from '../value-limit.ts'
import { addTap } from './topics.ts'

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
  followingByCluster.getOrInsertComputed(cluster, () => ({ expiries: new Map(), followers: new Map() }))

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

function isFollowed({ namespace, topic, isPrefix }: FollowRequest, sentOn: Topic): boolean {
  if (sentOn.namespace !== namespace) return false
  return isPrefix ? sentOn.short.startsWith(topic) : sentOn.short === topic
}

/** The messages that a member has sent since its last batch for one follower. */
class PendingBatch {
  readonly #messagesMax: number
  readonly #bytesMax: number
  readonly #copies: Copy[] = []
  #skipped = 0

  constructor(messagesMax: number, bytesMax: number) {
    this.#messagesMax = messagesMax
    this.#bytesMax = bytesMax
  }

  get isEmpty(): boolean {
    return this.#copies.length + this.#skipped === 0
  }

  /** Copies a message, or only counts it if the batch is full. */
  add(kind: MessageKind, topic: Topic, bytes: Uint8Array, to: string | undefined): void {
    if (this.#copies.length >= this.#messagesMax) this.#skipped++
    else {
      const payload = Buffer.from(bytes.subarray(0, PAYLOAD_BYTES_MAX))
      this.#copies.push({ at: epochMs(), kind, topic, to, bytes: bytes.length, payload })
    }
  }

  /** Returns the batch, and begins the next one. */
  take(id: string): FollowedBatch {
    const count = this.#copies.length + this.#skipped
    const messages = toMessages(this.#copies.splice(0), this.#bytesMax)
    this.#skipped = 0
    return { ask: 'followed', id, messages, skipped: count - messages.length }
  }

  /** Counts all messages of an undelivered batch as skipped. */
  recordLoss({ messages, skipped }: FollowedBatch): void {
    this.#skipped += messages.length + skipped
  }
}

/** Sends the follower one batch at a time, until its request expires or it stops following. */
function copyMessages(cluster: OperatedCluster, follower: string, request: FollowRequest): void {
  const { id } = request
  const { expiries } = followingOf(cluster)
  const pending = new PendingBatch(
    Math.min(request.batchMax, BATCH_MESSAGES_MAX),
    Math.min(BATCH_BYTES_MAX, valueBytesMaxOf(cluster) / 2),
  )
  const removeTap = addTap(cluster, (kind, topic, bytes, to) => {
    if (isFollowed(request, topic)) pending.add(kind, topic, bytes, to)
  })
  let isSending = false
  const sendBatch = async (): Promise<void> => {
    const batch = pending.take(id)
    isSending = true
    try {
      const hasStoppedFollowing = (await cluster.request(follower, INSPECT_TOPIC, batch)) === false
      if (hasStoppedFollowing) expiries.set(id, 0)
    } catch {
      pending.recordLoss(batch)
    }
    isSending = false
  }
  const stop = (): void => {
    clearInterval(timer)
    removeTap()
    expiries.delete(id)
  }
  const timer = setInterval(() => {
    if (isSending) return
    const hasExpired = performance.now() >= (expiries.get(id) ?? 0)
    if (hasExpired) stop()
    else if (!pending.isEmpty) void sendBatch()
  }, BATCH_INTERVAL_MS).unref()
}

/** Passes a batch to its follower. Returns false if that has stopped following. */
export function receiveBatch(cluster: object, from: string, batch: FollowedBatch): boolean {
  const follower = followingOf(cluster).followers.get(batch.id)
  follower?.(from, batch)
  return follower !== undefined
}
