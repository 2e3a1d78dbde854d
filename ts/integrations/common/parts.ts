import { BoundedMap } from '../../common/bounded.js'
import { codeOf } from '../../common/errors.js'
import { isBuffer, isCount, isString, type Shape, tupleOf } from '../../common/shapes.js'
import type { Sent } from '../../messages/publisher.js'
import type { Namespace } from '../../namespace.js'

/** Largest message in bytes: half of what may wait for a slow member. */
const BYTES_MAX = 32 * 1_048_576
/** Bytes of a part. Parts that `limits.valueBytesMax` does not allow are halved, down to `PART_BYTES_MIN`. */
const PART_BYTES = 524_288
const PART_BYTES_MIN = 256
/** Incomplete messages that are kept at most, one of each sender. The oldest go first: their senders have usually died. */
const SENDERS_MAX = 64

/** A part of a message that is too large for one broadcast: its sender, its place, how many there are, its bytes. */
export type Part = [sender: string, index: number, count: number, bytes: Buffer]

export const isPart: Shape<Part> = tupleOf<Part>(isString, isCount, isCount, isBuffer)

/** Whether a message was refused because it is too large for one broadcast. */
export const isTooLarge = (error: unknown): boolean => codeOf(error) === 'ERR_HEARSAY_VALUE'

/** Cuts a message into parts of this size. */
function cut(sender: string, bytes: Buffer, size: number): Part[] {
  const count = Math.ceil(bytes.length / size)
  return Array.from({ length: count }, (_, index) => {
    return [sender, index, count, bytes.subarray(index * size, (index + 1) * size)]
  })
}

/** Broadcasts a message in parts. Throws `refusal` if it has over 32 MiB. */
export function broadcastParts(
  space: Namespace,
  topic: string,
  sender: string,
  bytes: Buffer,
  refusal: unknown,
): Sent {
  if (bytes.length > BYTES_MAX) throw refusal
  for (let size = PART_BYTES; ; size /= 2) {
    try {
      // Only the first part can be refused for its size: no other is larger.
      const sent = cut(sender, bytes, size).map((part) => space.broadcast(topic, part))
      return sent.at(-1) as Sent
    } catch (error) {
      if (!isTooLarge(error) || size <= PART_BYTES_MIN) throw error
    }
  }
}

/** Sends a message of any length to one member, in parts under this `id`, which no other message has. Rejects as `send`. */
export async function sendParts(
  space: Namespace,
  to: string,
  topic: string,
  id: string,
  bytes: Buffer,
): Promise<void> {
  for (let size = PART_BYTES; ; size /= 2) {
    try {
      for (const part of cut(id, bytes, size)) await space.send(to, topic, part)
      return
    } catch (error) {
      if (!isTooLarge(error) || size <= PART_BYTES_MIN) throw error
    }
  }
}

/** Puts messages together again. The parts of a message come in order, and no others of its sender between them. */
export class Parts {
  readonly #begun = new BoundedMap<string, Buffer[]>(SENDERS_MAX)

  /** Returns the whole message with its last part. */
  add([sender, index, count, bytes]: Part): Buffer | undefined {
    const begun = index === 0 ? [] : this.#begun.get(sender)
    this.#begun.delete(sender)
    // An earlier part is missing.
    if (begun?.length !== index) return undefined
    begun.push(bytes)
    if (begun.length >= count) return Buffer.concat(begun)
    this.#begun.set(sender, begun)
    return undefined
  }
}
