/**
 * A Socket.IO adapter for several servers that needs no broker.
 *
 * @packageDocumentation
 */

import { randomUUID } from 'node:crypto'
import {
  type Adapter,
  type BroadcastOptions,
  ClusterAdapter,
  type ClusterMessage,
  type ClusterResponse,
  MessageType,
  type Room,
  type Session,
} from 'socket.io-adapter'
import type { AnyCluster, ClusterSource } from '../any-cluster.js'
import { nameOf } from '../cache/names.js'
import { BoundedMap } from '../common/bounded.js'
import { codeOf } from '../common/errors.js'
import { getOrMake } from '../common/maps.js'
import { either, isList, oneOf } from '../common/shapes.js'
import { checkVersion } from '../common/supported.js'
import { clearInterval, performance, queueMicrotask, setInterval } from '../common/timers.js'
import { FirstUse } from '../first-use.js'
import type { Sent } from '../messages/publisher.js'
import { isTooLarge } from './common/parts.js'
import { shared } from './common/shared.js'
import { Answers } from './socket-io/answers.js'
import { type ClosableIo, closeWith } from './socket-io/closing.js'
import { ANSWERS, Hub, type HubAdapter, SESSIONS } from './socket-io/hub.js'
import { type Broken, type Estate, Recovery, type Wanted, wantedOf } from './socket-io/recovery.js'
import { Rooms } from './socket-io/rooms.js'
import {
  type Answer,
  EVENT,
  type Introduced,
  isBroken,
  isEstate,
  isMessage,
  type Numbered,
  type SocketDetails,
  type Takes,
} from './socket-io/wire.js'

checkVersion('socket.io')
checkVersion('socket.io-adapter')

/** Longest name of a Socket.IO namespace, in bytes, that is a topic as it stands. A longer one goes by its hash. */
const TOPIC_MAX = 128
/** Prefix of the topic for what servers leave behind when they close; the topic of their namespace follows. */
const ESTATE = 'estate '
/** How long a server that closes waits for others to take over its sessions. */
const HANDOVER_TIMEOUT_MS = 1_000
/** How long packets go to all servers after a member has come: its servers may be unknown here, and may need them. */
const JOIN_GRACE_MS = 2_000
/** Packets for several rooms that are remembered of each server, to leave out copies: such a packet may come once for each room. */
const COPIES_MAX = 10_000
/** While requests are open: how often to look for servers that are silent. */
const SILENCE_CHECK_INTERVAL_MS = 1_000
/** Clients that a part of an answer describes at most. */
const SOCKETS_EACH = 200

const NOT_SENT = 'other servers did not get a message'
const NOT_STARTED = 'the cluster failed to start, so other servers get no messages'
const NOT_ENCODED = 'a broadcast could not be encoded and was dropped'
const NOT_WHOLE =
  'fetchSockets on another server got a socket without its auth or data, which could not be sent'
const NOT_RECOVERABLE = 'the session of a client could not be handed over to other servers'

/** Options of {@link createAdapter}. */
export interface AdapterOptions {
  /** Servers with the same name share their rooms and broadcasts, so use one name per application. Default `socket.io`. */
  name?: string | undefined
  /** Interval between a server's heartbeats, in milliseconds. Default 5,000. */
  heartbeatInterval?: number | undefined
  /**
   * Time without a heartbeat after which a server counts as gone, in milliseconds. Default 10,000.
   *
   * It matters only for a server that hangs while its member stays alive. The cluster reports members that die or leave.
   */
  heartbeatTimeout?: number | undefined
  /**
   * How long `fetchSockets`, `serverSideEmit` and session recovery wait for other servers, in milliseconds. Default 5,000.
   *
   * `io.timeout(ms).fetchSockets()` overrides it.
   */
  requestsTimeout?: number | undefined
  /**
   * Memory limit for the messages retained for `connectionStateRecovery`, in bytes per Socket.IO namespace. Default 16,000,000.
   *
   * The oldest are evicted first.
   */
  recoveryBytesMax?: number | undefined
}

/** Where another server runs. */
interface RemoteServer {
  from: string
  /** The id of its member's run. */
  run: string | undefined
  /** When the server was heard last. */
  at: number
  /** Which packets for rooms the server needs. Undefined until it has said so. */
  takes: Takes | undefined
  /** Numbers of packets for several rooms that have come from the server. */
  copies: BoundedMap<number, true>
}

/** A packet that clients get when they recover. */
interface Packet {
  data: unknown[]
  rooms: string[]
  except: string[]
}

const isFound = either(isBroken, oneOf(null))

const hubOf = shared('socket.io', (cluster: AnyCluster, name) => new Hub(cluster, name))

/** A namespace of a Socket.IO server, as far as its adapter needs it. */
interface SocketNamespace {
  name: string
  server: ClosableIo & { opts: { connectionStateRecovery?: { maxDisconnectionDuration: number } } }
}

/** The clients of a namespace, with the id by which each recovers its session. */
interface Connected {
  sockets: Map<
    string,
    { pid: string; conn: { close(discard: boolean): void }; _onclose(reason: string): void }
  >
}

/** The adapter of one Socket.IO namespace on one server. */
class HearsayAdapter extends ClusterAdapter implements HubAdapter {
  readonly #hubs: FirstUse<Hub>
  /** These two are set when the cluster runs. */
  #hub!: Hub
  #rooms!: Rooms
  /** The hub whose other servers are known. */
  #joined: Hub | undefined
  #joining: Promise<void> | undefined
  #stopRetrying: (() => void) | undefined
  #closing: Promise<void> | undefined
  /** Whether Socket.IO has called `init`, as it does from 4.8.2. */
  #isInitialised = false
  readonly #topic: string
  readonly #ends: (() => void)[]
  /** Other servers by their uid. */
  readonly #servers = new Map<string, RemoteServer>()
  readonly #answers = new Answers()
  readonly #requestsMs: number
  readonly #silentMs: number
  #looking: NodeJS.Timeout | undefined
  readonly #warned = new Set<string>()
  /** Only with the option `connectionStateRecovery` of the Socket.IO server. */
  readonly #recovery: Recovery | undefined
  /** Which packets for rooms this server needs: all if it recovers clients, or has too many rooms. */
  #takes: Takes = 'rooms'
  #unknownUntil = 0
  #copies = 0
  /** Without recovery here: how many packets this server has sent that clients of other servers get when they recover. */
  #sent = 0

  constructor(namespace: SocketNamespace, hubs: FirstUse<Hub>, options: AdapterOptions) {
    const { heartbeatInterval = 5_000, heartbeatTimeout = 10_000, requestsTimeout = 5_000 } = options
    const { recoveryBytesMax = 16_000_000 } = options
    super(namespace)
    this.#hubs = hubs
    this.#joined = hubs.running
    this.#requestsMs = requestsTimeout
    this.#silentMs = heartbeatTimeout
    const recovery = namespace.server.opts.connectionStateRecovery
    if (recovery) {
      this.#recovery = new Recovery(this.uid, recovery.maxDisconnectionDuration, recoveryBytesMax)
    }
    this.#topic = nameOf(namespace.name, TOPIC_MAX)
    this.#ends = [hubs.listen((hub) => this.#attach(hub, heartbeatInterval), false)]
    queueMicrotask(() => {
      if (!this.#isInitialised && this.#closing === undefined)
        this.#ends.push(closeWith(namespace.server, this))
    })
  }

  /** False until a cluster that starts on first use runs, and its other servers are known. False again after that member has stopped. */
  get #isJoined(): boolean {
    return this.#joined !== undefined && this.#joined === this.#hubs.running
  }

  /** Connects this adapter to the other servers. Returns the function that disconnects it. */
  #attach(hub: Hub, heartbeatMs: number): () => void {
    const receive = (message: Numbered, { from }: { from: string }): void => this.#receive(message, from)
    const rooms = new Rooms(hub.space, hub.inbound, this.#topic, receive)
    const enter = (room: unknown): void => this.#enter(room)
    const leave = (room: unknown): void => rooms.leave(room)
    // The servers that an earlier member knew may be gone.
    this.forget(() => true)
    this.#hub = hub
    this.#rooms = rooms
    const ends = [hub.inbound.subscribe(this.#topic, isMessage, receive)]
    if (this.#recovery) {
      this.#takes = 'all'
      const inherit = (estate: Estate): void => this.#recovery?.inherit(estate)
      ends.push(hub.inbound.subscribe(ESTATE + this.#topic, isEstate, inherit))
    } else this.on('create-room', enter).on('delete-room', leave)
    for (const room of this.rooms.keys()) enter(room)
    this.expect()
    hub.add(this, heartbeatMs)
    // Not in `init`, which Socket.IO calls only from 4.8.2.
    this.publish({ type: MessageType.INITIAL_HEARTBEAT })
    return () => {
      for (const end of ends) end()
      this.off('create-room', enter).off('delete-room', leave)
      rooms.close()
      hub.remove(this)
    }
  }

  /** Starts a cluster that starts on first use, and meets its servers. Without them, the first `fetchSockets` would find nobody. */
  #join(): Promise<void> {
    this.#joining ??= this.#hubs
      .use((hub) => hub.introduceToAll(this, this.#requestsMs).then(() => hub))
      .then(
        (hub) => {
          this.#joined = hub
          this.#joining = undefined
        },
        (error) => {
          this.#joining = undefined
          this.#failed(error, NOT_STARTED)
          throw error
        },
      )
    return this.#joining
  }

  /** Called by Socket.IO. */
  override init(): void {
    this.#isInitialised = true
  }

  /** A new client starts the cluster, and keeps retrying if that fails: it may only ever receive. */
  override addAll(id: string, rooms: Set<Room>): void {
    if (!this.sids.has(id) && this.#hubs.running === undefined) {
      this.#stopRetrying?.()
      this.#stopRetrying = this.#hubs.listen(() => () => {})
    }
    super.addAll(id, rooms)
  }

  override close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  async #close(): Promise<void> {
    const isAttached = this.#hubs.running !== undefined
    const left = isAttached && this.#leave()
    if (isAttached) this.publish({ type: MessageType.ADAPTER_CLOSE })
    clearInterval(this.#looking)
    this.#stopRetrying?.()
    for (const end of this.#ends) end()
    await left
    this.#recovery?.close()
  }

  /** Resolves when others have the sessions of the clients that were here. */
  async #leave(): Promise<void> {
    try {
      const sent = this.#recovery?.leave().flatMap((part) => this.#bequeath(part))
      await sent?.at(-1)?.reached({ timeoutMs: HANDOVER_TIMEOUT_MS })
    } catch (error) {
      this.#failed(error)
    }
  }

  /** Broadcasts sessions, in halves if need be, so that the data of one client cannot cost the others their sessions. */
  #bequeath(estate: Estate): Sent[] {
    try {
      return [this.#hub.space.broadcast(ESTATE + this.#topic, estate)]
    } catch (error) {
      const { sessions } = estate
      if (!isUnsendable(error) || sessions.length === 0) throw error
      const half = sessions.length >> 1
      if (half === 0) this.#failed(error, NOT_RECOVERABLE)
      const first = this.#bequeath({ ...estate, sessions: sessions.slice(0, half) })
      if (half === 0) return first
      return [
        ...first,
        ...this.#bequeath({ ...estate, heard: [], order: [], sessions: sessions.slice(half) }),
      ]
    }
  }

  /** The other servers that live; a silent one may be back later. */
  #others(): string[] {
    const since = performance.now() - this.#silentMs
    const live: string[] = []
    for (const [uid, { at, from }] of this.#servers) {
      if (at >= since || this.#hub.lastSeenAt(from) >= since) live.push(uid)
      else this.#answers.gone(uid)
    }
    return live
  }

  /** Detects servers that fall silent while requests are open. */
  #watchSilence(): void {
    this.#looking ??= setInterval(() => {
      this.#others()
      if (this.#answers.size > 0) return
      clearInterval(this.#looking)
      this.#looking = undefined
    }, SILENCE_CHECK_INTERVAL_MS).unref()
  }

  override async serverCount(): Promise<number> {
    if (!this.#isJoined) await this.#join().catch(() => {})
    return 1 + this.#others().length
  }

  override async fetchSockets(opts: BroadcastOptions): Promise<unknown[]> {
    if (!this.#isJoined && !opts.flags?.local) await this.#join()
    const own = await super.fetchSockets(locally(opts))
    const others = opts.flags?.local ? [] : this.#others()
    if (others.length === 0) return own
    const requestId = randomUUID()
    return new Promise((resolve, reject) => {
      const timeoutMs = opts.flags?.timeout || this.#requestsMs
      this.#answers.request(requestId, others, timeoutMs, (error, sockets) => {
        if (error) reject(error)
        else resolve(own.concat(sockets))
      })
      this.#watchSilence()
      // Members of the last release answer in several parts only if `inParts` is there.
      const data = { opts: encoded(opts), requestId, inParts: true }
      this.publish({ type: MessageType.FETCH_SOCKETS, data })
    })
  }

  /** The rooms of all servers. */
  async allRooms(): Promise<Set<Room>> {
    const sockets = await this.fetchSockets({ rooms: new Set(), except: new Set() })
    return new Set((sockets as { rooms: Iterable<Room> }[]).flatMap(({ rooms }) => [...rooms]))
  }

  override async serverSideEmit(packet: unknown[]): Promise<void> {
    const ack = packet.at(-1)
    if (typeof ack !== 'function') {
      this.publish({ type: MessageType.SERVER_SIDE_EMIT, data: { packet } })
      return
    }
    try {
      if (!this.#isJoined) await this.#join()
    } catch (error) {
      ack(error, [])
      return
    }
    const others = this.#others()
    if (others.length === 0) {
      ack(null, [])
      return
    }
    const requestId = randomUUID()
    this.#answers.request(requestId, others, this.#requestsMs, (error, answers) => ack(error, answers))
    this.#watchSilence()
    this.publish({ type: MessageType.SERVER_SIDE_EMIT, data: { requestId, packet: packet.slice(0, -1) } })
  }

  /** Socket.IO ignores the promise, so an error would be an unhandled rejection that no caller of `emit` can catch. */
  override async broadcast(packet: { data?: unknown }, opts: BroadcastOptions): Promise<void> {
    try {
      await super.broadcast(packet, opts)
    } catch (error) {
      this.#discard(packet, error)
    }
  }

  #discard({ data }: { data?: unknown }, error: unknown): void {
    if (isList(data)) this.#recovery?.discard(data)
    this.#failed(error, NOT_ENCODED)
  }

  override broadcastWithAck(
    packet: unknown,
    opts: BroadcastOptions,
    count: (clients: number) => void,
    ack: (answer: unknown) => void,
  ): void {
    const send = (): void => this.#broadcastWithAck(packet, opts, count, ack)
    if (this.#isJoined) send()
    // If the start fails, the local clients still get the packet.
    else
      this.#join()
        .then(send, send)
        .catch((error) => this.#failed(error, NOT_ENCODED))
  }

  #broadcastWithAck(
    packet: unknown,
    opts: BroadcastOptions,
    count: (clients: number) => void,
    ack: (answer: unknown) => void,
  ): void {
    const others = this.#others()
    let onAnswer = ack
    if (opts.flags?.local) {
      // Socket.IO waits for a number from each server that `serverCount` counts.
      for (const _ of others) count(0)
    } else if (others.length > 0) {
      const requestId = randomUUID()
      const flags: { timeout?: number; expectSingleResponse?: boolean } = opts.flags ?? {}
      const handlers = { answer: ack, settled: count, single: flags.expectSingleResponse === true }
      onAnswer = this.#answers.open(requestId, others, flags.timeout ?? 0, handlers)
      this.#watchSilence()
      this.publish({ type: MessageType.BROADCAST, data: { packet, requestId, opts: encoded(opts) } })
    }
    super.broadcastWithAck(packet, locally(opts), count, onAnswer)
  }

  /** How the hub introduces this adapter to other members. */
  get introduction(): Introduced {
    return [this.nsp.name, this.uid, this.#takes]
  }

  /** Another member, `from`, has said that it runs the server `uid`. */
  meet(uid: string, from: string, takes: Takes): void {
    if (uid !== this.uid) this.#remoteServer(uid, from).takes = takes
  }

  /** Sends all packets to all servers for a while, as there may be some that are not known yet. */
  expect(): void {
    this.#unknownUntil = performance.now() + JOIN_GRACE_MS
  }

  /** Takes an answer that came for a server of this process, if that is this one. */
  answered({ to, response, more = false }: Answer): void {
    if (to !== this.uid || response.nsp !== this.nsp.name) return
    const { uid, type, data } = response
    if (type === MessageType.FETCH_SOCKETS_RESPONSE) {
      this.#answers.take(data.requestId, uid, data.sockets, !more)
    } else if (type === MessageType.BROADCAST_CLIENT_COUNT) {
      this.#answers.expect(data.requestId, uid, data.clientCount)
    } else {
      const isLast = type === MessageType.SERVER_SIDE_EMIT_RESPONSE
      this.#answers.take(data.requestId, uid, [data.packet], isLast)
    }
  }

  /** Forgets the servers that have gone, and waits for none of their answers. */
  forget(isGone: (run: string | undefined, from: string) => boolean): void {
    for (const [uid, { from, run }] of [...this.#servers]) {
      if (isGone(run, from)) this.#forgetServer(uid)
    }
  }

  override persistSession(session: Omit<Session, 'missedPackets'>): void {
    this.#recovery?.persist(session)
  }

  /** Restores the session of a client that has come back. Both arguments come from the client, and may be anything. */
  override async restoreSession(pid: string, offset: string): Promise<Session> {
    // Socket.IO expects null for a session that cannot be restored.
    const none = null as never
    const wanted = wantedOf(pid, offset)
    if (wanted === undefined) return none
    if (!this.#isJoined) await this.#join()
    const broken = this.handOver(wanted) ?? (await this.#fetch(wanted))
    if (broken !== undefined && wanted.server !== this.uid) this.#recovery?.arrive(wanted, broken)
    // Socket.IO runs the application's connection handlers next. Hundreds of them in one turn of the event loop would block it for so long
    // that other servers' requests for sessions time out.
    await this.#hub.turns.next()
    if (broken === undefined) return none
    return this.#recovery?.restore(broken) ?? none
  }

  /** Gives a session to another server, to which its client has come back; undefined if it is not here. */
  handOver(wanted: Wanted): Broken | undefined {
    const found = this.#recovery?.take(wanted)
    if (found !== undefined || !this.#recovery?.mayHave(wanted)) return found
    // A busy server may hear of the new connection first. Only the client knows `pid`, so its old connection is over.
    for (const old of (this.nsp as Connected).sockets.values()) {
      if (old.pid !== wanted.pid) continue
      // Keeps the session at once, also if the transport takes longer to close.
      old._onclose('transport close')
      old.conn.close(true)
      return this.#recovery.take(wanted)
    }
    return undefined
  }

  /** Fetches a session of this server from the member to which it went, unless that is this member, `self`. */
  async follow(wanted: Wanted, self: string): Promise<Broken | undefined> {
    const isOwn = wanted.server === this.uid && this.#recovery?.takerOf(wanted.pid) !== self
    return isOwn ? this.#fetch(wanted) : undefined
  }

  /** Remembers that this member has given the session to the member `to`. */
  gone(wanted: Wanted, to: string): void {
    if (wanted.server === this.uid) this.#recovery?.depart(wanted.pid, to)
  }

  /** Asks for a session at the server that the client names or, if that is this one, at the member to which the session went from here. */
  async #fetch(wanted: Wanted): Promise<Broken | undefined> {
    const at =
      wanted.server === this.uid
        ? this.#recovery?.takerOf(wanted.pid)
        : this.#servers.get(wanted.server)?.from
    if (at === undefined) return undefined
    const options = { timeoutMs: this.#requestsMs }
    return (await this.#hub.inbound.request(at, SESSIONS, wanted, isFound, options)) ?? undefined
  }

  /**
   * Resolves when the message is on its way, with the offset that its packet has for clients. Never rejects, because early versions of
   * socket.io-adapter would then skip the local clients too.
   */
  protected override async doPublish(message: ClusterMessage): Promise<string> {
    try {
      if (!this.#isJoined) await this.#join()
      return this.#send(message)
    } catch (error) {
      if (this.#joined !== undefined) this.#failed(error)
      return this.#recovery?.offset ?? ''
    }
  }

  #send(message: ClusterMessage): string {
    const packet = recoverable(message)
    // Numbered also without recovery here: other servers may recover their clients.
    const number = packet && (this.#recovery?.next ?? ++this.#sent)
    const { INITIAL_HEARTBEAT, HEARTBEAT, SOCKETS_JOIN } = MessageType
    const isHeartbeat = message.type === INITIAL_HEARTBEAT || message.type === HEARTBEAT
    if (message.type === SOCKETS_JOIN) this.#rooms.fill(message.data.rooms)
    const topics = this.#topics(message)
    const sent: Numbered = {
      ...message,
      ...(number !== undefined && { number }),
      ...(isHeartbeat && { takes: this.#takes }),
      ...(topics.length > 1 && { copy: ++this.#copies }),
    }
    for (const topic of topics) this.#hub.space.broadcast(topic, sent)
    return this.#keep(this.uid, number, packet)
  }

  /** Packets for rooms go to servers with clients there, unless one may need them for other clients. Everything else goes to all servers. */
  #topics(message: ClusterMessage): string[] {
    const all = [this.#topic]
    if (message.type !== MessageType.BROADCAST || message.data.requestId !== undefined) return all
    if (this.#unknownUntil > performance.now()) return all
    for (const { takes } of this.#servers.values()) if (takes !== 'rooms') return all
    return this.#rooms.topics(message.data.opts.rooms) ?? all
  }

  #enter(room: unknown): void {
    if (this.#takes === 'all') return
    try {
      this.#rooms.enter(room)
    } catch (error) {
      if (codeOf(error) !== 'ERR_HEARSAY_BUSY') return
      // More rooms than topics: from now on all packets come here.
      this.#takes = 'all'
      this.publish({ type: MessageType.HEARTBEAT })
    }
  }

  #keep(server: string, number: number | undefined, packet: Packet | undefined): string {
    if (this.#recovery === undefined || number === undefined || packet === undefined) return ''
    return this.#recovery.keep(server, number, packet.data, packet)
  }

  protected override async doPublishResponse(to: string, response: ClusterResponse): Promise<void> {
    const server = this.#servers.get(to)
    // The server that asked has gone meanwhile.
    if (server === undefined) return
    try {
      if (response.type === MessageType.FETCH_SOCKETS_RESPONSE) {
        await this.#answerInParts(server.from, to, response)
      } else await this.#hub.space.send(server.from, ANSWERS, { to, response } satisfies Answer)
    } catch (error) {
      this.#failed(error)
      throw error
    }
  }

  /** The clients of a server may be too many for one message. */
  async #answerInParts(
    from: string,
    to: string,
    response: ClusterResponse & { type: MessageType.FETCH_SOCKETS_RESPONSE },
  ): Promise<void> {
    const { sockets, requestId } = response.data
    let [sent, size] = [0, SOCKETS_EACH]
    do {
      const part = sockets.slice(sent, sent + size)
      const more = sent + part.length < sockets.length
      const answer: Answer = { to, response: { ...response, data: { requestId, sockets: part } }, more }
      try {
        await this.#hub.space.send(from, ANSWERS, answer)
        sent += part.length
        size = Math.min(2 * size, SOCKETS_EACH)
      } catch (error) {
        if (!isUnsendable(error) || part.length === 0) throw error
        size = Math.ceil(part.length / 2)
        if (part.length > 1) continue
        // One client must not fail the answer for all.
        this.#failed(error, NOT_WHOLE)
        const smaller = reduced(part[0] as SocketDetails)
        if (smaller === undefined) throw error
        sockets[sent] = smaller
      }
    } while (sent < sockets.length)
  }

  #receive(message: Numbered, from: string): void {
    const { uid, type, copy } = message
    if (uid === this.uid) return
    if (type === MessageType.ADAPTER_CLOSE) {
      this.#forgetServer(uid)
      return
    }
    const server = this.#remoteServer(uid, from)
    if (type === MessageType.INITIAL_HEARTBEAT || type === MessageType.HEARTBEAT) {
      server.takes = message.takes
      if (type === MessageType.INITIAL_HEARTBEAT) this.#hub.introduce(from, [this])
      return
    }
    if (copy !== undefined) {
      if (server.copies.has(copy)) return
      server.copies.set(copy, true)
    }
    try {
      this.onMessage(message, this.#keep(uid, message.number, recoverable(message)))
    } catch (error) {
      // Other types of messages run the application's listeners. A packet may hold what only Socket.IO rejects, such as a BigInt.
      if (message.type !== MessageType.BROADCAST) throw error
      this.#discard(message.data.packet as { data?: unknown }, error)
    }
  }

  #remoteServer(uid: string, from: string): RemoteServer {
    const begin = (): RemoteServer => ({
      from,
      run: this.#hub.idOf(from),
      at: 0,
      takes: undefined,
      copies: new BoundedMap(COPIES_MAX),
    })
    const server = getOrMake(this.#servers, uid, begin)
    // A server keeps its uid when `lazyCluster` replaces its member. Messages of the old member can arrive late.
    if (server.from !== from && this.#hub.isLive(from))
      Object.assign(server, { from, run: this.#hub.idOf(from) })
    server.at = performance.now()
    return server
  }

  #forgetServer(uid: string): void {
    this.#servers.delete(uid)
    this.#answers.gone(uid)
  }

  /** Warns once of each kind of error, as Socket.IO reports none. */
  #failed(error: unknown, what: string = NOT_SENT): void {
    const code = codeOf(error)
    if (code === 'ERR_HEARSAY_STOPPED') this.forget(() => true)
    if (['ERR_HEARSAY_STOPPED', 'ERR_HEARSAY_UNKNOWN_MEMBER'].includes(code)) return
    if (this.#warned.has(code + what)) return
    this.#warned.add(code + what)
    process.emitWarning(new Error(`Socket.IO namespace ${this.nsp.name}: ${what}`, { cause: error }))
  }
}

/** Whether a payload was rejected as too large, or could not be encoded. */
const isUnsendable = (error: unknown): boolean => isTooLarge(error) || codeOf(error) === 'ERR_HEARSAY_CODEC'

/** A socket with one part less: `auth`, then `data`, the rest of the handshake, and its rooms. Undefined if none is left. */
function reduced(socket: SocketDetails): SocketDetails | undefined {
  const { id, handshake, rooms, data } = socket
  const hasContent = (value: unknown): boolean => Object.keys(value ?? {}).length > 0
  if (hasContent(handshake.auth)) return { ...socket, handshake: { ...handshake, auth: {} } }
  if (hasContent(data)) return { ...socket, data: {} }
  if (hasContent(handshake)) return { id, rooms, data: {}, handshake: {} }
  return rooms.length > 1 ? { ...socket, rooms: [id] } : undefined
}

/** The packet of a message, if Socket.IO gives it an offset: an event that wants no acknowledgement and is not volatile. */
function recoverable(message: ClusterMessage): Packet | undefined {
  if (message.type !== MessageType.BROADCAST || message.data.requestId !== undefined) return undefined
  const { rooms, except, flags } = message.data.opts
  const { type, id, data } = message.data.packet as { type: number; id?: number; data: unknown[] }
  return type === EVENT && id === undefined && flags?.volatile === undefined
    ? { data, rooms, except }
    : undefined
}

/** The options of a broadcast in the form in which they are sent. */
function encoded({ rooms, except, flags }: BroadcastOptions): {
  rooms: string[]
  except: string[]
  flags: NonNullable<BroadcastOptions['flags']>
} {
  return { rooms: [...rooms], except: [...(except ?? [])], flags: flags ?? {} }
}

/** The same options, but only for the clients of this server. */
function locally(opts: BroadcastOptions): BroadcastOptions {
  return { ...opts, flags: { ...opts.flags, local: true } }
}

/** The `adapter` of a Socket.IO namespace: `io.of('/').adapter as ClusterWideAdapter`. */
export interface ClusterWideAdapter extends Adapter {
  /** Lists the rooms on all servers, as the Redis adapter does. Rejects if a server does not answer within `requestsTimeout`. */
  allRooms(): Promise<Set<Room>>
}

/**
 * Creates a Socket.IO adapter with which emits, rooms, `fetchSockets` and `serverSideEmit` span all servers.
 *
 * @example
 * ```ts
 * import { createAdapter } from 'hearsay/socket.io'
 * import { Server } from 'socket.io'
 *
 * const io = new Server(server, { adapter: createAdapter(cluster) })
 * ```
 */
export function createAdapter(
  cluster: ClusterSource,
  options: AdapterOptions = {},
  // biome-ignore lint/suspicious/noExplicitAny: as Socket.IO declares it
): (namespace: any) => ClusterWideAdapter {
  const hubs = new FirstUse(cluster, (started) => hubOf(started, options.name ?? 'socket.io'))
  // Socket.IO calls it with `new`, which an arrow function refuses.
  return function hearsayAdapter(namespace: SocketNamespace): ClusterWideAdapter {
    return new HearsayAdapter(namespace, hubs, options)
  }
}
