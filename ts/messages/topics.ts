import { MemberEvent, type NativeEvent, readMembers } from '../addon/packed.js'
import type { RawAnswer, RawMessage } from '../addon/reader.js'
import { linkedTo, offAbort, onAbort } from '../common/abort.js'
import { beginWait, endWait } from '../common/alive.js'
import { checkName, object, wrongArgument } from '../common/check.js'
import { type Codec, decode, encodePayload } from '../common/codec.js'
import { bound } from '../common/context.js'
import {
  AbortError,
  attempt,
  callAddon,
  fromNative,
  HearsayError,
  messageOf,
  retraced,
  stoppedError,
  throwIfAborted,
  traced,
} from '../common/errors.js'
import { getOrMake } from '../common/maps.js'
import { tags } from '../common/member.js'
import { Stream } from '../common/stream.js'
import { after, performance } from '../common/timers.js'
import { checkWait, signal, timeoutMs, type WaitOptions } from '../common/wait.js'
import { IN_FILTER } from '../members/filter.js'
import type { NativeCluster } from '../native.js'
import { type Acknowledged, type Spread, spreadTimedOut } from '../state/spread.js'
import { Broadcasts } from './broadcasts.js'
import { Early } from './early.js'
import {
  type AnyMember,
  type AnyOptions,
  type Ask,
  checkRespondOptions,
  Groups,
  Places,
  type RespondOptions,
} from './groups.js'
import { type Reply, Requests, Status } from './requests.js'

/** Topic of the queries and messages by which the command line and the live page reach all members. Payloads are JSON with any codec. */
export const OPERATOR_TOPIC = '\0hearsay/operator'

/** @internal What the topics of namespaces begin with; the name and U+0000 follow. */
export const SPACE_TOPICS = '\0hearsay/'

/** @internal The prefix of a namespace's topics, and the codec of its payloads. */
export interface Space {
  prefix: string
  codec: Codec
  /** Called for a payload that cannot be decoded. Returns true if it has counted the payload, which then causes no `error` event. */
  undecodable?: (() => boolean) | undefined
}

const queryOptions = object({ timeoutMs, signal, filter: object({ tags }) }, IN_FILTER)

/** The events after which another number of members lives. */
const COUNTED: ReadonlySet<string> = new Set(['memberJoined', 'memberRevived', 'memberDied', 'memberLeft'])

/** Default of `timeoutMs` for `send`, `request`, `query`, `spread`, `flush` and `reached`. */
const WAIT_MS = 5_000
/** Answers of one query that wait for their reader, at most. Each member gives one. */
const ANSWERS_MAX = 131_072
/** Longest message of a responder's error that is sent, in characters. */
const ERROR_MAX = 4_096

// Answers to queries have the first three statuses of {@link Status}, and these two in place of its others.

/** The answer was lost or did not come in time. The same number is in `crates/addon/src/events.rs`. */
const QUERY_LOST = 3
/** The member left or died before it answered. */
const QUERY_GONE = 4

/**
 * The text of the error by which a query learns that the queue of a responder is full. The zero keeps it apart from what a responder
 * throws.
 */
const QUERY_BUSY = 'too many requests run here\0'

/** Whom a query asks, and how long it waits. */
export interface QueryOptions extends WaitOptions {
  /** Ask only members that have all these tags. */
  filter?: { tags?: Readonly<Record<string, string | undefined>> | undefined } | undefined
}

/** How many members have a broadcast. */
export interface Reached {
  /** Members that have the broadcast, this one included. */
  members: number
  /** Members that lived when `reached` was called, this one included. */
  of: number
}

/** What `broadcast` returns. */
export interface Sent {
  /**
   * Whether over 4 MB of broadcasts wait to be sent to the slowest member. This one still arrives; but a member for which over 64 MB wait
   * misses the oldest ones, which its event `lagged` counts. A sender of much data should therefore wait for `drained`.
   */
  readonly backlogged: boolean
  /**
   * Resolves when most of the waiting broadcasts have been sent, and at once if this one is not `backlogged`. Rejects with
   * `ERR_HEARSAY_TIMEOUT` after `timeoutMs` (no limit), `ERR_HEARSAY_STOPPED`, or an `AbortError`.
   */
  drained(options?: WaitOptions): Promise<void>
  /**
   * Tells how many members have the broadcast. Resolves when all that lived at this call have it, have left or have died, and after
   * `timeoutMs` (5,000) at the latest. Rejects with `ERR_HEARSAY_STOPPED` or an `AbortError`.
   */
  reached(options?: WaitOptions): Promise<Reached>
}

/** Who sent a message. */
export interface Sender {
  /** Name of the sending member. */
  from: string
}

/** What one member answered to a query, or why it did not. */
export type Answer<V = unknown> =
  | { from: string; value: V; error?: undefined }
  | { from: string; error: HearsayError; value?: undefined }

/**
 * The answers of a query as they come, in a loop or one by one. The methods are written out because `AsyncIterableIterator` of TypeScript
 * below 5.6 has no type for the end.
 */
export interface Answers<V = unknown> extends AsyncIterableIterator<Answer<V>> {
  /** The next answer; or the end, when all have answered or the time is over. */
  next(): Promise<IteratorResult<Answer<V>, undefined>>
  /** Ends the query. */
  return(): Promise<IteratorResult<Answer<V>, undefined>>
  /** This iterator itself, as a `for await` loop needs it. */
  [Symbol.asyncIterator](): Answers<V>
}

/** @internal What {@link Topics} needs of its cluster. */
export interface TopicsHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  /** Name of this member. */
  name: string
  codec: Codec
  /** Reports an error that no call can throw. */
  failed(error: HearsayError): void
  /** Logs what a responder threw. */
  responderFailed(topic: string, error: unknown): void
}

/** A subscriber or a responder. */
export type Handler = (payload: unknown, sender: Sender) => unknown

interface Topic extends Pick<Space, 'undecodable'> {
  /** The name by which the addon knows the topic, with the prefix of its namespace. */
  full: string
  /** The name that the user gave. */
  short: string
  codec: Codec
}

interface Subscription extends Topic {
  handlers: Set<{ handler: Handler }>
  /** The same as a list, made anew after each change: a message goes to those that were there when it came. */
  order: readonly { handler: Handler }[] | undefined
}

interface Responder extends Topic {
  places: Places
  responder: Handler
}

/** The events that settle a call that waits. */
type SettlingEvent = Extract<NativeEvent, { type: 'mailEnded' | 'confirmed' | 'drained' | 'flushed' }>

/** A call that waits for an event of the addon. */
interface Pending {
  /** Whether the call sends a message to one member. If it fails, subscribers there may have got the message all the same. */
  isMail: boolean
  settle(outcome: SettlingEvent | Error): void
}

/** @internal All that members tell each other by calls: broadcasts, requests, queries and messages to one member. */
export class Topics {
  readonly #host: TopicsHost
  /** The topics that this member subscribes to, by their full names. */
  readonly #subscriptions = new Map<string, Subscription>()
  /** The responders of this member, by the full names of their topics. */
  readonly #responders = new Map<string, Responder>()
  /** The calls that wait, each by its kind and its number, such as `mail 7`. */
  readonly #pending = new Map<string, Pending>()
  /** Answers of the queries of this member that still run, by the number of the query. */
  readonly #queries = new Map<number, Stream<RawAnswer, Answer>>()
  /** The calls of `spread` that wait for all members. Each counts anew when members come or go. */
  readonly #spreads = new Set<AbortController>()
  /** The streams by which members get broadcasts. */
  readonly broadcasts: Broadcasts
  /** Requests of this member to others, and of others to it. */
  readonly requests: Requests
  readonly #groups: Groups
  readonly #early: Early
  #backlogged = false
  #drains = 0
  #flushes = 0

  constructor(host: TopicsHost) {
    this.#host = host
    this.#early = new Early(host.failed)
    this.broadcasts = new Broadcasts({
      native: () => host.native(),
      name: host.name,
      broadcast: (message, thrown) => this.#notify(message, thrown),
      request: (message) => this.requests.take(message),
      answer: (message) => this.requests.answered(message),
    })
    this.requests = new Requests({
      native: () => host.native(),
      name: host.name,
      flushOne: () => this.broadcasts.flushOne(),
      respond: (message) => this.#runResponder(message),
      refuse: (topic, error) => this.#refusedReply(topic, error),
    })
    this.#groups = new Groups({
      name: host.name,
      members: () => readMembers(callAddon(host.native(), (n) => n.members())),
      load: (member) => this.requests.load(member),
      random: Math.random,
    })
  }

  broadcast(topic: string, payload: unknown, space?: Space): Sent {
    const { full, short, codec } = this.#topic(topic, space)
    const bytes = encodePayload(codec, `the payload of '${short}'`, payload)
    const isSubscribed = this.#subscriptions.has(full)
    const published = callAddon(this.#host.native(), (n) =>
      this.broadcasts.publish(n, full, bytes, isSubscribed),
    )
    const backlogged = published % 2 === 1
    this.#backlogged ||= backlogged
    const reached = async (options?: WaitOptions): Promise<Reached> => {
      const { timeoutMs = WAIT_MS, signal } = checkWait(options, 'reached')
      const { count, of } = await this.#confirmed(
        (n) => n.published(Math.floor(published / 2), timeoutMs),
        signal,
      )
      return { members: count, of }
    }
    return { backlogged, reached, drained: this.#drained }
  }

  readonly #drained = async (options?: WaitOptions): Promise<void> => {
    const { timeoutMs, signal } = checkWait(options, 'drained')
    throwIfAborted(signal)
    this.#host.native()
    if (!this.#backlogged) return
    const key = `drained ${this.#drains++}`
    const drained = this.#wait(key, () => {}, signal)
    const text = `the broadcasts that wait were not sent within ${timeoutMs} ms`
    const late = (): void => this.#pending.get(key)?.settle(new HearsayError('ERR_HEARSAY_TIMEOUT', text))
    const limit = timeoutMs === undefined ? undefined : after(timeoutMs, late)
    try {
      await drained
    } finally {
      limit?.cancel()
    }
  }

  subscribe(topic: string, handler: Handler, space?: Space): () => void {
    checkHandler(handler)
    const native = this.#host.native()
    const resolved = this.#topic(topic, space)
    const { full } = resolved
    const subscription = getOrMake(this.#subscriptions, full, (): Subscription => {
      callAddon(native, (n) => n.subscribe(full))
      return { ...resolved, handlers: new Set(), order: undefined }
    })
    // An object of its own, because one function may be given twice.
    const added = { handler: bound(handler) }
    subscription.handlers.add(added)
    subscription.order = undefined
    return () => {
      const present = this.#subscriptions.get(full)
      if (present?.handlers.delete(added) !== true) return
      present.order = undefined
      if (present.handlers.size > 0) return
      this.#subscriptions.delete(full)
      this.#quietly((n) => n.unsubscribe(full))
    }
  }

  async send(
    member: string,
    topic: string,
    payload: unknown,
    options?: WaitOptions,
    space?: Space,
  ): Promise<void> {
    const { timeoutMs = WAIT_MS, signal } = checkWait(options, 'send')
    checkName(member)
    const { full, short, codec } = this.#topic(topic, space)
    const bytes = encodePayload(codec, `the payload of '${short}'`, payload)
    throwIfAborted(signal)
    const number = callAddon(this.#host.native(), (n) => n.send(member, full, bytes, timeoutMs))
    this.broadcasts.flushSoon()
    const ended = await this.#wait(`mail ${number}`, (n) => n.cancelSend(number), signal)
    if (ended.type === 'mailEnded' && !ended.delivered) {
      const [code, how] = ended.gone
        ? (['ERR_HEARSAY_UNKNOWN_MEMBER', 'left or died before it confirmed'] as const)
        : (['ERR_HEARSAY_TIMEOUT', `has not confirmed within ${timeoutMs} ms`] as const)
      throw new HearsayError(code, `${member} ${how}`, { mayHaveRun: true })
    }
  }

  async request(
    member: string | AnyMember,
    topic: string,
    payload: unknown,
    options?: AnyOptions,
    space?: Space,
  ): Promise<unknown> {
    const resolved = this.#topic(topic, space)
    const { full } = resolved
    // An object with a name is a member of `members()`, which has tags too.
    if (typeof member === 'object' && member !== null && !('name' in member)) {
      const bytes = encodeToKeep(resolved, payload)
      this.#host.native()
      const ask: Ask = async (name, timeoutMs, signal) =>
        readReply(name, resolved, await this.requests.ask(name, full, bytes, timeoutMs, signal))
      return await traced(this.#groups.ask(member, full, options, ask))
    }
    const { timeoutMs = WAIT_MS, signal } = options === undefined ? {} : checkWait(options, 'request')
    checkName(member)
    const bytes = encodePayload(resolved.codec, `the payload of '${resolved.short}'`, payload)
    let reply: Reply
    try {
      reply = await this.requests.ask(member, full, bytes, timeoutMs, signal)
    } catch (error) {
      throw retraced(error)
    }
    return readReply(member, resolved, reply)
  }

  query(topic: string, payload: unknown, options?: QueryOptions, space?: Space): Answers {
    const { timeoutMs = WAIT_MS, signal, filter } = queryOptions(options ?? {}, 'query')
    const resolved = this.#topic(topic, space)
    const bytes = encodePayload(resolved.codec, `the payload of '${resolved.short}'`, payload)
    const native = this.#host.native()
    let number: number | undefined
    let closed = false
    const stream: Stream<RawAnswer, Answer> = new Stream({
      max: ANSWERS_MAX,
      signal,
      mayHaveRun: () => number !== undefined,
      map: (raw) => readAnswer(resolved, timeoutMs, raw),
      onDropped: () => {},
      onClosed: () => {
        closed = true
        const query = number
        if (query === undefined) return
        endWait()
        if (this.#queries.delete(query)) this.#quietly((n) => n.cancelQuery(query))
      },
    })
    if (!closed) {
      const tags = Object.entries(filter?.tags ?? {}).flat()
      try {
        number = callAddon(native, (n) => n.query(resolved.full, bytes, tags, timeoutMs))
      } catch (error) {
        stream.end()
        throw error
      }
      this.#queries.set(number, stream)
      beginWait()
    }
    return stream
  }

  respond(topic: string, responder: Handler, options?: RespondOptions, space?: Space): () => void {
    checkHandler(responder)
    const places = new Places(checkRespondOptions(options))
    const resolved = this.#topic(topic, space)
    const { full } = resolved
    if (this.#responders.has(full)) {
      throw new HearsayError('ERR_HEARSAY_ARGUMENT', `queries of '${topic}' have a responder here already`)
    }
    callAddon(this.#host.native(), (n) => n.respond(full))
    const added = { ...resolved, responder: bound(responder), places }
    this.#responders.set(full, added)
    return () => {
      if (this.#responders.get(full) !== added) return
      this.#responders.delete(full)
      this.#quietly((n) => n.unrespond(full))
    }
  }

  /**
   * Resolves when `others` other members hold a version of a key, or a newer one, or all that live; see `State.spread`. Errors name the key as
   * it was `given`, without its namespace.
   */
  async spread(key: string, given: string, options: Spread): Promise<void> {
    const { version, others, timeoutMs = WAIT_MS, signal } = options
    const acknowledged =
      others === undefined
        ? await this.#spreadToAll(key, version, timeoutMs, signal)
        : await this.#confirmed((n) => n.spread(key, version, others, timeoutMs), signal)
    if (acknowledged.count < acknowledged.of) {
      if (this.#hasLeft()) throw stoppedError()
      throw spreadTimedOut(given, timeoutMs, acknowledged)
    }
  }

  /** Resolves when all that this member knows is on disk; see `State.flush`. */
  async flush(options: WaitOptions | undefined): Promise<void> {
    const native = this.#host.native()
    const { timeoutMs = WAIT_MS, signal } = checkWait(options, 'flush')
    throwIfAborted(signal)
    const number = ++this.#flushes
    callAddon(native, (n) => n.flush(number, timeoutMs))
    await this.#wait(`flush ${number}`, () => {}, signal)
  }

  /** As {@link #confirmed}, for all others that live when it resolves. */
  async #spreadToAll(
    key: string,
    version: string | undefined,
    timeoutMs: number,
    signal: AbortSignal | undefined,
  ): Promise<Acknowledged> {
    const until = performance.now() + timeoutMs
    for (;;) {
      const { ending, unlink } = linkedTo(signal)
      this.#spreads.add(ending)
      try {
        const left = Math.max(1, Math.ceil(until - performance.now()))
        return await this.#confirmed((n) => n.spread(key, version, n.living() - 1, left), ending.signal)
      } catch (error) {
        // Members have come or gone, unless it is the caller's signal that was aborted, or the call that has failed.
        if (signal?.aborted || !ending.signal.aborted) throw error
      } finally {
        this.#spreads.delete(ending)
        unlink()
      }
    }
  }

  /** Handles an event of the addon. Errors that handlers throw are added to `thrown`. */
  deliver(event: NativeEvent, thrown: unknown[]): void {
    if (event instanceof MemberEvent) {
      this.#groups.notice(event)
      if (COUNTED.has(event.type)) for (const spread of [...this.#spreads]) spread.abort()
    }
    switch (event.type) {
      case 'broadcast':
      case 'mail':
        this.#notify(event.message, thrown)
        break
      case 'memberJoined':
      case 'memberDied':
      case 'memberLeft':
        this.requests.notice(event)
        break
      case 'query':
        void this.#answerQuery(event.query, event.message)
        break
      case 'answer':
        this.#queries.get(event.query)?.push(event.answer)
        break
      case 'queryEnded': {
        const answers = this.#queries.get(event.query)
        this.#queries.delete(event.query)
        const bytes = Buffer.alloc(0)
        for (const from of event.gone) answers?.push({ from, status: QUERY_GONE, bytes })
        for (const from of event.silent) answers?.push({ from, status: QUERY_LOST, bytes })
        answers?.end()
        break
      }
      case 'mailEnded':
        this.#pending.get(`mail ${event.number}`)?.settle(event)
        break
      case 'drained':
        this.#backlogged = false
        for (const [key, pending] of [...this.#pending]) if (key.startsWith('drained')) pending.settle(event)
        break
      case 'confirmed':
        this.#pending.get(`confirm ${event.waiter}`)?.settle(event)
        break
      case 'flushed': {
        const { number, code, message } = event
        const outcome = code === '' ? event : fromNative(Object.assign(new Error(message), { code }))
        this.#pending.get(`flush ${number}`)?.settle(outcome)
        break
      }
    }
  }

  /**
   * The caller of `Cluster.start` has had a turn to subscribe: gives the messages that came before to the subscribers. Errors that handlers
   * throw are added to `thrown`.
   */
  release(thrown: unknown[]): void {
    for (const message of this.#early.release()) this.#notify(message, thrown)
  }

  /** The cluster has ended: promises reject, loops finish. */
  end(): void {
    this.#early.release()
    for (const pending of [...this.#pending.values()]) pending.settle(stoppedError(undefined, pending.isMail))
    const queries = [...this.#queries.values()]
    this.#queries.clear()
    for (const answers of queries) answers.end()
    this.#subscriptions.clear()
    for (const { places } of this.#responders.values()) places.end()
    this.#responders.clear()
    this.#groups.end(stoppedError())
    this.requests.end()
    this.broadcasts.end()
  }

  /** Whether this member has begun to leave, or has stopped. */
  #hasLeft(): boolean {
    try {
      const members = readMembers(this.#host.native().members())
      return members.some(({ name, liveness }) => name === this.#host.name && liveness === 'left')
    } catch {
      return true
    }
  }

  /** Waits for the event `confirmed` of the wait that `begin` starts: how many members hold a broadcast or a version. */
  async #confirmed(
    begin: (native: NativeCluster) => number,
    signal: AbortSignal | undefined,
  ): Promise<Acknowledged> {
    throwIfAborted(signal)
    const waiter = callAddon(this.#host.native(), begin)
    const ended = await this.#wait(`confirm ${waiter}`, (n) => n.cancelConfirm(waiter), signal)
    return ended.type === 'confirmed' ? ended : { count: 0, of: 0, missing: [] }
  }

  /** Waits for the event that belongs to `key`. An aborted signal rejects and calls `cancel`. */
  #wait(key: string, cancel: (native: NativeCluster) => void, signal?: AbortSignal): Promise<SettlingEvent> {
    const ended = new Promise<SettlingEvent>((resolve, reject) => {
      const isMail = key.startsWith('mail')
      const abort = (): void => {
        this.#quietly(cancel)
        settle(new AbortError(signal?.reason, isMail))
      }
      const settle = (outcome: SettlingEvent | Error): void => {
        if (this.#pending.delete(key)) endWait()
        offAbort(signal, abort)
        if (outcome instanceof Error) reject(outcome)
        else resolve(outcome)
      }
      onAbort(signal, abort)
      this.#pending.set(key, { isMail, settle })
      beginWait()
    })
    return traced(ended)
  }

  #topic(topic: unknown, space: Space | undefined): Topic {
    const short = checkTopic(topic)
    if (short === '') throw new HearsayError('ERR_HEARSAY_TOPIC', 'a topic has 1..256 bytes, got none')
    if (space !== undefined)
      return { full: space.prefix + short, short, codec: space.codec, undecodable: space.undecodable }
    if (short.startsWith(SPACE_TOPICS) && short.includes('\0', 1)) {
      throw new HearsayError('ERR_HEARSAY_TOPIC', 'a topic of this form belongs to a namespace')
    }
    return { full: short, short, codec: short === OPERATOR_TOPIC ? 'json' : this.#host.codec }
  }

  /** Calls the handlers that subscribe to the topic of a message. */
  #notify(message: RawMessage, thrown: unknown[]): void {
    const { from, topic, bytes } = message
    const subscription = this.#subscriptions.get(topic)
    if (this.#early.keeps(message, subscription !== undefined) || subscription === undefined) return
    const { codec, short } = subscription
    let payload: unknown
    try {
      payload = decodeNamed(codec, () => `the payload of '${short}' from ${from}`, bytes)
    } catch (error) {
      if (!subscription.undecodable?.()) this.#host.failed(fromNative(error))
      return
    }
    subscription.order ??= [...subscription.handlers]
    for (const { handler } of subscription.order) {
      try {
        handler(payload, { from })
      } catch (error) {
        thrown.push(error)
      }
    }
  }

  /** Runs the responder of a message's topic when it has a place free. Resolves with its answer, or with why there is none. */
  async #runResponder({ from, topic, bytes }: RawMessage): Promise<Reply> {
    const registered = this.#responders.get(topic)
    if (registered === undefined) return { status: Status.none, bytes: Buffer.alloc(0) }
    const { places, codec, short, responder } = registered
    const entered = places.enter()
    if (entered !== true && !(await entered)) {
      return { status: Status.busy, bytes: Buffer.alloc(0), load: places.load }
    }
    let reply: Reply
    try {
      const payload = decodeNamed(codec, () => `the payload of '${short}'`, bytes, registered.undecodable)
      const answered = responder(payload, { from })
      // Waiting for what is there already would take a turn of the queue of promises.
      const answer = isThenable(answered) ? await answered : answered
      const encoded = encodePayload(codec, `the answer to '${short}'`, answer)
      reply = { status: Status.ok, bytes: encoded, load: 0 }
    } catch (error) {
      reply = this.#failedReply(short, error)
    }
    places.leave()
    reply.load = places.load
    return reply
  }

  /** Logs what a responder threw, and makes the reply that tells the asking member. */
  #failedReply(topic: string, error: unknown): Reply {
    this.#quietly(() => this.#host.responderFailed(topic, error))
    return { status: Status.failed, bytes: Buffer.from(messageOf(error).slice(0, ERROR_MAX)) }
  }

  /** The addon has refused an answer, which may be too long. Whoever asked must not take the fault for one of the question. */
  #refusedReply(full: string, error: unknown): Reply {
    const topic = this.#responders.get(full)?.short ?? full
    const message = `the answer to '${topic}' cannot be sent: ${messageOf(error)}`
    return this.#failedReply(topic, new HearsayError('ERR_HEARSAY_VALUE', message, { cause: error }))
  }

  async #answerQuery(query: number, message: RawMessage): Promise<void> {
    const send = ({ status, bytes }: Reply): void => {
      this.#host.native().answer(query, status, bytes)
    }
    const reply = await this.#runResponder(message)
    if (reply.status === Status.busy) {
      reply.status = Status.failed
      reply.bytes = Buffer.from(QUERY_BUSY)
    }
    try {
      send(reply)
    } catch (error) {
      this.#quietly(() => send(this.#refusedReply(message.topic, error)))
    }
  }

  /** Calls the addon and ignores errors, which only say that the member has stopped. */
  #quietly(act: (native: NativeCluster) => void): void {
    attempt(() => act(this.#host.native()))
  }
}

/** As {@link encodePayload}, but copied if the user's codec may reuse its buffer: the request may go to another member later. */
function encodeToKeep(topic: Topic, payload: unknown): Uint8Array {
  const bytes = encodePayload(topic.codec, `the payload of '${topic.short}'`, payload)
  return topic.codec === 'json' ? bytes : Buffer.from(bytes)
}

/** As {@link decode}, but `what` is only called after a failure: to build its text takes longer than to decode a short message. */
function decodeNamed(codec: Codec, what: () => string, bytes: Buffer, failed?: () => unknown): unknown {
  try {
    return decode(codec, 'a message', bytes)
  } catch {
    failed?.()
    return decode(codec, what(), bytes)
  }
}

/** Decodes an answer. The error of a wrong one has `mayHaveRun`, as the responder has run. */
function decodeAnswer({ codec, short }: Topic, from: string, bytes: Uint8Array): unknown {
  try {
    const buffer = Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes)
    return decodeNamed(codec, () => `the answer of ${from} to '${short}'`, buffer)
  } catch (error) {
    const { code, message, cause } = fromNative(error)
    throw new HearsayError(code, message, { cause, mayHaveRun: true })
  }
}

/** Turns a reply into the value with which a request resolves, or throws the error with which it rejects. */
function readReply(member: string, topic: Topic, { status, bytes }: Reply): unknown {
  const mayHaveRun = true
  switch (status) {
    case Status.ok:
      return decodeAnswer(topic, member, bytes)
    case Status.none:
      throw new HearsayError('ERR_HEARSAY_NO_ANSWER', `${member} has no responder for '${topic.short}'`)
    case Status.failed:
      throw new HearsayError('ERR_HEARSAY_RESPONDER', Buffer.from(bytes).toString('utf8'), { mayHaveRun })
    case Status.left:
      throw new HearsayError('ERR_HEARSAY_UNKNOWN_MEMBER', `${member} leaves`)
    case Status.busy:
      throw new HearsayError('ERR_HEARSAY_BUSY', `too many requests run at ${member}`)
    default: {
      const message = `the answer of ${member} to '${topic.short}' was lost`
      throw new HearsayError('ERR_HEARSAY_TIMEOUT', message, { mayHaveRun })
    }
  }
}

function readAnswer(topic: Topic, timeoutMs: number, { from, status, bytes }: RawAnswer): Answer {
  if (status === Status.ok || status === Status.failed) {
    const isBusy = status === Status.failed && bytes.toString('utf8') === QUERY_BUSY
    try {
      return { from, value: readReply(from, topic, { status: isBusy ? Status.busy : status, bytes }) }
    } catch (error) {
      return { from, error: fromNative(error) }
    }
  }
  const message =
    status === QUERY_GONE
      ? `${from} left or died before it answered`
      : `no answer of ${from} within ${timeoutMs} ms`
  return { from, error: new HearsayError('ERR_HEARSAY_NO_ANSWER', message, { mayHaveRun: true }) }
}

function checkTopic(topic: unknown): string {
  if (typeof topic === 'string' && topic.isWellFormed()) return topic
  throw wrongArgument('topic', 'a well-formed string', topic)
}

function isThenable(value: unknown): boolean {
  return typeof (value as { then?: unknown } | null | undefined)?.then === 'function'
}

function checkHandler(handler: unknown): void {
  if (typeof handler !== 'function') throw wrongArgument('the handler', 'a function', handler)
}
