import { HearsayError } from '../common/errors.js'

/** A value as members give it to each other. */
export interface Value {
  /** JSON; undefined: there is no value. */
  text?: string | undefined
  /** How long the value is fresh, and how long after that it may still be given while a new one is loaded. */
  leftMs: number
  staleMs: number
  tags: readonly string[]
}

/** A value with its key, as `set` and members that leave hand it over. */
export interface Put extends Value {
  key: string
  /** From a member that leaves: deletes that the value has come after. Releases before this field leave it out. */
  after?: readonly Stamp[] | undefined
}

/** Longest value that is sent, in bytes: a payload has 1 MiB at most by default. */
export const TEXT_BYTES_MAX: number = 1_000_000

/** Whether a value is longer than a message may be. */
export const isTooLong = (text: string | undefined): boolean =>
  text !== undefined && 3 * text.length > TEXT_BYTES_MAX && Buffer.byteLength(text) > TEXT_BYTES_MAX

/** What is deleted. */
export interface Drop {
  keys: readonly string[]
  tags: readonly string[]
  all: boolean
}

/** The order in which a member tells others what is deleted or set: the id of its run, and a number that grows. */
export interface Stamp {
  run: string
  number: number
}

/** What a member tells of itself when it meets another one. */
export interface Introduction {
  /** The id of its run. */
  run: string
  /** Whether it keeps values, or did so until it began anew. */
  isSettled: boolean
  /** How many others with this cache it knew then. */
  others?: number | undefined
}

/** What a member asks another one that has the same cache. */
export type Question =
  /** Give me the value, or the token to load it. With a token: how far is this load? */
  | { ask: 'get'; key: string; canLoad: boolean; token?: number | undefined }
  /** Give me the value if you hold it. */
  | { ask: 'peek'; key: string }
  /** I still load. */
  | { ask: 'loading'; token: number }
  | ({ ask: 'loaded'; key: string; token: number } & Value)
  | { ask: 'failed'; key: string; token: number; message: string }
  /** I have loaded a value that is longer than a message may be. */
  | { ask: 'tooLong'; key: string; token: number }
  /**
   * Forget these; `isFirst` tells the first round of a delete from the second. `batch` is the same for all members that are told, and grows as
   * `number` does.
   */
  | ({ ask: 'drop'; drop: Drop; isFirst: boolean; puts: readonly Put[]; batch?: number | undefined } & Stamp)
  /** This was deleted while we did not see each other; more may follow before the last. */
  | ({ ask: 'missed'; drop: Drop; isLast: boolean } & Stamp)
  /** Which values do you own whose keys begin with `prefix`? `token` stands in the answer before; 0: from the beginning. */
  | { ask: 'list'; token: number; prefix: string }
  /** I leave: keep these. */
  | { ask: 'take'; puts: readonly Put[] }
  /** I have this cache too: tell me of deletes. */
  | ({ ask: 'hello' } & Introduction)
  /** I keep values now. */
  | { ask: 'here'; run: string }

/** What a member answers. */
export type Reply =
  | ({ is: 'value' } & Value)
  /** Load it yourself, under this token. A value that is no longer fresh may come with it. */
  | ({ is: 'load'; token: number } & Partial<Value>)
  /** Some of the values that this member owns. More follow under this token, unless it is 0. */
  | { is: 'list'; token: number; puts: readonly Put[] }
  /** Another member loads it. */
  | { is: 'wait'; token: number }
  /** Ask anew. */
  | { is: 'again' }
  | { is: 'failed'; message: string }
  /** The value is longer than a message may be: each process loads it for itself. */
  | { is: 'tooLong' }
  /** Done; `gaveMs` ago this member last gave one of the deleted values to another one. */
  | { is: 'done'; gaveMs?: number | undefined }
  /** This member leaves too: give the values to another one. */
  | { is: 'leaving' }
  /** This member never took the asking one for dead, so it has told it of all deletes. */
  | { is: 'neverLost' }
  /** The members with this cache that are known here. */
  | ({ is: 'known'; names: readonly string[] } & Introduction)

const isText = (value: unknown): boolean => typeof value === 'string'
const isNumber = (value: unknown): boolean => typeof value === 'number' && value >= 0
const isFlag = (value: unknown): boolean => typeof value === 'boolean'
const isTexts = (value: unknown): boolean => Array.isArray(value) && value.every(isText)
const isStamp = (value: unknown): boolean => fits(value, ['run', 'number'])
const isPut = (value: unknown): boolean => fits(value, ['key', 'leftMs', 'staleMs', 'tags', 'size'])

/** A field has the same type in all messages. */
const TYPES: Readonly<Record<string, (value: unknown) => boolean>> = {
  key: isText,
  run: isText,
  message: isText,
  prefix: isText,
  token: isNumber,
  size: Number.isSafeInteger,
  number: Number.isSafeInteger,
  batch: Number.isSafeInteger,
  others: isNumber,
  leftMs: isNumber,
  staleMs: isNumber,
  canLoad: isFlag,
  isFirst: isFlag,
  isSettled: isFlag,
  isLast: isFlag,
  all: isFlag,
  tags: isTexts,
  keys: isTexts,
  names: isTexts,
  drop: (value) => fits(value, ['keys', 'tags', 'all']),
  puts: (value) => Array.isArray(value) && value.every(isPut),
  after: (value) => Array.isArray(value) && value.every(isStamp),
}
/** Fields that messages of earlier releases do not have. */
const NEWER = ['batch', 'after', 'others']

const VALUE = ['leftMs', 'staleMs', 'tags']
const QUESTIONS: Readonly<Record<Question['ask'], readonly string[]>> = {
  get: ['key', 'canLoad'],
  peek: ['key'],
  loading: ['token'],
  loaded: ['key', 'token', ...VALUE],
  failed: ['key', 'token', 'message'],
  tooLong: ['key', 'token'],
  drop: ['drop', 'isFirst', 'puts', 'run', 'number'],
  missed: ['drop', 'isLast', 'run', 'number'],
  list: ['token', 'prefix'],
  take: ['puts'],
  hello: ['run', 'isSettled'],
  here: ['run'],
}
const REPLIES: Readonly<Record<Reply['is'], readonly string[]>> = {
  value: VALUE,
  load: ['token'],
  list: ['token', 'puts'],
  wait: ['token'],
  again: [],
  failed: ['message'],
  tooLong: [],
  done: [],
  leaving: [],
  neverLost: [],
  known: ['names', 'run', 'isSettled'],
}

function fits(value: unknown, fields: readonly string[]): boolean {
  if (typeof value !== 'object' || value === null) return false
  const record = value as Readonly<Record<string, unknown>>
  const isRight = (name: string): boolean => TYPES[name]?.(record[name]) === true
  return fields.every(isRight) && NEWER.every((name) => record[name] === undefined || isRight(name))
}

// The two messages of a read are by far the most frequent, and have no JSON beside the value. They begin with `GET` or
// `VALUE_WITHOUT_TAGS`.

/** The first bytes of a question for a value. A byte follows, which is 1 if the asking member can load the value, and then the key. */
const GET = 0xffff_ff01
/** The first bytes of an answer with a value that has no tags. `leftMs`, `staleMs` and the text of the value follow. */
const VALUE_WITHOUT_TAGS = 0xffff_ff02
/** Where the text begins in a value without tags. */
const VALUE_TEXT_AT = 20

/**
 * Encodes a message. Except for the two messages of a read, it has the length of its JSON part, that part, and the texts of its values as
 * they are.
 */
export function toBytes(
  message: (Question | Reply) & { text?: string | undefined; puts?: readonly Put[] | undefined },
): Uint8Array {
  if ('ask' in message) {
    if (message.ask === 'get' && message.token === undefined) return getBytes(message)
  } else if (message.is === 'value' && message.text !== undefined && message.tags.length === 0) {
    return valueBytes(message.text, message)
  }
  const { text, puts, ...head } = message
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

function getBytes({ key, canLoad }: { key: string; canLoad: boolean }): Uint8Array {
  const bytes = Buffer.allocUnsafe(5 + Buffer.byteLength(key))
  bytes.writeUInt32LE(GET)
  bytes[4] = Number(canLoad)
  bytes.write(key, 5)
  return bytes
}

function valueBytes(text: string, { leftMs, staleMs }: Value): Uint8Array {
  const bytes = Buffer.allocUnsafe(VALUE_TEXT_AT + Buffer.byteLength(text))
  bytes.writeUInt32LE(VALUE_WITHOUT_TAGS)
  bytes.writeDoubleLE(leftMs, 4)
  bytes.writeDoubleLE(staleMs, 12)
  bytes.write(text, VALUE_TEXT_AT)
  return bytes
}

/** Reads what a member asks. Throws if it makes no sense. */
export const readQuestion = (data: unknown): Question => read(data, 'ask', QUESTIONS) as unknown as Question

/** Reads an answer. Throws if it makes no sense. */
export const readReply = (data: unknown): Reply => read(data, 'is', REPLIES) as unknown as Reply

function bufferOf(data: unknown): Buffer | undefined {
  if (Buffer.isBuffer(data)) return data
  return data instanceof Uint8Array ? Buffer.from(data.buffer, data.byteOffset, data.length) : undefined
}

function read(data: unknown, kind: 'ask' | 'is', kinds: Readonly<Record<string, readonly string[]>>): object {
  const bytes = bufferOf(data)
  if (bytes !== undefined && bytes.length >= 4) {
    const size = bytes.readUInt32LE()
    if (size === GET && kind === 'ask' && bytes.length > 5) {
      return { ask: 'get', key: bytes.toString('utf8', 5), canLoad: bytes[4] === 1 }
    }
    if (size === VALUE_WITHOUT_TAGS && kind === 'is' && bytes.length > VALUE_TEXT_AT) {
      const [leftMs, staleMs] = [bytes.readDoubleLE(4), bytes.readDoubleLE(12)]
      if (leftMs >= 0 && staleMs >= 0)
        return { is: 'value', leftMs, staleMs, tags: [], text: bytes.toString('utf8', VALUE_TEXT_AT) }
    }
    const end = 4 + size
    if (end <= bytes.length) {
      const head: Record<string, unknown> = JSON.parse(bytes.toString('utf8', 4, end))
      const name = String(head?.[kind])
      if (Object.hasOwn(kinds, name) && fits(head, kinds[name] ?? [])) {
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

/** A put as a message has it: its text has so many bytes, and stands behind the JSON part. */
type SizedPut = Put & { size?: number }

/** Gives the puts their texts; false if these have other lengths. */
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

/** Bytes of keys, tags and values in one message, about. */
export const PART_BYTES: number = 200_000
/** What the JSON of a value has beside its key, its text and its tags, and of a tag beside its name. */
const PUT_BYTES = 100
const TAG_BYTES = 3
/** The JSON of a stamp. */
const STAMP_BYTES = 60

/** What a value takes in a message, about. */
export function putBytes({ key, text = '', tags, after }: Put): number {
  let bytes = PUT_BYTES + key.length + text.length + (after?.length ?? 0) * STAMP_BYTES
  for (const tag of tags) bytes += tag.length + TAG_BYTES
  return bytes
}

/** Cuts what is deleted and set into parts that each fit a message; one at least. */
export function* parts(
  { keys, tags, all }: Drop,
  puts: readonly Put[] = [],
): Generator<{ drop: Drop; puts: Put[] }> {
  let part = { drop: { keys: [] as string[], tags: [] as string[], all }, puts: [] as Put[] }
  let bytes = 0
  const isFull = (more: number): boolean => {
    const full = bytes > 0 && bytes + more > PART_BYTES
    bytes = full ? more : bytes + more
    return full
  }
  const next = (): typeof part => ({ drop: { keys: [], tags: [], all: false }, puts: [] })
  for (const [list, what] of [[keys, 'keys'] as const, [tags, 'tags'] as const]) {
    for (const text of list) {
      if (isFull(3 * text.length + 3)) {
        yield part
        part = next()
      }
      part.drop[what].push(text)
    }
  }
  for (const put of puts) {
    if (isFull(putBytes(put))) {
      yield part
      part = next()
    }
    part.puts.push(put)
  }
  yield part
}
