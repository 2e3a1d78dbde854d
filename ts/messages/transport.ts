import { Socket } from 'node:net'
import { isMainThread } from 'node:worker_threads'
import { Reader } from '../addon/reader.js'
import { attempt, throwLater } from '../common/errors.js'
import { nextTick, setImmediate } from '../common/timers.js'
import type { NativeCluster } from '../native.js'
import type { Incoming } from './envelope.js'

/** When so many requests and answers wait in one turn, they leave before its end. */
const TOGETHER = 16
/** Size of `streamBuffer`. */
const READ_BYTES = 256 << 10
/** Streams are read into this buffer. Its content is used before anything else runs, so all clusters of a thread share it. */
let streamBuffer: Buffer | undefined
/** The addon copies decrypted messages into this buffer, which all clusters of a thread share too. */
const messageBuffer = Buffer.allocUnsafeSlow(64 << 10)

/** Shorter messages are decoded from a common copy. Longer ones get memory of their own, which then need not be copied again. */
const SHORT_BYTES = 4 << 10

// Flags of a packed message, see `crates/addon/src/inbox.rs`.

/** The sender is left out, as it is that of the message before. */
const SAME_SENDER = 1
/** The topic is left out, as it is that of the message before. */
const SAME_TOPIC = 2
/** The message is a {@link RequestMessage}. */
const REQUEST = 4
/** The message is an {@link AnswerMessage}. */
const ANSWER = 8
/** The payload is left out because it is long: `takeLong` returns it, in memory of its own. */
const LONG = 16
/** The message has a trace context. */
const TRACED = 32
/** The context is left out, as it is that of the last message that had one. */
const SAME_CONTEXT = 64

/**
 * Whether Node.js reads the streams of messages itself, which saves a change of threads for each message. On Windows, in other runtimes and
 * in worker threads the addon reads them.
 */
export const READS_STREAMS: boolean =
  process.platform !== 'win32' &&
  isMainThread &&
  !('bun' in process.versions) &&
  !('deno' in process.versions)

/** A request of another member. */
export interface RequestMessage extends Incoming {
  /** The number for the answer. */
  run: number
}

/** The answer to a request of this member, or the news that there is none. */
export interface AnswerMessage {
  /** Number of the request. */
  number: number
  /** One of `Status` in `request.ts`. */
  status: number
  /** Requests that the responder still has. */
  load: number
  bytes: Buffer
}

type Message = Incoming | RequestMessage | AnswerMessage

/** What {@link Broadcasts} needs of its cluster. */
export interface BroadcastsHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  /** Name of this member. */
  name: string
  /** Handles a broadcast of a topic that this member subscribes to. Errors that handlers throw are added to `thrown`. */
  broadcast(message: Incoming, thrown: unknown[]): void
  /** Handles a request of another member. */
  request(message: RequestMessage): void
  /** Handles an answer to a request of this member. */
  answer(message: AnswerMessage): void
}

/**
 * Sends broadcasts, and reads the streams by which members get them. Broadcasts of one turn of the event loop are sent together at its end.
 */
export class Broadcasts {
  readonly #host: BroadcastsHost
  readonly #streams = new Set<Socket>()
  #flushing = false
  /** Requests and answers that have not left yet. */
  #waiting = 0
  /** Broadcasts of this member that its own subscribers get in the next turn of the event loop. */
  #own: Incoming[] = []
  /** Sender and topic of the message that was read last. */
  #from = ''
  #topic = ''
  #context = ''
  /** How many broadcasts of this member its own subscribers have got. */
  ownDelivered = 0

  constructor(host: BroadcastsHost) {
    this.#host = host
  }

  /**
   * Broadcasts to all others and, with `isSubscribed`, to the subscribers of this member. Returns twice the number of the message, and 1
   * more if over 4 MB wait to be sent to the slowest member. Throws what the addon throws.
   */
  publish(
    native: NativeCluster,
    topic: string,
    bytes: Uint8Array,
    isSubscribed: boolean,
    context: string | undefined,
  ): number {
    const published = native.publish(topic, bytes, context)
    this.flushSoon()
    if (isSubscribed) {
      if (this.#own.length === 0) setImmediate(this.#handOwn)
      this.#own.push({ from: this.#host.name, topic, bytes: Buffer.from(bytes), context })
    }
    return published
  }

  /** Sends what waits at the end of this turn of the event loop. */
  flushSoon(): void {
    if (this.#flushing) return
    this.#flushing = true
    nextTick(this.#flush)
  }

  /**
   * As {@link flushSoon}, for a request or an answer. Of many in one turn the first ones leave before its end, so that the other member works
   * on them meanwhile.
   */
  flushOne(): void {
    if (++this.#waiting >= TOGETHER) this.#send()
    this.flushSoon()
  }

  readonly #flush = (): void => {
    this.#flushing = false
    this.#send()
  }

  #send(): void {
    this.#waiting = 0
    attempt(() => this.#host.native().flushMessages())
  }

  readonly #handOwn = (): void => {
    const own = this.#own
    this.#own = []
    this.ownDelivered += own.length
    this.#handle(own)
  }

  /** Handles the messages of streams that the addon reads itself. */
  drain(native: NativeCluster): void {
    this.#take(native, native.drainMessages(messageBuffer))
  }

  /** Reads a stream that the addon has accepted, from its file descriptor `fd`. */
  adopt(native: NativeCluster, stream: number, fd: number): void {
    streamBuffer ??= Buffer.allocUnsafeSlow(READ_BYTES)
    const buffer = streamBuffer
    const callback = (length: number): boolean => {
      const used = attempt(() => native.received(stream, buffer, length, messageBuffer)) ?? Number.NaN
      if (Number.isNaN(used)) socket.destroy()
      else this.#take(native, used)
      return true
    }
    const options = { fd, readable: true, writable: false, onread: { buffer, callback } }
    const socket = new Socket(options)
    this.#streams.add(socket)
    socket.on('error', () => {})
    socket.on('close', () => {
      this.#streams.delete(socket)
      attempt(() => native.streamClosed(stream))
    })
    socket.unref()
    socket.resume()
  }

  /** Closes the streams, and drops broadcasts that this member's own subscribers have not got yet. */
  end(): void {
    for (const socket of this.#streams) socket.destroy()
    this.#own = []
  }

  /** Handles the messages in `messageBuffer`, and then those that the addon still has. `first`: how many bytes of the buffer are used. */
  #take(native: NativeCluster, first: number): void {
    const messages: Message[] = []
    let used = first
    while (used > 0) {
      this.#read(native, used, messages)
      used = messageBuffer[0] === 1 ? native.drainMessages(messageBuffer) : 0
    }
    if (messages.length > 0) this.#handle(messages)
  }

  /** Appends the messages that `crates/addon/src/inbox.rs` has packed into `messageBuffer` to `messages`. */
  #read(native: NativeCluster, used: number, messages: Message[]): void {
    const buffer = messageBuffer
    // One copy for all short messages, because the addon writes the next ones into the same buffer.
    let copy: Buffer | undefined
    const payload = (flags: number, end: number): Buffer => {
      if ((flags & LONG) !== 0) return native.takeLong()
      const start = reader.at
      if (end - start >= SHORT_BYTES) return Buffer.from(buffer.subarray(start, end))
      copy ??= Buffer.from(buffer.subarray(0, used))
      return copy.subarray(start, end)
    }
    const reader = new Reader(buffer, 1)
    while (reader.at < used) {
      const end = reader.count() + reader.at
      const flags = reader.byte()
      if ((flags & SAME_SENDER) === 0) this.#from = reader.text()
      if ((flags & SAME_TOPIC) === 0) this.#topic = reader.text()
      if ((flags & (TRACED | SAME_CONTEXT)) === TRACED) this.#context = reader.text()
      const [from, topic] = [this.#from, this.#topic]
      if ((flags & REQUEST) !== 0) {
        const run = reader.number()
        messages.push({ from, topic, bytes: payload(flags, end), run })
      } else if ((flags & ANSWER) !== 0) {
        const [number, status, load] = [reader.number(), reader.byte(), reader.number()]
        messages.push({ number, status, load, bytes: payload(flags, end) })
      } else {
        const context = (flags & TRACED) === 0 ? undefined : this.#context
        messages.push({ from, topic, bytes: payload(flags, end), context })
      }
      reader.at = end
    }
  }

  /** Gives messages to their handlers. Errors of these become uncaught exceptions, but only after all messages have been handled. */
  #handle(messages: readonly Message[]): void {
    const thrown: unknown[] = []
    for (const message of messages) {
      if ('number' in message) this.#host.answer(message)
      else if ('run' in message) this.#host.request(message)
      else this.#host.broadcast(message, thrown)
    }
    for (const error of thrown) throwLater(error)
  }
}
