import { BoundedMap } from '../../common/bounded.ts'
import { codeOf } from '../../common/errors.ts'
import { isBuffer, isCount, isString, type Shape, tupleOf } from '../../common/shapes.ts'
import { limitReporterOf } from '../../internals.ts'
import type { Sent } from '../../messages/publisher.ts'
import type { Namespace } from '../../namespace.ts'

/**
 * Maximum size of a message that is broadcast in parts, in bytes: half of the send queue for a slow member.
 */
export const MESSAGE_BYTES_MAX: number = 32 * 1_048_576
/**
 * Initial part size in bytes. It is halved, down to `PART_BYTES_MIN`, until a part fits
 * `limits.valueBytesMax`.
 */
const PART_BYTES_MAX = 524_288
const PART_BYTES_MIN = 256
/**
 * Maximum number of partly received messages; each sender has at most one. The oldest message is evicted
 * first, because its sender has probably died.
 */
const INCOMPLETE_MESSAGES_MAX = 64

/** One fragment of a message that is too large for a single broadcast. */
export type Part = [sender: string, index: number, count: number, bytes: Buffer]

export const isPart: Shape<Part> = tupleOf<Part>(isString, isCount, isCount, isBuffer)

/** Whether a send failed because the payload exceeds the size limit. */
export const isTooLarge = (error: unknown): boolean => codeOf(error) === 'ERR_HEARSAY_VALUE'

/** Splits a message into parts of at most `size` bytes. */
function splitIntoParts(sender: string, bytes: Buffer, size: number): Part[] {
  const count = Math.ceil(bytes.length / size)
  return Array.from({ length: count }, (_, index) => {
    return [sender, index, count, bytes.subarray(index * size, (index + 1) * size)]
  })
}

/** Splits a large message into parts and broadcasts them. Throws `tooLargeError` if it exceeds 32 MiB. */
export function broadcastParts(
  space: Namespace,
  topic: string,
  sender: string,
  bytes: Buffer,
  tooLargeError: unknown,
): Sent {
  if (bytes.length > MESSAGE_BYTES_MAX) throw tooLargeError
  for (let size = PART_BYTES_MAX; ; size /= 2) {
    try {
      // The first part is the largest, so a size error occurs before anything has been sent.
      const sent = splitIntoParts(sender, bytes, size).map((part) => space.broadcast(topic, part))
      return sent.at(-1) as Sent
    } catch (error) {
      if (!isTooLarge(error) || size <= PART_BYTES_MIN) throw error
    }
  }
}

/**
 * Sends a message of any size to one member, in parts. `id` must be unique to the message. Rejects like
 * `send`.
 */
export async function sendParts(
  send: (part: Part) => Promise<unknown>,
  id: string,
  bytes: Buffer,
): Promise<void> {
  for (let size = PART_BYTES_MAX; ; size /= 2) {
    try {
      for (const part of splitIntoParts(id, bytes, size)) await send(part)
      return
    } catch (error) {
      if (!isTooLarge(error) || size <= PART_BYTES_MIN) throw error
    }
  }
}

/** Reassembles messages from their parts. Each sender's parts must arrive in order, one message at a time. */
export class Reassembler {
  readonly #incomplete: BoundedMap<string, Buffer[]>

  /** An evicted message is reported in the `health()` of `cluster`. */
  constructor(cluster: object) {
    this.#incomplete = new BoundedMap(INCOMPLETE_MESSAGES_MAX, {
      evicted: () => limitReporterOf(cluster)('incomplete integration messages', INCOMPLETE_MESSAGES_MAX),
    })
  }

  /** Adds a part. Returns the complete message if this was its last part. */
  add([sender, index, count, bytes]: Part): Buffer | undefined {
    const received = index === 0 ? [] : this.#incomplete.get(sender)
    this.#incomplete.delete(sender)
    // Drop the message if one of its earlier parts was lost.
    if (received?.length !== index) return undefined
    received.push(bytes)
    if (received.length >= count) return Buffer.concat(received)
    this.#incomplete.set(sender, received)
    return undefined
  }
}
