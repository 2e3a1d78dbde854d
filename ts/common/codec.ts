import { types } from 'node:util'
import { type Check, isThenable, show, wrong } from './check.ts'
import { attempt, HearsayError, isError, messageOf } from './errors.ts'
import { perProcess } from './per-process.ts'

/** Validates a `codec` option: the name of a built-in codec, or an object with `encode` and `decode`. */
export const codec: Check<Codec> = (value, path) => {
  if (isJsonCodec(value) || value === 'bytes') return value
  if (typeof value === 'object' && value !== null && 'encode' in value && 'decode' in value) {
    if (typeof value.encode === 'function' && typeof value.decode === 'function') return value as Codec
  }
  throw wrong(path, "'json', 'json-lenient', 'bytes' or { encode, decode }", value)
}

/** A custom encoding for state values and message payloads. */
export interface ValueCodec {
  /** Encodes a value. It may throw to reject the value. */
  encode(value: unknown): Uint8Array
  /** Decodes exactly the bytes that `encode` returned. */
  decode(bytes: Uint8Array): unknown
}

/**
 * The encoding of values and payloads: JSON (the default), raw `Uint8Array` bytes, or a custom codec.
 *
 * `'json'` rejects a value that JSON would change, such as `NaN` or a `Map`. `'json-lenient'` encodes it
 * exactly as `JSON.stringify` does. Each decodes what the other has encoded.
 */
export type Codec = 'json' | 'json-lenient' | 'bytes' | ValueCodec

/** Whether a codec encodes to JSON text. */
export const isJsonCodec = (codec: unknown): codec is 'json' | 'json-lenient' =>
  codec === 'json' || codec === 'json-lenient'

/** @internal A value that is already encoded as JSON. The codec `json` passes its text on unchanged. */
export class JsonText {
  readonly text: string
  #bytes: Buffer | undefined

  constructor(text: string) {
    this.text = text
  }

  /** The text as UTF-8, which all messages with this payload share. */
  get bytes(): Buffer {
    this.#bytes ??= Buffer.from(this.text)
    return this.#bytes
  }

  /** Serves the codecs of another bundled copy of hearsay, which do not recognize this class. */
  toJSON(): unknown {
    return JSON.parse(this.text)
  }
}

const LENIENT_HINT = "; convert it, or use the codec 'json-lenient', which encodes as JSON.stringify does"
const TEXT_HINT = "; convert it to a string, as with toString('utf8') or toString('base64')"
const BYTES_HINT = `${TEXT_HINT}, or use a namespace with codec: 'bytes'`

/** Whether a class defines getters. Returns false for `Object.prototype`, despite its `__proto__` getter. */
function hasGetters(prototype: object): boolean {
  if (Object.getPrototypeOf(prototype) === null) return false
  return Object.values(Object.getOwnPropertyDescriptors(prototype)).some(({ get }) => get !== undefined)
}

/**
 * Whether a class or one of its bases has private fields. Only the source text reveals them, so this misses
 * fields that a compiler has downleveled.
 */
function hasPrivateFields(prototype: object): boolean {
  for (let own: object | null = prototype; own !== null; own = Object.getPrototypeOf(own)) {
    const { constructor: made } = own
    if (typeof made === 'function' && PRIVATE_FIELD.test(Function.prototype.toString.call(made))) return true
  }
  return false
}

/** Matches an access to a private field, but not a call of a private method. */
const PRIVATE_FIELD = /\.#[\p{ID_Start}$_][\p{ID_Continue}$]*(?![\p{ID_Continue}$]|\s*\()/u

/**
 * Returns the type name of an object whose content JSON would drop or change, and otherwise undefined. `Map`,
 * `Headers`, `Blob` and classes with private fields would become `{}`, and a typed array an object of
 * numbers.
 */
function typeNameIfLostInJson(value: object): string | undefined {
  const prototype: object | null = Object.getPrototypeOf(value)
  if (prototype === null) return undefined
  const isKnown = isError(value) || types.isRegExp(value) || types.isMap(value) || types.isSet(value)
  if (!isKnown && !ArrayBuffer.isView(value)) {
    if (Object.keys(value).length > 0) return undefined
    if (!(Symbol.toStringTag in value) && !hasGetters(prototype) && !hasPrivateFields(prototype))
      return undefined
  }
  const { name = '' } = value.constructor ?? {}
  return name === '' || name === 'Object' ? Object.prototype.toString.call(value).slice(8, -1) : name
}

/** Appends a nested path to a property path, as in `user.name` or `users[0]`. */
const joinPropertyPath = (at: string, rest: string): string =>
  rest === '' || rest.startsWith('[') ? at + rest : `${at}.${rest}`

/**
 * Finds the first part of a value that JSON would silently drop or replace, and returns its type and path.
 * Call it after `JSON.stringify` has succeeded, which rules out cycles.
 */
function findJsonLoss(value: unknown): { what: string; path: string } | undefined {
  if (typeof value === 'string' || typeof value === 'boolean' || value === null) return undefined
  if (typeof value === 'number') {
    return Number.isFinite(value) ? undefined : { what: String(value), path: '' }
  }
  // JSON throws for a bigint, unless the application has defined `BigInt.prototype.toJSON`.
  if (typeof value === 'bigint' && 'toJSON' in Object(value)) return undefined
  if (typeof value !== 'object') return { what: typeof value, path: '' }
  if ('toJSON' in value && typeof value.toJSON === 'function') {
    return types.isDate(value) && Number.isNaN(value.getTime())
      ? { what: 'invalid Date', path: '' }
      : undefined
  }
  if (Array.isArray(value)) {
    for (let i = 0; i < value.length; i++) {
      const found = findJsonLoss(value[i])
      if (found !== undefined) return { what: found.what, path: joinPropertyPath(`[${i}]`, found.path) }
    }
    return undefined
  }
  if (Object.getPrototypeOf(value) !== Object.prototype) {
    const what = typeNameIfLostInJson(value)
    if (what !== undefined) return { what: isThenable(value) ? 'Promise' : what, path: '' }
  }
  for (const name in value) {
    const property = (value as Record<string, unknown>)[name]
    // Allow an `undefined` property: JSON omits it, and the decoded object still reads it as `undefined`.
    const found = property === undefined ? undefined : findJsonLoss(property)
    if (found !== undefined && Object.hasOwn(value, name)) {
      if (isThenable(value)) return { what: 'Promise', path: '' }
      return { what: found.what, path: joinPropertyPath(name, found.path) }
    }
  }
  return undefined
}

/** Locates the bigint that made `JSON.stringify` throw; undefined if the error has another cause. */
function findBigint(value: unknown, error: unknown): ReturnType<typeof findJsonLoss> {
  try {
    return /BigInt/.test(messageOf(error)) ? findJsonLoss(value) : undefined
  } catch {
    // The search overflowed the stack, because the value also contains a cycle.
    return undefined
  }
}

function codecError(what: string, verb: 'encoded' | 'decoded', cause: unknown): HearsayError {
  const hint = cause instanceof RangeError ? '; it may be too large or nested too deeply' : ''
  const text = `${what} cannot be ${verb}: ${messageOf(cause)}${hint}`
  return new HearsayError('ERR_HEARSAY_CODEC', text, { cause })
}

function encodeLenientJson(what: string, value: unknown): string {
  // If JSON has no text for the value, the strict encoder throws an error that says why.
  return attempt(() => JSON.stringify(value)) ?? encodeJson(what, value)
}

/**
 * Encodes a value as the codec `json` does. `hint` is appended to the error if `JSON.stringify` would accept
 * the value, and `bytesHint` if the whole value is binary.
 */
export function encodeJson(what: string, value: unknown, hint = '', bytesHint: string = TEXT_HINT): string {
  // A `Buffer` has a `toJSON` method, but would come back as a plain object.
  if (types.isUint8Array(value)) {
    const cause = new Error(`JSON cannot represent ${value.constructor.name}${bytesHint}`)
    throw codecError(what, 'encoded', cause)
  }
  let text: string | undefined
  let cause: unknown
  let loss: ReturnType<typeof findJsonLoss>
  try {
    text = JSON.stringify(value)
    loss = findJsonLoss(value)
    if (text !== undefined && loss === undefined) return text
  } catch (error) {
    cause = error
    loss = findBigint(value, error)
  }
  if (loss !== undefined) {
    const where = loss.path === '' ? '' : ` at ${loss.path}`
    const advice = loss.what === 'Promise' ? '; is an `await` missing?' : text === undefined ? '' : hint
    cause = new Error(`JSON cannot represent ${loss.what}${where}${advice}`)
  }
  throw codecError(what, 'encoded', cause ?? new Error('its toJSON returns nothing'))
}

/** Encodes a value or payload; `what` names it in an error. Throws `ERR_HEARSAY_CODEC`. */
export function encode(codec: Codec, what: string, value: unknown): string | Uint8Array {
  if (codec === 'json')
    return value instanceof JsonText ? value.text : encodeJson(what, value, LENIENT_HINT, BYTES_HINT)
  if (codec === 'json-lenient') return encodeLenientJson(what, value)
  let bytes: unknown = value
  if (codec !== 'bytes') {
    try {
      bytes = codec.encode(value)
    } catch (cause) {
      throw codecError(what, 'encoded', cause)
    }
  }
  if (types.isUint8Array(bytes)) return bytes
  throw new HearsayError('ERR_HEARSAY_CODEC', `${what} must be a Uint8Array, got ${show(bytes)}`)
}

/** Encodes a value like {@link encode}, but returns JSON as UTF-8 bytes instead of a string. */
export function encodeBytes(codec: Codec, what: string, value: unknown): Uint8Array {
  if (codec === 'json' && value instanceof JsonText) return value.bytes
  const encoded = encode(codec, what, value)
  return typeof encoded === 'string' ? Buffer.from(encoded) : encoded
}

/**
 * Encodes a message payload, which the sender may omit. An omitted payload arrives as `null` with a JSON
 * codec, and as an empty array with `bytes`. A custom codec is passed `undefined` to encode.
 */
export function encodePayload(codec: Codec, what: string, payload: unknown): Uint8Array {
  if (payload === undefined && isJsonCodec(codec)) return Buffer.from('null')
  return payload === undefined && codec === 'bytes' ? Buffer.alloc(0) : encodeBytes(codec, what, payload)
}

/** The internal codecs whose `decode` gets the bytes without a copy, and copies what it keeps. */
const borrowingCodecs = perProcess('borrowing codecs', () => new WeakSet<ValueCodec>())

/** @internal Declares that a codec's `decode` accepts bytes that share their `ArrayBuffer` with other data. */
export function borrowing(codec: ValueCodec): ValueCodec {
  borrowingCodecs.add(codec)
  return codec
}

/**
 * A zero-copy variant of the codec `bytes`, for internal code that reads a payload immediately. The decoded
 * bytes may share their `ArrayBuffer` with other messages. All bundled copies of hearsay share this one
 * object, because namespaces compare codecs with `===`.
 */
export const ZERO_COPY_CODEC: Codec = perProcess<ValueCodec>('views codec', () => ({
  encode: (bytes) => bytes as Uint8Array,
  decode: (bytes) => bytes,
}))

/**
 * Returns the bytes in their own `ArrayBuffer`, copying if necessary, because short Node.js buffers share a
 * pool.
 */
export function toOwnArrayBuffer(bytes: Buffer): Uint8Array {
  return bytes.byteLength === bytes.buffer.byteLength ? new Uint8Array(bytes.buffer) : new Uint8Array(bytes)
}

/** Decodes what {@link encode} returned. Throws `ERR_HEARSAY_CODEC`. */
export function decode(codec: Codec, what: string, encoded: string | Buffer): unknown {
  try {
    if (isJsonCodec(codec))
      return JSON.parse(typeof encoded === 'string' ? encoded : encoded.toString('utf8'))
    const bytes = typeof encoded === 'string' ? Buffer.from(encoded) : encoded
    if (codec === ZERO_COPY_CODEC) return bytes
    if (codec === 'bytes') return toOwnArrayBuffer(bytes)
    return codec.decode(borrowingCodecs.has(codec) ? bytes : toOwnArrayBuffer(bytes))
  } catch (cause) {
    throw codecError(what, 'decoded', cause)
  }
}
