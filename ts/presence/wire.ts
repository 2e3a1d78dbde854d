import { deflateRawSync, inflateRawSync } from 'node:zlib'

/**
 * One server's complete state for one person in one room, so applying an update twice is harmless. If
 * `leftMs` is set, the person has no connection on any server, and stays listed for that many milliseconds.
 */
export type PresenceUpdate = [
  room: string,
  id: string,
  tabs: number,
  stamp: number,
  meta?: unknown,
  leftMs?: number | undefined,
]

/** Updates that a server sends together, with the id of its process instance. */
export interface UpdateBatch {
  run: string
  said: PresenceUpdate[]
  /** Whether another page of the presence list follows. Always false in a broadcast. */
  more: boolean
}

/**
 * A message accepts no more updates once it has this many bytes. `limits.valueBytesMax` must allow this size
 * plus one {@link PresenceUpdate} of up to about 5,000 bytes.
 */
export const MESSAGE_BYTES = 30_000

/** Maximum decompressed size of a received message. Every valid message is smaller. */
const INFLATED_BYTES_MAX = 64 << 10

/**
 * Builds one compressed message from presence updates. Names and fields repeat, so compression can shrink a
 * message to about a quarter.
 */
export class Message {
  readonly #run: string
  readonly #bytesMax: number
  #text = ''
  #bytes = 0

  constructor(run: string, bytesMax: number) {
    this.#run = run
    this.#bytesMax = bytesMax
  }

  get isFull(): boolean {
    return this.#bytes >= this.#bytesMax
  }

  add(update: PresenceUpdate): void {
    const text = `${this.#text === '' ? '' : ','}${JSON.stringify(update)}`
    this.#text += text
    this.#bytes += Buffer.byteLength(text)
  }

  bytes(more = false): Buffer {
    const text = `{"run":${JSON.stringify(this.#run)},"more":${more},"said":[${this.#text}]}`
    return deflateRawSync(text, { level: 1 })
  }
}

const isText = (value: unknown): value is string => typeof value === 'string' && value !== ''
const isCount = (value: unknown): value is number => Number.isSafeInteger(value) && Number(value) >= 0

/**
 * Maximum nesting depth of received metadata; 1,000 bytes of JSON cannot nest deeper. Deeper values are
 * rejected, because copying or comparing them could overflow the stack.
 */
const META_DEPTH_MAX = 500

function isWithinDepth(value: unknown, depth: number): boolean {
  if (typeof value !== 'object' || value === null) return true
  return depth > 0 && Object.values(value).every((field) => isWithinDepth(field, depth - 1))
}

function isPresenceUpdate(value: unknown): value is PresenceUpdate {
  if (!Array.isArray(value)) return false
  const [room, id, tabs, stamp, meta, leftMs = 0] = value
  return (
    isText(room) &&
    isText(id) &&
    isCount(tabs) &&
    isCount(stamp) &&
    isCount(leftMs) &&
    isWithinDepth(meta, META_DEPTH_MAX)
  )
}

/** Decodes a message; undefined if it is malformed or in an unknown format. */
export function read(bytes: unknown): UpdateBatch | undefined {
  try {
    const text = inflateRawSync(bytes as Uint8Array, { maxOutputLength: INFLATED_BYTES_MAX }).toString()
    const batch = JSON.parse(text)
    const isValid = isText(batch?.run) && Array.isArray(batch.said) && batch.said.every(isPresenceUpdate)
    return isValid ? { run: batch.run, said: batch.said, more: batch.more === true } : undefined
  } catch {
    return undefined
  }
}
