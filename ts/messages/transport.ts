import { Socket } from 'node:net'
import { isMainThread } from 'node:worker_threads'
import { ANSWER, LONG, REQUEST, SAME_CONTEXT, SAME_SENDER, SAME_TOPIC, TRACED } from '../addon/codes.ts'
import { Reader } from '../addon/reader.ts'
import { attempt } from '../common/errors.ts'
import { IS_NODE } from '../common/runtime.ts'
import { setImmediate } from '../common/timers.ts'
import type { NativeCluster } from '../native.ts'
import { Dispatcher, type Message, type MessageHandlers } from './dispatcher.ts'
import type { Incoming } from './envelope.ts'
import { Flusher } from './flusher.ts'
import { ReadPause } from './read-pause.ts'

/** Size of `streamBuffer`. */
const STREAM_BUFFER_BYTES = 256 << 10
/**
 * The buffer into which inbound TCP streams are read. It is consumed synchronously, so all clusters of a
 * thread can share it.
 */
let streamBuffer: Buffer | undefined
/** The addon copies decrypted inbound messages into this buffer. All clusters of a thread share it. */
const messageBuffer = Buffer.allocUnsafeSlow(64 << 10)

/**
 * Inbound payloads below this size are slices of one shared copy of `messageBuffer`. A longer payload gets
 * its own buffer, which saves a later copy.
 */
const SHORT_PAYLOAD_BYTES = 4 << 10

/**
 * Whether Node.js reads the message streams itself, which saves a thread switch per message. On Windows, in
 * other runtimes and in worker threads the addon reads them. It also does under the permission model, which
 * can forbid JavaScript to use sockets.
 */
export const READS_STREAMS: boolean =
  process.platform !== 'win32' && isMainThread && IS_NODE && process.permission === undefined

/** What {@link MessageTransport} needs from its cluster. */
export interface TransportHost extends MessageHandlers {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  /** Name of this member. */
  name: string
}

/**
 * Moves messages between JavaScript and the addon. Outbound, it batches the messages of one event loop turn.
 * Inbound, it reads the TCP streams and unpacks the addon's inbox.
 */
export class MessageTransport {
  readonly #host: TransportHost
  readonly #streams = new Set<Socket>()
  readonly #flusher: Flusher
  readonly #dispatcher: Dispatcher
  readonly #readPause: ReadPause
  /** Broadcasts from this member that its own subscribers get in the next turn of the event loop. */
  #localBroadcasts: Incoming[] = []
  /**
   * Sender, topic and trace context of the previous inbound message. The addon omits them when they repeat.
   */
  #lastSender = ''
  #lastTopic = ''
  #lastContext = ''
  /** Number of broadcasts from this member that were delivered to its own subscribers. */
  ownDelivered = 0

  constructor(host: TransportHost) {
    this.#host = host
    this.#flusher = new Flusher(() => host.native())
    this.#dispatcher = new Dispatcher(
      host,
      () => this.flush(),
      () => this.#readPause.resume(),
    )
    this.#readPause = new ReadPause({
      isPaused: () => this.#dispatcher.isPaused,
      resumeStreams: () => {
        for (const socket of this.#streams) socket.resume()
      },
      drainInbox: () => {
        const native = attempt(() => host.native())
        if (native !== undefined) this.#drainInbox(native, native.drainMessages(messageBuffer))
      },
    })
  }

  /**
   * Broadcasts to all other members and, if `isSubscribed`, to local subscribers. Returns two values packed
   * into one number: the broadcast's sequence number times two, plus 1 to signal backpressure. Errors of the
   * addon pass through.
   */
  publish(
    native: NativeCluster,
    topic: string,
    bytes: Uint8Array,
    isSubscribed: boolean,
    context: string | undefined,
  ): number {
    const published = native.publish(topic, bytes, context)
    this.#flusher.addMessage()
    if (isSubscribed) {
      if (this.#localBroadcasts.length === 0) setImmediate(this.#deliverLocal)
      this.#localBroadcasts.push({ from: this.#host.name, topic, bytes: Buffer.from(bytes), context })
    }
    return published
  }

  /** Sends all queued messages now. */
  flush(): void {
    this.#flusher.flush()
  }

  /** Schedules sending after a direct message was queued. */
  flushSoon(): void {
    this.#flusher.addMessage()
  }

  /** Schedules sending after a request or an answer was queued. */
  flushBatched(): void {
    this.#flusher.addToBatch()
  }

  readonly #deliverLocal = (): void => {
    const local = this.#localBroadcasts
    this.#localBroadcasts = []
    this.ownDelivered += local.length
    this.#dispatcher.dispatch(local)
  }

  /** Dispatches the inbound messages from TCP streams that the addon reads itself, instead of Node.js. */
  drain(native: NativeCluster): void {
    if (!this.#dispatcher.isPaused) this.#drainInbox(native, native.drainMessages(messageBuffer))
  }

  /** Calls `act` once the messages that have arrived by now are dispatched. */
  afterReads(act: () => void): void {
    this.#readPause.afterReads(act)
  }

  /** Resolves once the messages that arrived while the event loop was blocked are dispatched. */
  untilBacklogRead(): Promise<void> {
    return this.#readPause.untilBacklogRead()
  }

  /** Takes over reading a TCP stream that the addon has accepted. `fd` is the stream's file descriptor. */
  adopt(native: NativeCluster, stream: number, fd: number): void {
    streamBuffer ??= Buffer.allocUnsafeSlow(STREAM_BUFFER_BYTES)
    const buffer = streamBuffer
    const callback = (length: number): boolean => {
      const used = attempt(() => native.received(stream, buffer, length, messageBuffer)) ?? Number.NaN
      if (Number.isNaN(used)) socket.destroy()
      else this.#drainInbox(native, used)
      // False pauses the socket.
      return !this.#dispatcher.isPaused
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

  /** Closes the streams, and drops broadcasts that local subscribers have not received yet. */
  end(): void {
    for (const socket of this.#streams) socket.destroy()
    this.#localBroadcasts = []
  }

  /**
   * Dispatches the messages in the first `first` bytes of `messageBuffer`, and then all messages that remain
   * in the addon's inbox.
   */
  #drainInbox(native: NativeCluster, first: number): void {
    const messages: Message[] = []
    let used = first
    while (used > 0) {
      this.#unpackMessages(native, used, messages)
      used = messageBuffer[0] === 1 ? native.drainMessages(messageBuffer) : 0
    }
    if (messages.length > 0) this.#dispatcher.dispatch(messages)
  }

  /**
   * Unpacks the records in `messageBuffer` into `messages`. `crates/addon/src/inbox.rs` describes the format.
   */
  #unpackMessages(native: NativeCluster, used: number, messages: Message[]): void {
    const buffer = messageBuffer
    // Short payloads share one copy of the buffer. It must be a copy, because the addon overwrites the buffer
    // on the next read.
    let copy: Buffer | undefined
    const payload = (flags: number, end: number): Buffer => {
      if ((flags & LONG) !== 0) return native.takeLong()
      const start = reader.at
      if (end - start >= SHORT_PAYLOAD_BYTES) return Buffer.from(buffer.subarray(start, end))
      copy ??= Buffer.from(buffer.subarray(0, used))
      return copy.subarray(start, end)
    }
    const reader = new Reader(buffer, 1)
    while (reader.at < used) {
      const end = reader.count() + reader.at
      const flags = reader.byte()
      if ((flags & SAME_SENDER) === 0) this.#lastSender = reader.text()
      if ((flags & SAME_TOPIC) === 0) this.#lastTopic = reader.text()
      if ((flags & (TRACED | SAME_CONTEXT)) === TRACED) this.#lastContext = reader.text()
      const [from, topic] = [this.#lastSender, this.#lastTopic]
      if ((flags & REQUEST) !== 0) {
        const ticket = reader.number()
        messages.push({ from, topic, bytes: payload(flags, end), ticket })
      } else if ((flags & ANSWER) !== 0) {
        const [id, status, load] = [reader.number(), reader.byte(), reader.number()]
        messages.push({ id, status, load, bytes: payload(flags, end) })
      } else {
        const context = (flags & TRACED) === 0 ? undefined : this.#lastContext
        messages.push({ from, topic, bytes: payload(flags, end), context })
      }
      reader.at = end
    }
  }
}
