import { randomUUID } from 'node:crypto'
import {
  Adapter,
  type BroadcastOptions,
  ClusterAdapter,
  type ClusterMessage,
  type ClusterResponse,
  MessageType,
  type Room,
  type Session,
} from 'socket.io-adapter'
import { codeOf } from '../../common/errors.ts'
import { classifyFailure } from '../../common/peer-failure.ts'
import { after, performance, setImmediate, sleep } from '../../common/timers.ts'
import type { FirstUse } from '../../first-use.ts'
import { isTooLarge } from '../common/parts.ts'
import type { OnStop } from '../common/stop.ts'
import { isServing, matchesRegExpParent } from './adoption.ts'
import { Channel } from './channel.ts'
import type { Hub } from './hub.ts'
import { LocalClients, type LocalSocket } from './local-clients.ts'
import { type AdapterSettings, keepMsOf, type StateRecoveryOptions } from './options.ts'
import { Outbox } from './outbox.ts'
import type { ServerSocket } from './recovery/connections.ts'
import type { ReplayablePacket } from './recovery/packet-log.ts'
import type { RecoveryHost } from './recovery/peers.ts'
import { Recovery } from './recovery/recovery.ts'
import { followSockets } from './recovery/sockets.ts'
import { parseResumeRequest } from './recovery/wire.ts'
import type { HubAdapter } from './registry.ts'
import { ServerRequests } from './requests.ts'
import { sendResponse } from './responses.ts'
import { type RemoteServer, RemoteServers } from './servers.ts'
import {
  type AdapterMessage,
  type AddressedResponse,
  type Announcement,
  EVENT_PACKET_TYPE,
  type OutgoingMessage,
  type ServerStatus,
  toWireOptions,
  type WireOptions,
} from './wire.ts'

/** How often a closing adapter checks whether its requests have been answered. */
const DRAIN_CHECK_INTERVAL_MS = 5
/**
 * How long a closed adapter can still make requests. Closing a server runs its `disconnect` handlers, which may
 * await other work before they call `fetchSockets`.
 */
const CLOSE_LINGER_MS = 30_000
/** How often an adopted namespace without clients checks whether it still has sessions. */
const UNUSED_CHECK_INTERVAL_MS = 1_000
/** Removing this from a namespace only makes Socket.IO check whether the namespace is empty. */
const NO_SOCKET = { id: '', pid: '' }

const NOT_SENT_WARNING = 'other servers did not get a message'
const NOT_STARTED_WARNING = 'the cluster failed to start, so other servers get no messages'
const NOT_ENCODED_WARNING = 'a broadcast could not be encoded and was dropped'
const HAS_CLIENT_WARNING = 'a client was rejected'
const EMIT_ONLY_ERROR =
  'this server takes no clients, because they would miss the events of other servers: remove emitOnly'
const SOCKET_STRIPPED_WARNING =
  'fetchSockets on another server got a socket without its auth or data, which could not be sent'

/** The fields of a Socket.IO namespace that the adapter uses. */
export interface SocketNamespace {
  name: string
  sockets: Map<string, ServerSocket & LocalSocket & { conn: { close(): unknown } }>
  use(middleware: (socket: unknown, next: (error: Error) => void) => void): unknown
  server: { opts: { connectionStateRecovery?: StateRecoveryOptions } }
}

/** A Socket.IO packet. The data of an event is its name and its arguments. */
interface Packet {
  type?: number
  data?: unknown
}

/** Socket.IO's in-memory adapter, whose methods act on the local clients only. */
const local = Adapter.prototype

/**
 * The adapter of one Socket.IO namespace on one server.
 *
 * Each call acts on the local clients before it returns, as without an adapter. Its message to the other servers is
 * encoded by then too, so the caller's next statement can change the rooms, the sockets or the payload.
 * {@link LocalClients} has the exceptions for calls from handlers.
 */
export class HearsayAdapter extends ClusterAdapter implements HubAdapter {
  readonly #hubs: FirstUse<Hub>
  /** Set once the cluster is running. */
  #hub!: Hub
  readonly #servers = new RemoteServers((uid) => this.#requests.pending.removeServer(uid))
  readonly #clients = new LocalClients(this)
  readonly #requests: ServerRequests
  readonly #channel: Channel
  readonly #outbox: Outbox
  readonly recovery: Recovery | undefined
  readonly #requestsTimeoutMs: number
  readonly #isEmitOnly: boolean
  readonly #cleanups: (() => void)[]
  readonly #onStop: OnStop
  #stopRetrying: (() => void) | undefined
  #cancelDisconnect: (() => void) | undefined
  #closing: Promise<void> | undefined
  isClosed = false
  #hasHadClients = false
  readonly #warned = new Set<string>()
  /** A failed start fails all waiting messages with one error, which is reported once. */
  #lastError: unknown
  /** The number of the last replayable packet. Other servers may use recovery even if this one does not. */
  #lastPacketNumber = 0
  /** The last replayable packet that has left the outbox. */
  #lastSent = { number: 0, at: 0 }

  constructor(namespace: SocketNamespace, hubs: FirstUse<Hub>, onStop: OnStop, settings: AdapterSettings) {
    const { emitOnly, heartbeatTimeoutMs, requestsTimeoutMs, recoveryBytesMax } = settings
    super(namespace)
    this.#hubs = hubs
    this.#onStop = onStop
    this.#requestsTimeoutMs = requestsTimeoutMs
    this.#isEmitOnly = emitOnly
    if (emitOnly) namespace.use((_, next) => next(this.#rejectClient()))
    const recovery = namespace.server.opts.connectionStateRecovery
    if (recovery && !emitOnly) this.recovery = this.#createRecovery(keepMsOf(recovery), recoveryBytesMax)
    this.#requests = new ServerRequests(this, this.#servers, () => this.#hub, heartbeatTimeoutMs)
    this.#outbox = new Outbox(hubs, requestsTimeoutMs, (error) => this.#warn(error, NOT_STARTED_WARNING))
    this.#channel = new Channel(
      {
        namespace: namespace.name,
        uid: this.uid,
        adapter: this,
        servers: this.#servers,
        receive: (message, from) => this.#receive(message, from),
        onInterestChanged: () => this.#sendHeartbeat(MessageType.HEARTBEAT),
      },
      emitOnly ? 'none' : this.recovery ? 'all' : 'rooms',
    )
    this.#cleanups = [hubs.listen((hub) => this.#attachUnlessStopped(hub), false)]
  }

  /** Returns the error for a client of an emit-only process. */
  #rejectClient(): Error {
    const error = new Error(EMIT_ONLY_ERROR)
    this.#warn(error, HAS_CLIENT_WARNING)
    return error
  }

  #createRecovery(keepMs: number, bytesMax: number): Recovery {
    const host: RecoveryHost = {
      namespace: this.nsp.name,
      timeoutMs: this.#requestsTimeoutMs,
      hub: () => this.#hub?.recovery,
      isRemoved: () => this.#isRemoved,
      isRunning: (uid) => this.#servers.running.has(uid),
      hasClosed: (uid) => this.#servers.hasClosed(uid),
      peers: () => this.#servers.recoveryPeers(),
      emit: (room, data) =>
        this.#broadcast({ type: EVENT_PACKET_TYPE, data }, { rooms: new Set([room]), except: new Set() }),
      warn: (error, what) => this.#warn(error, what),
    }
    const recovery = new Recovery(host, { server: this.uid, keepMs, bytesMax, rooms: this.rooms })
    const onChange = (_: Room, id: string): void => recovery.recordRoomChange(id)
    this.on('join-room', onChange).on('leave-room', onChange)
    followSockets(this.nsp, recovery)
    return recovery
  }

  /** A client or a late handler can open a namespace after the member has stopped, and could not catch an error. */
  #attachUnlessStopped(hub: Hub): () => void {
    try {
      return this.#attach(hub)
    } catch (error) {
      if (codeOf(error) !== 'ERR_HEARSAY_STOPPED') throw error
      return () => hub.remove(this)
    }
  }

  /** Connects this adapter to the other servers. Returns a function that disconnects it. */
  #attach(hub: Hub): () => void {
    // If `lazyCluster` has replaced this process's member, some of the known servers may have closed meanwhile.
    this.#servers.clear()
    this.#hub = hub
    const unsubscribe = this.#channel.attach(hub)
    hub.add(this)
    // A server that needs all packets misses some until the others know that, so it must not wait for a batch.
    const mustBroadcast = this.#channel.interest === 'all' && hub.announcer.isAnnouncing && !this.isClosed
    // Announce this server here instead of in `init`, because Socket.IO before 4.8.2 does not call `init`.
    const discovery = hub.announcer.announceOpened(this)
    this.#outbox.discovery = discovery
    if (this.recovery) void discovery.answered.then(() => this.recovery?.recordDiscovery())
    if (mustBroadcast) this.#sendHeartbeat(MessageType.INITIAL_HEARTBEAT)
    else discovery.start()
    return () => {
      unsubscribe()
      hub.remove(this)
    }
  }

  /**
   * Called by Socket.IO when a client connects or joins rooms. It starts a lazy cluster, and keeps retrying a
   * failed start, because a client that only receives would never trigger another attempt.
   */
  override addAll(id: string, rooms: Set<Room>): void {
    if (!this.sids.has(id) && this.#hubs.running === undefined) {
      this.#stopRetrying?.()
      this.#stopRetrying = this.#hubs.listen(() => () => {})
    }
    this.#hasHadClients = true
    // Socket.IO lists a socket once it has passed the middlewares, and then joins it to its own room.
    const socket = (this.nsp as SocketNamespace).sockets.get(id)
    if (socket !== undefined) {
      this.#clients.add(socket)
      if (rooms.has(id)) this.#disconnectAtStop()
      if (this.recovery?.connections.trailOf(id) === undefined) this.recovery?.connect(socket)
    }
    this.#clients.join(id, rooms)
  }

  /** Closes the transports when the member stops. Clients then reconnect, which they would not after `disconnect`. */
  #disconnectAtStop(): void {
    this.#cancelDisconnect?.()
    const closeAll = (): void => {
      for (const { conn } of (this.nsp as SocketNamespace).sockets.values()) conn.close()
    }
    // A process that exits right after its leave must not run `disconnect` handlers that use the stopped member.
    this.#cancelDisconnect = this.#onStop(() => setImmediate(closeAll))
  }

  override delAll(id: string): void {
    this.#clients.leaveAll(id)
  }

  override emit(event: string | symbol, ...args: unknown[]): boolean {
    if (event !== 'create-room') return super.emit(event, ...args)
    return this.#clients.announceRoom(args[0] as Room, () => super.emit(event, ...args))
  }

  get isClosing(): boolean {
    return this.#closing !== undefined
  }

  /** Whether Socket.IO has removed this namespace, as `cleanupEmptyChildNamespaces` does. */
  get #isRemoved(): boolean {
    return this.nsp.server._nsps.get(this.nsp.name) !== this.nsp
  }

  override close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  async #close(): Promise<void> {
    this.#stopRetrying?.()
    this.#cancelDisconnect?.()
    // The caller may stop the member next, which would cut off the answers to pending requests. Until the handover
    // has arrived, other servers, also new ones, must check with this one before they restore a session.
    if (this.#hubs.running !== undefined)
      await Promise.all([this.recovery?.handOver(), this.#drainRequests(), this.#offerNamespace()])
    this.isClosed = true
    const hub = this.#hubs.running
    if (hub !== undefined) this.#publish('command', { type: MessageType.ADAPTER_CLOSE })
    hub?.announcer.recordClosed(this)
    // Handlers of disconnected clients, or of HTTP requests that are being drained, may still be running.
    if (hub !== undefined && (this.#hasHadClients || hub.isShuttingDown)) {
      after(CLOSE_LINGER_MS, () => void this.#drainRequests().then(() => this.#detach())).unref()
    } else this.#detach()
    this.recovery?.close()
  }

  /** Finds another server for the sessions of a dynamic namespace, if the whole server is closing. */
  async #offerNamespace(): Promise<void> {
    const { name, server } = this.nsp
    if (!this.recovery?.hasSessions || !matchesRegExpParent(server, name)) return
    // With `cleanupEmptyChildNamespaces`, `io.close()` may close this adapter just before the main one.
    await Promise.resolve()
    const main = server.sockets.adapter
    if (name === '/' || !(main instanceof HearsayAdapter && main.isClosing)) return
    // In a rolling update, the newest server stays longest.
    const candidates = (): string[] =>
      main.#servers
        .recoveryPeers()
        .sort((a, b) => b.startedAt - a.startedAt)
        .map(({ member }) => member)
    await this.#hub.adoptions.offer(name, candidates, this.#requestsTimeoutMs)
  }

  async adopt(name: string): Promise<boolean> {
    if (!isServing(this.nsp.server) || !matchesRegExpParent(this.nsp.server, name)) return false
    const wasOpen = this.nsp.server._nsps.has(name)
    const { adapter } = this.nsp.server.of(name)
    if (!(adapter instanceof HearsayAdapter) || adapter.recovery === undefined) return false
    if (!wasOpen) adapter.#removeIfUnusedAfter(adapter.recovery.log.keepMs)
    await adapter.#outbox.join()
    await adapter.recovery.historyCopied
    return !adapter.isClosing
  }

  /**
   * Applies `cleanupEmptyChildNamespaces` to an adopted namespace once its sessions are gone. Socket.IO does that
   * only when a client leaves, and none may come.
   */
  #removeIfUnusedAfter(delayMs: number): void {
    if (!this.nsp.server.opts.cleanupEmptyChildNamespaces) return
    after(delayMs, () => {
      if (this.isClosing || this.#hasHadClients) return
      // Older versions of Socket.IO do not list the clients that are in a middleware.
      const hasConnectingClients = this.nsp._preConnectSockets?.size > 0
      if (hasConnectingClients || this.recovery?.hasSessions)
        this.#removeIfUnusedAfter(UNUSED_CHECK_INTERVAL_MS)
      else this.nsp._remove(NO_SOCKET)
    }).unref()
  }

  /** Waits up to `requestsTimeout` for the answers to pending requests, and to the requests that follow them. */
  async #drainRequests(): Promise<void> {
    const deadline = performance.now() + this.#requestsTimeoutMs
    do await sleep(DRAIN_CHECK_INTERVAL_MS)
    while ((this.#outbox.isJoining || this.#requests.pending.awaitsServers) && performance.now() < deadline)
  }

  /** Disconnects from the other servers. Pending and later requests no longer wait for them. */
  #detach(): void {
    for (const cleanup of this.#cleanups) cleanup()
    this.#servers.clear()
  }

  override async serverCount(): Promise<number> {
    if (!this.#outbox.isJoined) await this.#outbox.join().catch(() => {})
    return 1 + this.#requests.liveServers().length
  }

  override async fetchSockets(opts: BroadcastOptions): Promise<unknown[]> {
    const own = local.fetchSockets.call(this, opts)
    if (opts.flags?.local) return own
    // The default timeout expires just before a lost host is declared dead, which must not fail the call.
    const limits = { timeoutMs: opts.flags?.timeout || this.#requestsTimeoutMs, skipsSilent: true }
    const others = await new Promise<unknown[]>((resolve, reject) => {
      const request = (opts: WireOptions): void =>
        this.#requests.collect(
          limits,
          (requestId) => this.#send({ type: MessageType.FETCH_SOCKETS, data: { opts, requestId } }),
          (error, sockets) => (error ? reject(error) : resolve(sockets)),
        )
      this.#outbox.submit('query', toWireOptions(opts), request, reject)
    })
    return (await own).concat(others)
  }

  /** Lists the rooms on all servers. */
  async allRooms(): Promise<Set<Room>> {
    const sockets = await this.fetchSockets({ rooms: new Set(), except: new Set() })
    return new Set((sockets as { rooms: Iterable<Room> }[]).flatMap(({ rooms }) => [...rooms]))
  }

  override serverSideEmit(packet: unknown[]): Promise<void> {
    const ack = packet.at(-1)
    if (typeof ack !== 'function') {
      this.#publish('command', { type: MessageType.SERVER_SIDE_EMIT, data: { packet } })
      return Promise.resolve()
    }
    // Without other servers the result is immediate, and a callback that repeats the call would never return.
    const finish = (error: unknown, answers: unknown[]): void => {
      if (answers.length === 0) setImmediate(() => ack(error, answers))
      else ack(error, answers)
    }
    const request = (packet: unknown[]): void =>
      this.#requests.collect(
        { timeoutMs: this.#requestsTimeoutMs },
        (requestId) => this.#send({ type: MessageType.SERVER_SIDE_EMIT, data: { requestId, packet } }),
        finish,
      )
    this.#outbox.submit('request', packet.slice(0, -1), request, (error) => finish(error, []))
    return Promise.resolve()
  }

  override addSockets(opts: BroadcastOptions, rooms: Room[]): Promise<void> {
    if (!opts.flags?.local)
      this.#publish('command', { type: MessageType.SOCKETS_JOIN, data: { opts: toWireOptions(opts), rooms } })
    return Promise.resolve(this.#clients.addSockets(opts, rooms))
  }

  override delSockets(opts: BroadcastOptions, rooms: Room[]): Promise<void> {
    if (!opts.flags?.local)
      this.#publish('command', {
        type: MessageType.SOCKETS_LEAVE,
        data: { opts: toWireOptions(opts), rooms },
      })
    return Promise.resolve(this.#clients.delSockets(opts, rooms))
  }

  override disconnectSockets(opts: BroadcastOptions, close: boolean): Promise<void> {
    if (!opts.flags?.local)
      this.#publish('command', {
        type: MessageType.DISCONNECT_SOCKETS,
        data: { opts: toWireOptions(opts), close },
      })
    return Promise.resolve(this.#clients.disconnectSockets(opts, close))
  }

  /** It is not async, because the caller of `emit` could not catch a rejection. */
  override broadcast(packet: Packet, opts: BroadcastOptions): Promise<void> {
    this.#broadcast(packet, opts)
    return Promise.resolve()
  }

  /** Throws for a packet that is too large, which then reaches no client. Other errors become warnings. */
  #broadcast(packet: Packet, opts: BroadcastOptions): void {
    try {
      if (!opts.flags?.local) {
        const message: OutgoingMessage = {
          type: MessageType.BROADCAST,
          data: { packet, opts: toWireOptions(opts) },
        }
        const replayable = replayablePacketOf(message)
        if (replayable === undefined) this.#publish('event', message)
        else {
          const number = this.#publishNumbered(message)
          if (this.recovery) {
            this.recovery.deliver(this.uid, number, replayable, (data) =>
              local.broadcast.call(this, { ...packet, data }, opts),
            )
            return
          }
        }
      }
      local.broadcast.call(this, packet, opts)
    } catch (error) {
      if (isTooLarge(error)) throw error
      this.#warn(error, NOT_ENCODED_WARNING)
    }
  }

  override broadcastWithAck(
    packet: unknown,
    opts: BroadcastOptions,
    count: (clients: number) => void,
    ack: (answer: unknown) => void,
  ): void {
    if (opts.flags?.local) {
      void this.#skipOtherServers(count)
      local.broadcastWithAck.call(this, packet, opts, count, ack)
      return
    }
    const flags: { timeout?: number; expectSingleResponse?: boolean } = opts.flags ?? {}
    const isSingle = flags.expectSingleResponse === true
    const requestId = randomUUID()
    const request = (data: { packet: unknown; opts: WireOptions }): void =>
      this.#requests.collectAcks(
        requestId,
        flags.timeout ?? 0,
        () => this.#send({ type: MessageType.BROADCAST, data: { ...data, requestId } }),
        { onResponse: ack, onSettled: count, single: isSingle },
      )
    this.#outbox.submit('request', { packet, opts: toWireOptions(opts) }, request, (error) =>
      this.#warn(error),
    )
    local.broadcastWithAck.call(this, packet, opts, count, (answer) => {
      ack(answer)
      if (isSingle) this.#requests.pending.finish(requestId)
    })
  }

  /** Socket.IO waits for a client count from every server that `serverCount` includes, also for a local broadcast. */
  async #skipOtherServers(count: (clients: number) => void): Promise<void> {
    const servers = await this.serverCount()
    for (let skipped = 1; skipped < servers; skipped++) count(0)
  }

  /** Describes this adapter to other members: its namespace, its server ID, and which packets it needs. */
  get announcement(): Announcement {
    return [this.nsp.name, this.uid, this.#channel.interest, true, this.#status]
  }

  get #status(): ServerStatus {
    const { recovery } = this
    const { number, at } = this.#lastSent
    const ageMs = number === 0 ? 0 : Math.floor(performance.now() - at)
    if (recovery === undefined) return [number, ageMs]
    return [number, ageMs, Math.floor(performance.now() - recovery.log.startedAt), recovery.hasHistory]
  }

  addServer([, uid, takes, , status]: Announcement, from: string): void {
    if (uid === this.uid) return
    const server = this.#servers.recordSeen(uid, from, this.#hub.members)
    this.#recordStatus(uid, Object.assign(server, { takes, isConfirmed: true }), status)
  }

  #recordStatus(uid: string, server: RemoteServer, status: ServerStatus | undefined): void {
    if (this.recovery === undefined || this.isClosed || status === undefined) return
    const [number, ageMs, uptimeMs, hasHistory] = status
    this.recovery.log.recordSent([uid, number, ageMs])
    // The server of an unknown member cannot supply a history, and is announced again when that member joins.
    if (uptimeMs === undefined || !this.#servers.running.has(uid)) return
    server.recovery ??= { startedAt: performance.now() - uptimeMs }
    if (hasHistory) this.recovery.copyHistory(() => this.#outbox.join())
  }

  recordFailure(failed: string, unreachableAt: number | undefined): void {
    for (const { uid } of this.#servers.recoveryPeers(failed))
      this.recovery?.recordFailure(uid, unreachableAt)
  }

  recordDeparture(left: string): void {
    for (const { uid } of this.#servers.recoveryPeers(left)) this.recovery?.recordDeparture(uid)
  }

  startJoinGrace(): void {
    this.#channel.startJoinGrace()
  }

  handleResponse(answer: AddressedResponse): void {
    if (answer.to === this.uid) this.#requests.handleResponse(answer)
  }

  removeServers(isGone: (instanceId: string | undefined, from: string) => boolean): void {
    this.#servers.removeIf(isGone)
  }

  override persistSession(session: Omit<Session, 'missedPackets'>): void {
    this.recovery?.persist(session)
  }

  /** Restores the session of a reconnecting client. Both arguments are untrusted client input. */
  override async restoreSession(pid: string, offset: string): Promise<Session> {
    // Socket.IO expects null for a session that cannot be restored.
    const none = null as never
    const request = parseResumeRequest(pid, offset)
    if (request === undefined) return none
    if (!this.#outbox.isJoined) await this.#outbox.join()
    return (await this.recovery?.restore(request)) ?? none
  }

  /** Required by the base class, whose methods that would call it are all overridden. */
  protected override async doPublish(message: ClusterMessage): Promise<string> {
    this.#publish('command', message)
    return ''
  }

  #sendHeartbeat(type: MessageType.INITIAL_HEARTBEAT | MessageType.HEARTBEAT): void {
    // It describes the present, so it does not wait behind earlier messages.
    this.#send({ type, takes: this.#channel.interest, status: this.#status })
  }

  /** Publishes a replayable packet, and returns its number; 0 if the other servers do not get it. */
  #publishNumbered(message: OutgoingMessage): number {
    if (!this.#publish('event', { ...message, number: this.#lastPacketNumber + 1 })) return 0
    return ++this.#lastPacketNumber
  }

  /** Sends a message that expects no answers, or leaves it in the outbox. Returns false if it has failed. */
  #publish(kind: 'event' | 'command', message: OutgoingMessage): boolean {
    let isAccepted = true
    const send = (message: OutgoingMessage): void => {
      isAccepted = this.#send(message)
    }
    this.#outbox.submit(kind, message, send, (error) => {
      isAccepted = false
      this.#warn(error)
    })
    return isAccepted
  }

  /** Sends a message now, and returns whether that succeeded. Throws if it is too large. */
  #send(message: OutgoingMessage): boolean {
    try {
      // A broadcast can overtake the announcement, so each one states that its sender is not a server.
      const role = this.#isEmitOnly ? { takes: 'none' as const } : undefined
      this.#channel.send({ ...message, ...role, uid: this.uid, nsp: this.nsp.name })
    } catch (error) {
      if (isTooLarge(error)) throw error
      this.#warn(error)
      return false
    }
    if (message.number !== undefined) this.#lastSent = { number: message.number, at: performance.now() }
    return true
  }

  protected override async doPublishResponse(to: string, response: ClusterResponse): Promise<void> {
    const member = this.#servers.memberOf(to)
    // The requesting server is gone.
    if (member === undefined) return
    const onStripped = (error: unknown): void => this.#warn(error, SOCKET_STRIPPED_WARNING)
    await sendResponse(this.#hub, member, { to, response }, onStripped).catch((error) => this.#warn(error))
  }

  #receive(message: AdapterMessage, from: string): void {
    const { uid, type, copy } = message
    if (uid === this.uid) return
    if (type === MessageType.ADAPTER_CLOSE) {
      this.#servers.recordClosed(uid, from)
      return
    }
    const server = this.#servers.recordSeen(uid, from, this.#hub.members)
    server.takes = message.takes ?? server.takes
    if (type === MessageType.INITIAL_HEARTBEAT || type === MessageType.HEARTBEAT) {
      this.#recordStatus(uid, server, message.status)
      return
    }
    if (this.isClosed || this.#isEmitOnly) return
    // The namespace may have reopened during the handover, and its listeners must run only once.
    if (type === MessageType.SERVER_SIDE_EMIT && this.isClosing && this.#isRemoved) return
    if (copy !== undefined) {
      if (server.copies.has(copy)) return
      server.copies.set(copy, true)
    }
    try {
      this.#deliver(message)
    } catch (error) {
      // Drop a broadcast that Socket.IO cannot encode, such as one with a BigInt. For other message types the
      // error comes from the application's listeners, so rethrow it.
      if (message.type !== MessageType.BROADCAST) throw error
      this.#warn(error, NOT_ENCODED_WARNING)
    }
  }

  /** Passes another server's message to Socket.IO, and retains its packet for recovery. */
  #deliver(message: AdapterMessage): void {
    const packet = this.recovery && replayablePacketOf(message)
    if (!this.recovery || !packet || !message.number || message.type !== MessageType.BROADCAST) {
      this.onMessage(message, '')
      return
    }
    const { rooms, flags = {} } = message.data.opts
    this.recovery.deliver(message.uid, message.number, packet, (data, except) =>
      local.broadcast.call(
        this,
        { ...(message.data.packet as Packet), data },
        { rooms: new Set(rooms), except: new Set(except), flags },
      ),
    )
  }

  /** Emits one warning per kind of error, because Socket.IO does not report adapter errors. */
  #warn(error: unknown, what: string = NOT_SENT_WARNING): void {
    const failure = classifyFailure(error)
    if (failure === 'stopped') this.#servers.clear()
    if (failure === 'stopped' || failure === 'gone' || error === this.#lastError) return
    this.#lastError = error
    const kind = codeOf(error) + what
    if (this.#warned.has(kind)) return
    this.#warned.add(kind)
    process.emitWarning(new Error(`Socket.IO namespace ${this.nsp.name}: ${what}`, { cause: error }))
  }
}

/**
 * Returns a message's packet if Socket.IO can replay it: an event that is not volatile and needs no
 * acknowledgement.
 */
function replayablePacketOf(message: OutgoingMessage): ReplayablePacket | undefined {
  if (message.type !== MessageType.BROADCAST || message.data.requestId !== undefined) return undefined
  const { rooms, except, flags } = message.data.opts
  const { type, id, data } = message.data.packet as { type: number; id?: number; data: unknown[] }
  return type === EVENT_PACKET_TYPE && id === undefined && flags?.volatile === undefined
    ? { data, rooms, except }
    : undefined
}
