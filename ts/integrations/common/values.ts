import { types } from 'node:util'
import { borrowing, toOwnArrayBuffer, type ValueCodec } from '../../common/codec.ts'
import { perProcess } from '../../common/per-process.ts'

/**
 * The first byte of an encoded value that plain JSON cannot represent. It is followed by the length of the
 * JSON (4 bytes), the JSON with placeholders, and the binary data.
 */
const EXTENDED_FORMAT_TAG = 0
const HEADER_BYTES = 5
/**
 * First character of the strings that stand in for dates, BigInts and binary data in JSON. In an ordinary
 * string, a leading occurrence is escaped by doubling it.
 */
const PLACEHOLDER_PREFIX = '\0'

const isBytes = (value: unknown): value is ArrayBuffer | ArrayBufferView =>
  ArrayBuffer.isView(value) || types.isAnyArrayBuffer(value)

function bufferOf(value: ArrayBuffer | ArrayBufferView): Buffer {
  return ArrayBuffer.isView(value)
    ? Buffer.from(value.buffer, value.byteOffset, value.byteLength)
    : Buffer.from(value)
}

/** Whether a value can be sent as plain JSON: it contains no binary data, BigInt or `toJSON` method. */
function isPlainJson(value: unknown): boolean {
  if (typeof value !== 'object' || value === null) return typeof value !== 'bigint'
  if (Array.isArray(value)) return value.every(isPlainJson)
  // Skip the check for binary data on plain objects, because it calls into Node.js.
  if (Object.getPrototypeOf(value) !== Object.prototype && isBytes(value)) return false
  if ('toJSON' in value && typeof value.toJSON === 'function') return false
  for (const field of Object.values(value)) if (!isPlainJson(field)) return false
  return true
}

/**
 * Copies a value, replacing binary data, dates and BigInts with placeholder strings. This must precede
 * `JSON.stringify`, which would expand each `Buffer` into an array of numbers before a replacer sees it.
 */
function withPlaceholders(value: unknown, key: string, putBytes: (bytes: Buffer) => string): unknown {
  if (typeof value === 'string')
    return value.startsWith(PLACEHOLDER_PREFIX) ? PLACEHOLDER_PREFIX + value : value
  if (typeof value === 'bigint') return `${PLACEHOLDER_PREFIX}n${value}`
  if (typeof value !== 'object' || value === null) return value
  if (isBytes(value)) return putBytes(bufferOf(value))
  if (types.isDate(value)) return `${PLACEHOLDER_PREFIX}d${value.getTime()}`
  if ('toJSON' in value && typeof value.toJSON === 'function') {
    const json: unknown = value.toJSON(key)
    return json === value ? fieldsWithPlaceholders(value, putBytes) : withPlaceholders(json, key, putBytes)
  }
  if (types.isBoxedPrimitive(value)) return withPlaceholders(value.valueOf(), key, putBytes)
  return fieldsWithPlaceholders(value, putBytes)
}

function fieldsWithPlaceholders(value: object, putBytes: (bytes: Buffer) => string): unknown {
  if (Array.isArray(value)) return value.map((item, i) => withPlaceholders(item, `${i}`, putBytes))
  return Object.fromEntries(
    Object.entries(value).map(([key, item]) => [key, withPlaceholders(item, key, putBytes)]),
  )
}

function encodeExtended(value: unknown): Uint8Array {
  const parts: Buffer[] = []
  let used = 0
  const text = JSON.stringify(
    withPlaceholders(value, '', (bytes) => {
      parts.push(bytes)
      used += bytes.length
      return `${PLACEHOLDER_PREFIX}b${used - bytes.length} ${bytes.length}`
    }),
  )
  const json = Buffer.from(text ?? 'null')
  const head = Buffer.alloc(HEADER_BYTES)
  head.writeUInt8(EXTENDED_FORMAT_TAG)
  head.writeUInt32LE(json.length, 1)
  return Buffer.concat([head, json, ...parts])
}

/** Decodes a placeholder string. `rest` is the binary data that follows the JSON. */
function fromPlaceholder(value: string, rest: Buffer): unknown {
  const text = value.slice(2)
  switch (value[1]) {
    case PLACEHOLDER_PREFIX:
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

function decodeExtended(bytes: Buffer): unknown {
  const end = HEADER_BYTES + bytes.readUInt32LE(1)
  const rest = bytes.subarray(end)
  const root: Record<string, unknown> = { value: JSON.parse(bytes.toString('utf8', HEADER_BYTES, end)) }
  // Replace the placeholders in a loop. A `JSON.parse` reviver recurses, and could overflow the stack on a
  // deeply nested value that the sender was able to encode.
  const holders = [root]
  for (let holder = holders.pop(); holder !== undefined; holder = holders.pop()) {
    for (const [key, value] of Object.entries(holder)) {
      if (typeof value === 'object' && value !== null) holders.push(value as Record<string, unknown>)
      else if (typeof value === 'string' && value.startsWith(PLACEHOLDER_PREFIX))
        holder[key] = fromPlaceholder(value, rest)
    }
  }
  return root.value
}

const encodeValue = (value: unknown): Uint8Array =>
  isPlainJson(value) ? Buffer.from(JSON.stringify(value) ?? 'null') : encodeExtended(value)

/** The value of the running {@link encodingOnce}. Like the codec, it is shared by all copies of hearsay. */
const reuse = perProcess<{ current?: { value: object; bytes?: Uint8Array } | undefined }>(
  'reused value',
  () => ({}),
)

/** Runs synchronous `work`, during which {@link values} encodes `value` at most once. */
export function encodingOnce<T>(value: object, work: () => T): T {
  const outer = reuse.current
  reuse.current = { value }
  try {
    return work()
  } finally {
    reuse.current = outer
  }
}

/**
 * A JSON codec that preserves dates, BigInts and binary data. All binary types decode as `Buffer`.
 *
 * There is one instance per process, because namespaces compare codecs by identity.
 */
export const values: ValueCodec = perProcess<ValueCodec>('values codec', () =>
  borrowing({
    encode: (value) => {
      const { current } = reuse
      if (current === undefined || current.value !== value) return encodeValue(value)
      current.bytes ??= encodeValue(value)
      return current.bytes
    },
    decode: (encoded) => {
      const bytes = Buffer.isBuffer(encoded) ? encoded : bufferOf(encoded)
      if (bytes[0] !== EXTENDED_FORMAT_TAG) return JSON.parse(bytes.toString())
      // The decoded value keeps views of its binary data.
      return decodeExtended(bufferOf(toOwnArrayBuffer(bytes)))
    },
  }),
)
