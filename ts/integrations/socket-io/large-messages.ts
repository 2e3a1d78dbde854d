import { attempt, HearsayError } from '../../common/errors.ts'
import { Semaphore } from '../../common/semaphore.ts'
import type { Shape } from '../../common/shapes.ts'
import type { Inbound } from '../../messages/inbound.ts'
import { isPart, isTooLarge, MESSAGE_BYTES_MAX, type Part, Reassembler, sendParts } from '../common/parts.ts'
import { values } from '../common/values.ts'

/** Maximum number of large direct messages that wait for their turn. Further ones are not sent. */
const QUEUED_MAX = 1_000

/** Encodes a message between servers. Throws `ERR_HEARSAY_VALUE` if it is too large even for parts. */
export function encodeMessage(message: unknown): Buffer {
  const { buffer, byteOffset, length } = values.encode(message)
  if (length <= MESSAGE_BYTES_MAX) return Buffer.from(buffer, byteOffset, length)
  const found = `the Socket.IO message was not sent, because it has ${length} bytes, and the limit is ${MESSAGE_BYTES_MAX}`
  throw new HearsayError('ERR_HEARSAY_VALUE', `${found}. Split it, or use io.local for this server's clients`)
}

/** Turns payloads into messages, whether they arrive whole or in parts. */
export class MessageReader<T extends object> {
  readonly #inbound: Inbound
  readonly #shape: Shape<T>
  readonly #parts: Reassembler

  constructor(cluster: object, inbound: Inbound, shape: Shape<T>) {
    this.#inbound = inbound
    this.#shape = shape
    this.#parts = new Reassembler(cluster)
  }

  /** Returns undefined until a message is complete, and for a malformed one. */
  read(payload: T | Part): T | undefined {
    if (!isPart(payload)) return payload
    const bytes = this.#parts.add(payload)
    if (bytes === undefined) return undefined
    const message = attempt(() => values.decode(bytes))
    return this.#inbound.accepts(message, this.#shape) ? message : undefined
  }
}

/** Sends direct messages, in parts if necessary. */
export class DirectSender {
  readonly #memberId: string
  /** One large message is in flight at a time, because a receiver keeps only a few incomplete ones. */
  readonly #turns = new Semaphore({ concurrency: 1, queueMax: QUEUED_MAX })
  #lastId = 0

  constructor(memberId: string) {
    this.#memberId = memberId
  }

  /** Passes the message or its parts to `send`. Rejects like `send` or {@link encodeMessage}. */
  async send(message: object, send: (payload: object) => Promise<unknown>): Promise<void> {
    try {
      await send(message)
    } catch (error) {
      if (!isTooLarge(error)) throw error
      await this.sendLarge(message, send)
    }
  }

  /** Like {@link send}, for a message that is known to need parts. */
  async sendLarge(message: object, send: (part: Part) => Promise<unknown>): Promise<void> {
    const bytes = encodeMessage(message)
    if (!(await this.#turns.acquire())) {
      const text = `the message was not sent, because ${QUEUED_MAX} large ones are already waiting`
      throw new HearsayError('ERR_HEARSAY_BUSY', text)
    }
    try {
      await sendParts(send, `${this.#memberId} ${++this.#lastId}`, bytes)
    } finally {
      this.#turns.release()
    }
  }
}
