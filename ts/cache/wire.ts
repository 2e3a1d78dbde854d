import { HearsayError } from '../common/errors.ts'
import type { PackedNames } from './name-snapshot.ts'

/** A value as it is sent between members. */
export interface Value {
  /** The value's JSON, or undefined if there is no value. */
  text?: string | undefined
  /** How long the value stays fresh. For `staleMs` after that, it may be served while it reloads. */
  leftMs: number
  staleMs: number
  tags: readonly string[]
}

/** A value with its key, as sent by `set` or transferred to the key's new owner. */
export interface Put extends Value {
  key: string
  /**
   * For a transferred value: the deletes that are known to be older than the value.
   */
  after?: readonly Stamp[] | undefined
}

/** Maximum bytes of a value in a message. The default payload limit is 1 MiB. */
export const TEXT_BYTES_MAX: number = 1_000_000

/** Whether a value is too large to send. */
export const isTooLong = (text: string | undefined): boolean =>
  text !== undefined && 3 * text.length > TEXT_BYTES_MAX && Buffer.byteLength(text) > TEXT_BYTES_MAX

/** An invalidation of keys, of key prefixes, of tags, or of the whole cache. */
export interface Drop {
  keys: readonly string[]
  prefixes?: readonly string[] | undefined
  tags: readonly string[]
  all: boolean
}

/**
 * Orders one member's deletes and writes. `run` is the id of its process, and `number` increases with each
 * message.
 */
export interface Stamp {
  run: string
  number: number
}

/** What each side reports about itself in a handshake. */
export interface Introduction {
  /** The sender's process instance id. */
  run: string
  /**
   * Whether the sender is caching. It stays true while the sender repeats its handshakes, as after a pause.
   */
  isSettled: boolean
  /** How many peers the sender had while it was caching. */
  others: number
  /** The sender's last reported block that it has reset after. */
  episode: number
}

/** Values for another member to store. */
export interface Puts {
  puts: readonly Put[]
  /**
   * The receiver's `episode`, as the sender knows it. If the receiver has reset since, it rejects the values,
   * because it may have missed their deletes.
   */
  episode?: number | undefined
}

/** A request between two members that have the same cache. */
export type CacheRequest =
  /** Requests a value, or permission to load it. With `token`, polls for the result of that running load. */
  | { ask: 'get'; key: string; canLoad: boolean; token?: number | undefined }
  /** Requests a value only if it is cached. The reply `done` says that all values have been handed over. */
  | { ask: 'peek'; key: string }
  /** Renews the lease of a running load. */
  | { ask: 'loading'; token: number }
  | ({ ask: 'loaded'; key: string; token: number } & Value)
  | { ask: 'failed'; key: string; token: number; message: string }
  /** Reports that the loaded value is too large to send. */
  | { ask: 'tooLong'; key: string; token: number }
  /**
   * Invalidates values, and stores `puts`. A delete may be sent twice: `isFirst` is false the second time,
   * which removes only near-cache copies. `batch` is a sequence number like `number`, but all recipients of
   * one delete get the same.
   */
  | ({ ask: 'drop'; drop: Drop; isFirst: boolean; batch?: number | undefined } & Puts & Stamp)
  /** Reports the deletes that the receiver missed during a partition. `isLast` marks the final message. */
  | ({ ask: 'missed'; drop: Drop; isLast: boolean } & Pick<Introduction, 'episode'> & Stamp)
  /**
   * Requests a page of the owned values whose keys start with `prefix`. `token` is the cursor from the
   * previous reply, or 0 to start.
   */
  | { ask: 'list'; token: number; prefix: string }
  /** Hands values over to their new owner. */
  | ({ ask: 'take' } & Puts)
  /**
   * The handshake: the sender has this cache, and must receive deletes. `digests` are those of its `NameSnapshot`.
   * `isRepeat` means that the receiver already is the sender's peer.
   */
  | ({ ask: 'hello'; digests?: string | undefined; isRepeat?: boolean | undefined } & Introduction)
  /** Announces that the sender has started caching. */
  | { ask: 'here'; run: string }

/** The reply to a cache request. */
export type Reply =
  | ({ is: 'value' } & Value)
  /** Permits the requester to load the value. `token` identifies the load. A stale value may be included. */
  | ({ is: 'load'; token: number } & Partial<Value>)
  /** A page of owned values. `token` is the next cursor, or 0 after the last page. */
  | { is: 'list'; token: number; puts: readonly Put[] }
  /** Another member is loading the value. Poll with this token. */
  | { is: 'wait'; token: number }
  /** The requester must repeat the request. */
  | { is: 'again' }
  | { is: 'failed'; message: string }
  /** The value is too large to send, so each process must load its own copy. */
  | { is: 'tooLong' }
  /**
   * Acknowledgement. For a delete, `gaveMs` is how long ago the sender last sent one of the values to a peer.
   */
  | { is: 'done'; gaveMs?: number | undefined }
  /** Rejects transferred values: the sender is leaving too, so they must go to another member. */
  | { is: 'leaving' }
  /**
   * Answers `missed`: the sender awaited no report. `isComplete` means that it has sent the requester every
   * delete. Otherwise it may only have stopped waiting, with its own report still in transit.
   */
  | { is: 'neverLost'; isComplete?: boolean | undefined }
  /** The handshake reply, with the peers that the sender knows. */
  | ({ is: 'known' } & PackedNames & Introduction)

const isText = (value: unknown): boolean => typeof value === 'string'
const isNumber = (value: unknown): boolean => typeof value === 'number' && value >= 0
const isFlag = (value: unknown): boolean => typeof value === 'boolean'
const isTexts = (value: unknown): boolean => Array.isArray(value) && value.every(isText)
const isStamp = (value: unknown): boolean => hasValidFields(value, ['run', 'number'])
const isPut = (value: unknown): boolean => hasValidFields(value, ['key', 'leftMs', 'staleMs', 'tags', 'size'])

/** The validator of each field. A field has the same type in all messages. */
const FIELD_VALIDATORS: Readonly<Record<string, (value: unknown) => boolean>> = {
  key: isText,
  run: isText,
  message: isText,
  prefix: isText,
  digests: isText,
  bits: isText,
  token: isNumber,
  size: Number.isSafeInteger,
  number: Number.isSafeInteger,
  batch: Number.isSafeInteger,
  others: isNumber,
  episode: Number.isSafeInteger,
  leftMs: isNumber,
  staleMs: isNumber,
  canLoad: isFlag,
  isFirst: isFlag,
  isSettled: isFlag,
  isRepeat: isFlag,
  isComplete: isFlag,
  isLast: isFlag,
  all: isFlag,
  tags: isTexts,
  keys: isTexts,
  prefixes: isTexts,
  names: isTexts,
  drop: (value) => hasValidFields(value, ['keys', 'tags', 'all']),
  puts: (value) => Array.isArray(value) && value.every(isPut),
  after: (value) => Array.isArray(value) && value.every(isStamp),
}
/** Fields that only some messages of a kind have. */
const OPTIONAL_FIELDS = ['batch', 'after', 'prefixes', 'digests', 'bits', 'episode', 'isRepeat', 'isComplete']

const VALUE_FIELDS = ['leftMs', 'staleMs', 'tags']
const REQUEST_FIELDS: Readonly<Record<CacheRequest['ask'], readonly string[]>> = {
  get: ['key', 'canLoad'],
  peek: ['key'],
  loading: ['token'],
  loaded: ['key', 'token', ...VALUE_FIELDS],
  failed: ['key', 'token', 'message'],
  tooLong: ['key', 'token'],
  drop: ['drop', 'isFirst', 'puts', 'run', 'number'],
  missed: ['drop', 'isLast', 'episode', 'run', 'number'],
  list: ['token', 'prefix'],
  take: ['puts'],
  hello: ['run', 'isSettled', 'others', 'episode'],
  here: ['run'],
}
const REPLY_FIELDS: Readonly<Record<Reply['is'], readonly string[]>> = {
  value: VALUE_FIELDS,
  load: ['token'],
  list: ['token', 'puts'],
  wait: ['token'],
  again: [],
  failed: ['message'],
  tooLong: [],
  done: [],
  leaving: [],
  neverLost: [],
  known: ['names', 'run', 'isSettled', 'others', 'episode'],
}

function hasValidFields(value: unknown, fields: readonly string[]): boolean {
  if (typeof value !== 'object' || value === null) return false
  const record = value as Readonly<Record<string, unknown>>
  const isValid = (name: string): boolean => FIELD_VALIDATORS[name]?.(record[name]) === true
  return fields.every(isValid) && OPTIONAL_FIELDS.every((name) => record[name] === undefined || isValid(name))
}

// The request and the reply of a read are by far the most frequent messages, so they have a binary layout
// without a JSON header.

/**
 * Marks a `get` request. It is followed by one byte, which is 1 if the requester can load the value, and then
 * the key.
 */
const GET_REQUEST_MARKER = 0xffff_ff01
/** Marks a reply with an untagged value. It is followed by `leftMs`, `staleMs` and the value's text. */
const UNTAGGED_VALUE_MARKER = 0xffff_ff02
/** Byte offset of the value's text in a `UNTAGGED_VALUE_MARKER` reply. */
const VALUE_TEXT_OFFSET = 20

/**
 * Encodes a message. The general layout is the length of a JSON header, the header, and the unescaped texts
 * of the values.
 */
export function toBytes(
  message: (CacheRequest | Reply) & { text?: string | undefined; puts?: readonly Put[] | undefined },
): Uint8Array {
  if ('ask' in message) {
    if (message.ask === 'get' && message.token === undefined) return encodeGetRequest(message)
  } else if (message.is === 'value' && message.text !== undefined && message.tags.length === 0) {
    return encodeUntaggedValue(message.text, message)
  }
  const { text, puts, ...head } = message
  if ('drop' in head) head.drop = toWireDrop(head.drop)
  const texts = text === undefined ? [] : [text]
  const sized = puts?.map(({ text = '', ...put }) => {
    texts.push(text)
    return { ...put, size: Buffer.byteLength(text) }
  })
  const json = JSON.stringify(sized === undefined ? head : { ...head, puts: sized })
  const size = Buffer.byteLength(json)
  const bytes = Buffer.allocUnsafe(4 + size + texts.reduce((sum, each) => sum + Buffer.byteLength(each), 0))
  bytes.writeUInt32LE(size)
  let end = 4 + bytes.write(json, 4)
  for (const each of texts) end += bytes.write(each, end)
  return bytes
}

function toWireDrop({ prefixes = [], ...drop }: Drop): Drop {
  return prefixes.length === 0 ? drop : { ...drop, prefixes }
}

function encodeGetRequest({ key, canLoad }: { key: string; canLoad: boolean }): Uint8Array {
  const bytes = Buffer.allocUnsafe(5 + Buffer.byteLength(key))
  bytes.writeUInt32LE(GET_REQUEST_MARKER)
  bytes[4] = Number(canLoad)
  bytes.write(key, 5)
  return bytes
}

function encodeUntaggedValue(text: string, { leftMs, staleMs }: Value): Uint8Array {
  const bytes = Buffer.allocUnsafe(VALUE_TEXT_OFFSET + Buffer.byteLength(text))
  bytes.writeUInt32LE(UNTAGGED_VALUE_MARKER)
  bytes.writeDoubleLE(leftMs, 4)
  bytes.writeDoubleLE(staleMs, 12)
  bytes.write(text, VALUE_TEXT_OFFSET)
  return bytes
}

/** Decodes a request. Throws if it is malformed. */
export function readRequest(data: unknown): CacheRequest {
  return decodeMessage(data, 'ask', REQUEST_FIELDS) as unknown as CacheRequest
}

/** Decodes a reply. Throws if it is malformed. */
export const readReply = (data: unknown): Reply => decodeMessage(data, 'is', REPLY_FIELDS) as unknown as Reply

function bufferOf(data: unknown): Buffer | undefined {
  if (Buffer.isBuffer(data)) return data
  return data instanceof Uint8Array ? Buffer.from(data.buffer, data.byteOffset, data.length) : undefined
}

function decodeMessage(
  data: unknown,
  kind: 'ask' | 'is',
  kinds: Readonly<Record<string, readonly string[]>>,
): object {
  const bytes = bufferOf(data)
  if (bytes !== undefined && bytes.length >= 4) {
    const size = bytes.readUInt32LE()
    if (size === GET_REQUEST_MARKER && kind === 'ask' && bytes.length > 5) {
      return { ask: 'get', key: bytes.toString('utf8', 5), canLoad: bytes[4] === 1 }
    }
    if (size === UNTAGGED_VALUE_MARKER && kind === 'is' && bytes.length > VALUE_TEXT_OFFSET) {
      const [leftMs, staleMs] = [bytes.readDoubleLE(4), bytes.readDoubleLE(12)]
      if (leftMs >= 0 && staleMs >= 0)
        return { is: 'value', leftMs, staleMs, tags: [], text: bytes.toString('utf8', VALUE_TEXT_OFFSET) }
    }
    const end = 4 + size
    if (end <= bytes.length) {
      const head: Record<string, unknown> = JSON.parse(bytes.toString('utf8', 4, end))
      const name = String(head?.[kind])
      if (Object.hasOwn(kinds, name) && hasValidFields(head, kinds[name] ?? [])) {
        if (head.puts === undefined) {
          if (bytes.length > end) head.text = bytes.toString('utf8', end)
          return head
        }
        if (readTexts(head.puts as SizedPut[], bytes.subarray(end))) return head
      }
    }
  }
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', 'malformed cache message')
}

/**
 * A key and its metadata in a message's JSON header. The value's text follows the header, and has `size`
 * bytes.
 */
type SizedPut = Put & { size?: number }

/**
 * Splits the bytes after the JSON header into the `text` of each value. Returns false if the sizes in the
 * header do not add up to the length of `texts`.
 */
function readTexts(puts: SizedPut[], texts: Buffer): boolean {
  let at = 0
  for (const put of puts) {
    const end = at + (put.size ?? 0)
    if (end < at || end > texts.length) return false
    put.text = texts.toString('utf8', at, end)
    delete put.size
    at = end
  }
  return at === texts.length
}

/** Approximate maximum bytes of keys, tags and values in one message. */
export const PART_BYTES_MAX: number = 200_000
/** Estimated JSON overhead in bytes of one value in a message, and of each of its tags. */
const PUT_OVERHEAD_BYTES = 100
const TAG_OVERHEAD_BYTES = 3
/** Estimated JSON size of one entry of `Put.after`. */
const STAMP_BYTES = 60

/** Estimates the bytes that a key and its value take in a message. */
export function estimatePutBytes({ key, text = '', tags, after }: Put): number {
  let bytes = PUT_OVERHEAD_BYTES + key.length + text.length + (after?.length ?? 0) * STAMP_BYTES
  for (const tag of tags) bytes += tag.length + TAG_OVERHEAD_BYTES
  return bytes
}

/**
 * Splits an invalidation and its new values into parts that each fit in a message. Yields at least one part.
 */
export function* parts(
  { keys, prefixes = [], tags, all }: Drop,
  puts: readonly Put[] = [],
): Generator<{ drop: Drop; puts: Put[] }> {
  let part = {
    drop: { keys: [] as string[], prefixes: [] as string[], tags: [] as string[], all },
    puts: [] as Put[],
  }
  let bytes = 0
  const isFull = (more: number): boolean => {
    const full = bytes > 0 && bytes + more > PART_BYTES_MAX
    bytes = full ? more : bytes + more
    return full
  }
  const next = (): typeof part => ({ drop: { keys: [], prefixes: [], tags: [], all: false }, puts: [] })
  for (const [list, what] of [
    [keys, 'keys'],
    [prefixes, 'prefixes'],
    [tags, 'tags'],
  ] as const) {
    for (const text of list) {
      if (isFull(3 * text.length + 3)) {
        yield part
        part = next()
      }
      part.drop[what].push(text)
    }
  }
  for (const put of puts) {
    if (isFull(estimatePutBytes(put))) {
      yield part
      part = next()
    }
    part.puts.push(put)
  }
  yield part
}
