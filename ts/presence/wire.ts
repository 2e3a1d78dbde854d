import { deflateRawSync, inflateRawSync } from 'node:zlib'

/**
 * What a server says of one person in one room: always the whole truth about its own tabs, so a repetition does no harm. With `leftMs` it is
 * about a person without tabs anywhere, who may still come back for so long.
 */
export type Said = [
  room: string,
  id: string,
  tabs: number,
  stamp: number,
  meta?: unknown,
  leftMs?: number | undefined,
]

/** Things that a server says together, and the id of the run that says them. */
export interface Told {
  run: string
  said: Said[]
  /** Whether more follows; only in answers. */
  more: boolean
}

/** A message is full when it has so many bytes. `limits.valueBytesMax` has to allow it and one {@link Said} more, which has up to some 5,000. */
export const MESSAGE_BYTES = 30_000

/** Longest text that is unpacked: more than any message has. */
const TEXT_BYTES_MAX = 64 << 10

/** Collects what is to be said until a message is full. It is sent compressed, as names and fields repeat: to a fourth, for example. */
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

  add(said: Said): void {
    const text = `${this.#text === '' ? '' : ','}${JSON.stringify(said)}`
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

/** Deepest nesting of a `meta` of 1,000 bytes. Deeper ones could overflow the stack when they are copied or compared. */
const DEPTH_MAX = 500

function isShallow(value: unknown, depth: number): boolean {
  if (typeof value !== 'object' || value === null) return true
  return depth > 0 && Object.values(value).every((field) => isShallow(field, depth - 1))
}

function isSaid(value: unknown): value is Said {
  if (!Array.isArray(value)) return false
  const [room, id, tabs, stamp, meta, leftMs = 0] = value
  return (
    isText(room) &&
    isText(id) &&
    isCount(tabs) &&
    isCount(stamp) &&
    isCount(leftMs) &&
    isShallow(meta, DEPTH_MAX)
  )
}

/** Reads a message; undefined if it is none that this release knows. */
export function read(bytes: unknown): Told | undefined {
  try {
    const text = inflateRawSync(bytes as Uint8Array, { maxOutputLength: TEXT_BYTES_MAX }).toString()
    const told = JSON.parse(text)
    const isWhole = isText(told?.run) && Array.isArray(told.said) && told.said.every(isSaid)
    return isWhole ? { run: told.run, said: told.said, more: told.more === true } : undefined
  } catch {
    return undefined
  }
}
