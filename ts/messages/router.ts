import { MemberEvent, type NativeEvent, readMembers } from '../addon/packed.js'
import type { RawAnswer } from '../addon/reader.js'
import { linkedTo, offAbort, onAbort } from '../common/abort.js'
import { beginWait, endWait } from '../common/alive.js'
import { checkName, object, wrongArgument } from '../common/check.js'
import { type Codec, encodePayload } from '../common/codec.js'
import {
  AbortError,
  attempt,
  callAddon,
  type Deferred,
  fromNative,
  HearsayError,
  retraced,
  stoppedError,
  throwIfAborted,
  traced,
} from '../common/errors.js'
import type { Outcome } from '../common/latencies.js'
import { getOrMake } from '../common/maps.js'
import { tags } from '../common/member.js'
import { Stream } from '../common/stream.js'
import type { Telemetry } from '../common/telemetry.js'
import { after, performance } from '../common/timers.js'
import { isInternal, type Operation, type Tracing } from '../common/tracing.js'
import { checkWait, signal, timeoutMs, type WaitOptions } from '../common/wait.js'
import { IN_FILTER } from '../members/filter.js'
import type { NativeCluster } from '../native.js'
import { type Acknowledged, type Spread, spreadTimedOut } from '../state/spread.js'
import {
  type AnyMember,
  type AnyOptions,
  type Ask,
  checkRespondOptions,
  Groups,
  Places,
  type RespondOptions,
} from './balancer.js'
import { Early } from './early.js'
import { CONTEXT_TOPIC, type Incoming, unwrap } from './envelope.js'
import {
  type BoundHandler,
  bindHandler,
  checkHandler,
  decodeNamed,
  type Handler,
  type Topic,
} from './handlers.js'
import { type Answer, QUERY_GONE, QUERY_LOST, readAnswer, readReply } from './replies.js'
import { type Reply, Requests, Status } from './requests.js'
import { Responders, type RespondersHost } from './responders.js'
import { Broadcasts } from './transport.js'

export type { Handler, Sender } from './handlers.js'
export type { Answer } from './replies.js'

/** Topic of the queries and messages by which the command line and the live page reach all members. Payloads are JSON with any codec. */
export const OPERATOR_TOPIC = '\0hearsay/operator'
/** The namespace that tracing and metrics see for that topic, which marks it as internal. */
const OPERATOR_SPACE = 'hearsay/operator'

/** @internal What the topics of namespaces begin with; the name and U+0000 follow. */
export const SPACE_TOPICS = '\0hearsay/'

/** @internal The name of a namespace, the prefix of its topics, and the codec of its payloads. */
export interface Space {
  name: string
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
export interface TopicsHost extends RespondersHost {
  /** As in {@link Space}, for {@link OPERATOR_TOPIC}. */
  undecodable?: Space['undecodable']
  codec: Codec
  telemetry: Telemetry
  /** Reports an error that no call can throw. */
  failed(error: HearsayError): void
}

interface Subscription extends Topic {
  handlers: Set<{ handler: BoundHandler }>
  /** The same as a list, made anew after each change: a message goes to those that were there when it came. */
  order: readonly { handler: BoundHandler }[] | undefined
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
  readonly #responders: Responders
  /** The calls that wait, each by its kind and its number, such as `mail 7`. */
  readonly #pending = new Map<string, Pending>()
  /** Answers of the queries of this member that still run, by the number of the query. */
  readonly #queries = new Map<number, Pick<Stream<RawAnswer, Answer>, 'push' | 'end'>>()
  /** The calls of `spread` that wait for all members. Each counts anew when members come or go. */
  readonly #spreads = new Set<AbortController>()
  /** The streams by which members get broadcasts. */
  readonly broadcasts: Broadcasts
  /** Requests of this member to others, and of others to it. */
  readonly requests: Requests
  readonly tracing: Tracing
  readonly #groups: Groups
  readonly #early: Early
  #backlogged = false
  #drains = 0
  #flushes = 0

  constructor(host: TopicsHost) {
    this.#host = host
    this.tracing = host.telemetry.tracing
    this.#responders = new Responders(host, this.tracing)
    this.#early = new Early(host.failed)
    this.broadcasts = new Broadcasts({
      native: () => host.native(),
      name: host.name,
      broadcast: (message, thrown) => this.#notify(message, thrown),
      request: (message) => this.requests.take(this.#open(message)),
      answer: (message) => this.requests.answered(message),
    })
    this.requests = new Requests({
      native: () => host.native(),
      name: host.name,
      flushOne: () => this.broadcasts.flushOne(),
      respond: (message, run) => this.#responders.run(message, 'request', run),
      refuse: (topic, error) => this.#responders.refusedReply(topic, error),
    })
    this.#groups = new Groups({
      name: host.name,
      members: () => readMembers(callAddon(host.native(), (n) => n.members())),
      load: (member) => this.requests.load(member),
      random: Math.random,
    })
  }

  /** Describes a call for tracing. Its arguments are not checked yet. */
  describe(operation: Operation['operation'], topic: unknown, space?: Space, member?: unknown): Operation {
    const peer = typeof member === 'string' ? member : undefined
    const namespace = space?.name ?? (topic === OPERATOR_TOPIC ? OPERATOR_SPACE : undefined)
    return {
      operation,
      self: this.#host.name,
      namespace,
      topic: typeof topic === 'string' ? topic : '',
      peer,
    }
  }

  /** In this call and those below, `context` is the encoded trace context to send. */
  broadcast(topic: string, payload: unknown, space?: Space, context?: string): Sent {
    const { full, short, codec } = this.#topic(topic, space)
    const bytes = encodePayload(codec, `the payload of '${short}'`, payload)
    const isSubscribed = this.#subscriptions.has(full)
    const published = callAddon(this.#host.native(), (n) =>
      this.broadcasts.publish(n, full, bytes, isSubscribed, context),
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
    const added = { handler: bindHandler(handler, this.tracing) }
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
    context?: string,
  ): Promise<void> {
    const { timeoutMs = WAIT_MS, signal } = checkWait(options, 'send')
    checkName(member)
    const { full, short, codec } = this.#topic(topic, space)
    const bytes = encodePayload(codec, `the payload of '${short}'`, payload)
    throwIfAborted(signal)
    const number = callAddon(this.#host.native(), (n) => n.send(member, full, bytes, timeoutMs, context))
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
    context?: string,
  ): Promise<unknown> {
    const resolved = this.#topic(topic, space)
    const { full, short, namespace } = resolved
    const since = performance.now()
    let outcome: Outcome = 'error'
    try {
      let answer: unknown
      // An object with a name is a member of `members()`, which has tags too.
      if (typeof member === 'object' && member !== null && !('name' in member)) {
        const bytes = encodeToKeep(resolved, payload)
        this.#host.native()
        const ask: Ask = async (name, timeoutMs, signal) =>
          readReply(name, resolved, await this.requests.ask(name, full, bytes, timeoutMs, signal, context))
        answer = await traced(this.#groups.ask(member, full, options, ask))
      } else {
        const { timeoutMs = WAIT_MS, signal } = options === undefined ? {} : checkWait(options, 'request')
        checkName(member)
        const bytes = encodePayload(resolved.codec, `the payload of '${short}'`, payload)
        let reply: Reply
        try {
          reply = await this.requests.ask(member, full, bytes, timeoutMs, signal, context)
        } catch (error) {
          throw retraced(error)
        }
        answer = readReply(member, resolved, reply)
      }
      outcome = 'ok'
      return answer
    } finally {
      if (!isInternal(namespace)) this.#host.telemetry.requests.record(namespace ?? short, outcome, since)
    }
  }

  /** `ended` settles when the query ends: it rejects if the query was aborted, or with the error of the first answer that has one. */
  query(
    topic: string,
    payload: unknown,
    options?: QueryOptions,
    space?: Space,
    context?: string,
    ended?: Deferred<void>,
  ): Answers {
    const { timeoutMs = WAIT_MS, signal, filter } = queryOptions(options ?? {}, 'query')
    const resolved = this.#topic(topic, space)
    const bytes = encodePayload(resolved.codec, `the payload of '${resolved.short}'`, payload)
    const native = this.#host.native()
    let number: number | undefined
    let closed = false
    let failed: RawAnswer | undefined
    const stream: Stream<RawAnswer, Answer> = new Stream({
      max: ANSWERS_MAX,
      signal,
      mayHaveRun: () => number !== undefined,
      map: (raw) => readAnswer(resolved, timeoutMs, raw),
      onDropped: () => {},
      onClosed: () => {
        closed = true
        if (signal?.aborted) ended?.reject(new AbortError(signal.reason, number !== undefined))
        else if (failed !== undefined) ended?.reject(readAnswer(resolved, timeoutMs, failed).error)
        else ended?.resolve()
        const query = number
        if (query === undefined) return
        endWait()
        if (this.#queries.delete(query)) this.#quietly((n) => n.cancelQuery(query))
      },
    })
    if (!closed) {
      const tags = Object.entries(filter?.tags ?? {}).flat()
      try {
        number = callAddon(native, (n) => n.query(resolved.full, bytes, tags, timeoutMs, context))
      } catch (error) {
        stream.end()
        throw error
      }
      const push = (answer: RawAnswer): void => {
        if (answer.status !== Status.ok) failed ??= answer
        stream.push(answer)
      }
      this.#queries.set(number, { push, end: () => stream.end() })
      beginWait()
    }
    return stream
  }

  respond(topic: string, responder: Handler, options?: RespondOptions, space?: Space): () => void {
    checkHandler(responder)
    const places = new Places(checkRespondOptions(options))
    return this.#responders.add(this.#topic(topic, space), responder, places)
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
        this.#notify(event.message, thrown)
        break
      case 'mail':
        this.#notify({ ...this.#open(event.message), isDirect: true }, thrown)
        break
      case 'memberJoined':
      case 'memberDied':
      case 'memberLeft':
        this.requests.notice(event)
        break
      case 'query':
        void this.#responders.answerQuery(event.query, this.#open(event.message))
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
    this.#responders.end()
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
      return {
        full: space.prefix + short,
        short,
        namespace: space.name,
        codec: space.codec,
        undecodable: space.undecodable,
      }
    if (short.startsWith(SPACE_TOPICS) && short.includes('\0', 1)) {
      throw new HearsayError('ERR_HEARSAY_TOPIC', 'a topic of this form belongs to a namespace')
    }
    if (short === OPERATOR_TOPIC)
      return {
        full: short,
        short,
        namespace: OPERATOR_SPACE,
        codec: 'json',
        undecodable: this.#host.undecodable,
      }
    return { full: short, short, namespace: undefined, codec: this.#host.codec }
  }

  /** Takes a message out of its envelope, if it has one. A malformed envelope keeps its topic, for which no handler can exist. */
  #open<M extends Incoming>(message: M): M {
    if (message.topic !== CONTEXT_TOPIC) return message
    const inner = unwrap(message)
    if (inner === undefined) this.tracing.counts.malformed++
    return inner ?? message
  }

  /** Calls the handlers that subscribe to the topic of a message. */
  #notify(message: Incoming, thrown: unknown[]): void {
    const { from, topic, bytes } = message
    const subscription = this.#subscriptions.get(topic)
    if (this.#early.keeps(message, subscription !== undefined) || subscription === undefined) return
    const { codec, short, namespace } = subscription
    let payload: unknown
    try {
      payload = decodeNamed(codec, () => `the payload of '${short}' from ${from}`, bytes)
    } catch (error) {
      if (!subscription.undecodable?.()) this.#host.failed(fromNative(error))
      return
    }
    const context = this.tracing.accept(message.context)
    const traced: Operation | undefined = this.tracing.tracesHandlers
      ? {
          operation: message.isDirect ? 'send' : 'broadcast',
          self: this.#host.name,
          namespace,
          topic: short,
          peer: from,
        }
      : undefined
    subscription.order ??= [...subscription.handlers]
    for (const { handler } of subscription.order) {
      try {
        handler(payload, { from }, traced, context)
      } catch (error) {
        thrown.push(error)
      }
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

function checkTopic(topic: unknown): string {
  if (typeof topic === 'string' && topic.isWellFormed()) return topic
  throw wrongArgument('topic', 'a well-formed string', topic)
}
