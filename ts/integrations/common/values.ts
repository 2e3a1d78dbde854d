import { types } from 'node:util'
import type { ValueCodec } from '../../common/codec.js'
import { perProcess } from '../../common/per-process.js'

/**
 * First byte of a value that needs more than plain JSON. It is followed by the JSON's length (4 bytes), the
 * JSON, and the binary data.
 */
const MARKED = 0
const HEAD = 5
/**
 * First character of a placeholder string. An ordinary string that starts with it is escaped by doubling it.
 */
const MARK = '\0'

const isBytes = (value: unknown): value is ArrayBuffer | ArrayBufferView =>
  ArrayBuffer.isView(value) || types.isAnyArrayBuffer(value)

function bufferOf(value: ArrayBuffer | ArrayBufferView): Buffer {
  return ArrayBuffer.isView(value)
    ? Buffer.from(value.buffer, value.byteOffset, value.byteLength)
    : Buffer.from(value)
}

/** Whether a value can be sent as plain JSON: it contains no binary data, BigInt or `toJSON` method. */
function isPlain(value: unknown): boolean {
  if (typeof value !== 'object' || value === null) return typeof value !== 'bigint'
  if (Array.isArray(value)) return value.every(isPlain)
  if (isBytes(value) || ('toJSON' in value && typeof value.toJSON === 'function')) return false
  for (const field of Object.values(value)) if (!isPlain(field)) return false
  return true
}

/**
 * Copies a value, replacing binary data, dates and BigInts with placeholder strings. This must precede
 * `JSON.stringify`, which would expand each `Buffer` into an array of numbers before a replacer sees it.
 */
function marked(value: unknown, key: string, putBytes: (bytes: Buffer) => string): unknown {
  if (typeof value === 'string') return value.startsWith(MARK) ? MARK + value : value
  if (typeof value === 'bigint') return `${MARK}n${value}`
  if (typeof value !== 'object' || value === null) return value
  if (isBytes(value)) return putBytes(bufferOf(value))
  if (types.isDate(value)) return `${MARK}d${value.getTime()}`
  if ('toJSON' in value && typeof value.toJSON === 'function') {
    const json: unknown = value.toJSON(key)
    return json === value ? fields(value, putBytes) : marked(json, key, putBytes)
  }
  if (types.isBoxedPrimitive(value)) return marked(value.valueOf(), key, putBytes)
  return fields(value, putBytes)
}

function fields(value: object, putBytes: (bytes: Buffer) => string): unknown {
  if (Array.isArray(value)) return value.map((item, i) => marked(item, `${i}`, putBytes))
  return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, marked(item, key, putBytes)]))
}

function encodeMarked(value: unknown): Uint8Array {
  const parts: Buffer[] = []
  let used = 0
  const text = JSON.stringify(
    marked(value, '', (bytes) => {
      parts.push(bytes)
      used += bytes.length
      return `${MARK}b${used - bytes.length} ${bytes.length}`
    }),
  )
  const json = Buffer.from(text ?? 'null')
  const head = Buffer.alloc(HEAD)
  head.writeUInt8(MARKED)
  head.writeUInt32LE(json.length, 1)
  return Buffer.concat([head, json, ...parts])
}

/** Decodes a placeholder string. `rest` is the binary data that follows the JSON. */
function unmarked(value: string, rest: Buffer): unknown {
  const text = value.slice(2)
  switch (value[1]) {
    case MARK:
      return value.slice(1)
    case 'b': {
      const [from = Number.NaN, length = Number.NaN] = text.split(' ').map(Number)
      if (!(from >= 0 && length >= 0 && from + length <= rest.length)) throw new Error('bytes are missing')
      return rest.subarray(from, from + length)
    }
    case 'd':
      return new Date(Number(text))
    case 'n':
      return BigInt(text)
    default:
      throw new Error('unknown mark')
  }
}

function decodeMarked(bytes: Buffer): unknown {
  const end = HEAD + bytes.readUInt32LE(1)
  const rest = bytes.subarray(end)
  const root: Record<string, unknown> = { value: JSON.parse(bytes.toString('utf8', HEAD, end)) }
  // Iterate instead of using a reviver, whose recursion can overflow the stack at a depth that the sender
  // could still encode.
  const holders = [root]
  for (let holder = holders.pop(); holder !== undefined; holder = holders.pop()) {
    for (const [key, value] of Object.entries(holder)) {
      if (typeof value === 'object' && value !== null) holders.push(value as Record<string, unknown>)
      else if (typeof value === 'string' && value.startsWith(MARK)) holder[key] = unmarked(value, rest)
    }
  }
  return root.value
}

/**
 * A JSON codec that preserves dates, BigInts and binary data. All binary types decode as `Buffer`.
 *
 * There is one instance per process, because namespaces compare codecs by identity.
 */
export const values: ValueCodec = perProcess<ValueCodec>('values codec', () => ({
  encode: (value) => (isPlain(value) ? Buffer.from(JSON.stringify(value) ?? 'null') : encodeMarked(value)),
  decode: (encoded) => {
    const bytes = Buffer.from(encoded.buffer, encoded.byteOffset, encoded.length)
    return bytes[0] === MARKED ? decodeMarked(bytes) : JSON.parse(bytes.toString())
  },
}))
