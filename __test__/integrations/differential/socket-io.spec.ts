// Runs random sequences of Socket.IO's public calls on one server without an adapter, and on three members with
// hearsay's. The application and its clients must observe the same. HEARSAY_SIM_SEEDS selects the seeds.
//
// The sequences avoid these differences:
//
// - Only calls of one server keep their order, so each step uses one server and settles before the next.
// - `fetchSockets` returns copies of remote sockets, so their rooms and data are compared between steps.
// - `adapter.rooms` and `allSockets()` cover one server, and a parent namespace only its children there.
// - Room names cross servers as JSON, so none is `undefined`, `NaN` or an object.
// - `emit` does not throw for a payload that cannot be encoded.
// - `local` broadcasts are not replayed, so none is sent while a client is offline.
// - A replay has only the packets that the client missed, as they were emitted. The in-memory adapter also
//   replays earlier packets of rooms that the client joined later, and later changes to a payload.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import test from 'ava'
import { type Namespace, Server, type ServerOptions, type Socket as ServerSocket } from 'socket.io'
import { io as connect, type Socket } from 'socket.io-client'
import { performance } from '../../../ts/common/timers.ts'
import type { Cluster } from '../../../ts/index.ts'
import { createAdapter } from '../../../ts/integrations/socket-io.ts'
import { createPatientCluster } from '../../support/cluster.ts'
import { seeded, seeds } from '../../support/seeded.ts'
import { until } from '../../support/until.ts'

const STEPS = 25
const CLIENTS = [0, 1, 2, 3, 4]
const SERVERS = [0, 1, 2]
/** The index of the process without clients, which opens the namespace with its first call. */
const EMITTER = 3
const NAMESPACE = '/team-1'
const PARENT = /^\/team-\d$/
const PATIENCE_MS = 60_000

const ROOMS = ['a', 'a', 'b', 'b', 5, '5', '', 'zürich 1', '__proto__', 'x'.repeat(300)] as string[]

class Money {
  cents = 5
  toJSON(): string {
    return `$${this.cents}`
  }
}

const PAYLOADS: Record<string, () => unknown[]> = {
  nothing: () => [],
  text: () => ['text'],
  'odd text': () => ['', '\0b0 9', '\ud800', '😀'],
  'empty values': () => [undefined, null, 0, false, { missing: undefined }, [undefined], {}],
  'odd numbers': () => [Number.NaN, Number.POSITIVE_INFINITY, -0, 1e21],
  list: () => [[1, 2, 3], { items: [{ n: 1 }] }],
  dates: () => [new Date(0), { at: new Date(Number.NaN) }],
  instances: () => [new Money(), new Map([[1, 2]]), new Error('failed'), new URL('http://localhost/'), /a/],
  methods: () => [{ method() {}, symbol: Symbol('s'), ...JSON.parse('{"__proto__":1}') }],
  bytes: () => [Buffer.of(1, 2), { view: new Uint16Array([1, 2, 3]).subarray(1) }, new ArrayBuffer(2)],
  'bytes beside instances': () => [{ file: Buffer.of(1), price: new Money(), at: new Date(0) }],
}

const ANSWERS = [() => [], (n: number) => [n], (n: number) => [{ n, file: Buffer.of(n) }], () => [null]]

/** A room's name, or the ID of a client's socket. */
type Room = string | { of: number }

interface Target {
  from: 'namespace' | 'socket' | 'parent'
  to: Room[][]
  except: Room[]
  local: boolean
}

interface Call {
  method: keyof typeof METHODS
  target: Target
  /** Selects one of the clients that the method can use. */
  client: number
  rooms: string[]
  payload: string
  event: string
  flag: boolean
}

type Step =
  | { server: number; calls: Call[] }
  | { drops: number }
  /** The client that has been offline longest reconnects to this server. */
  | { returnsTo: number }

interface Client {
  socket: Socket
  at: number
  served: ServerSocket
  isOffline: boolean
}

/** What one call can use. */
interface Context extends Call {
  /** The socket of a client on the calling server. */
  socket: ServerSocket | undefined
  /** Any connected client's socket, as `fetchSockets` returned it on the calling server. */
  fetched: Awaited<ReturnType<Namespace['fetchSockets']>>[number] | undefined
  operator: () => ReturnType<Namespace['to']>
  args: [event: string, ...unknown[]]
  labelOf(id: string): unknown
}

const sorted = (values: Iterable<unknown>): string[] =>
  [...values].map((value) => JSON.stringify(value) ?? 'undefined').sort()

/** The calls. The application observes the result of each one that returns a promise. */
const METHODS = {
  emit: ({ operator, args, flag }: Context) =>
    operator()
      .compress(flag)
      .emit(...args),
  volatile: ({ operator, args }: Context) => operator().volatile.emit(...args, 0),
  emitWithAck: ({ operator, args, flag }: Context) =>
    operator()
      .timeout((flag ? `${PATIENCE_MS}` : PATIENCE_MS) as number)
      .emitWithAck(...args)
      .then(sorted),
  fetchSockets: async ({ operator, labelOf }: Context) =>
    sorted((await operator().fetchSockets()).map(({ id }) => labelOf(id))),
  socketsJoin: ({ operator, rooms }: Context) => operator().socketsJoin(rooms),
  socketsLeave: ({ operator, rooms }: Context) => operator().socketsLeave(rooms),
  disconnectSockets: ({ operator, flag }: Context) => operator().disconnectSockets(flag),
  'socket.emit': ({ socket, args }: Context) => socket?.emit(...args),
  'socket.emitWithAck': ({ socket, args }: Context) => socket?.emitWithAck(...args),
  'socket.join': ({ socket, rooms }: Context) => void socket?.join(rooms),
  'socket.leave': ({ socket, rooms }: Context) => void socket?.leave(rooms[0] ?? 'a'),
  'socket.leaveAll': ({ socket }: Context) => {
    const kept = [...(socket?.rooms ?? [])].filter((room) => !ROOMS.includes(room))
    ;(socket as unknown as { leaveAll(): void } | undefined)?.leaveAll()
    socket?.join(kept)
  },
  'socket.data': ({ socket, event }: Context) => void Object.assign(socket?.data ?? {}, { event }),
  'socket.disconnect': ({ socket, flag }: Context) => void socket?.disconnect(flag),
  'fetched.emit': ({ fetched, args }: Context) => fetched?.emit(...args),
  'fetched.emitWithAck': ({ fetched, args }: Context) => fetched?.timeout(PATIENCE_MS).emitWithAck(...args),
  'fetched.join': ({ fetched, rooms }: Context) => void fetched?.join(rooms),
  'fetched.leave': ({ fetched, rooms }: Context) => void fetched?.leave(rooms[0] ?? 'a'),
  'fetched.disconnect': ({ fetched, flag }: Context) => void fetched?.disconnect(flag),
}

type Method = keyof typeof METHODS

function drawSteps(random: () => number, withRecovery: boolean): Step[] {
  const pick = <T>(values: readonly T[]): T => values[Math.floor(random() * values.length)] as T
  const some = <T>(counts: number[], draw: () => T): T[] => Array.from({ length: pick(counts) }, draw)
  const room = (): Room => (random() < 0.2 ? { of: pick(CLIENTS) } : pick(ROOMS))
  const usual = (Object.keys(METHODS) as Method[]).filter((method) => method !== 'volatile')
  let [serial, offline] = [0, 0]
  const call = (method: Method): Call => ({
    method,
    target: {
      from: pick(['namespace', 'namespace', 'socket', method === 'emit' ? 'parent' : 'namespace']),
      to: some([0, 1, 1, 1, 2], () => some([0, 1, 1, 1, 1, 2, 12], room)),
      except: some([0, 0, 0, 1, 2], room),
      local: offline === 0 && random() < 0.15,
    },
    client: pick(CLIENTS),
    rooms: some([0, 1, 1, 1, 3], () => pick(ROOMS)),
    payload: pick(Object.keys(PAYLOADS)),
    event: `event ${++serial}`,
    flag: random() < 0.5,
  })
  const step = (): Step => {
    if (withRecovery && random() < 0.25) {
      const drops = offline === 0 || (offline === 1 && random() < 0.5)
      offline += drops ? 1 : -1
      return drops ? { drops: pick(CLIENTS) } : { returnsTo: pick(SERVERS) }
    }
    const server = pick([...SERVERS, EMITTER])
    // Socket.IO drops a volatile packet that follows another one closely.
    if (random() < 0.05) return { server, calls: [call('volatile')] }
    const methods = some([1, 2, 3, 4, 6], () => (random() < 0.35 ? 'emit' : pick(usual)))
    // A disconnected client never acknowledges, and the call would wait for its timeout.
    const avoided = random() < 0.25 ? /WithAck/ : /disconnect/
    return { server, calls: methods.filter((method) => !avoided.test(method)).map(call) }
  }
  const steps = Array.from({ length: STEPS }, step)
  return [...steps, ...some([offline], () => ({ returnsTo: pick(SERVERS) }))]
}

/** An application with its clients, and everything that they observe. */
class World {
  /** The servers and the emitter. Without an adapter, these are all the same server. */
  readonly #servers: Server[]
  readonly #parents = new Map<Server, Namespace>()
  readonly #isCluster: boolean
  readonly #clients: Client[] = []
  readonly #offline: number[] = []
  readonly #argumentCounts = new Map<string, number>()
  #observed: Record<string, unknown[]> = {}

  constructor(servers: Server[]) {
    this.#servers = servers
    this.#isCluster = servers[0] !== servers[1]
    for (const io of new Set(servers.slice(0, EMITTER))) {
      this.#parents.set(io, io.of(PARENT))
      // A sibling without clients shares the parent's packets.
      if (this.#isCluster) io.of('/team-0')
      io.of(NAMESPACE)
        .use((_, next) => setImmediate(next))
        .on('connection', (socket) => this.#serve(socket))
    }
  }

  #record(observer: string, ...what: unknown[]): void {
    this.#observed[observer] = [...(this.#observed[observer] ?? []), what]
  }

  #serve(socket: ServerSocket): void {
    const { index, at } = socket.handshake.auth
    const observer = `socket ${index}`
    ;(this.#clients[index] as Client).served = socket
    for (const server of SERVERS) socket.leave(`server ${server}`)
    socket.join(socket.recovered ? `server ${at}` : [`server ${at}`, index % 2 ? 'a' : 'b'])
    socket.on('flush', (ack) => ack())
    socket.on('disconnecting', (reason) => this.#record(observer, reason, this.#describe(socket)))
    socket.onAnyOutgoing((event) => socket.connected && this.#record(observer, event))
  }

  #labelOf = (id: unknown): unknown => {
    const index = this.#clients.findIndex(({ served }) => served?.id === id)
    return index < 0 ? id : `client ${index}`
  }

  #describe({ id, rooms, data }: { id: string; rooms: Set<string>; data: unknown }): unknown {
    return [this.#labelOf(id), sorted([...rooms].map(this.#labelOf)), structuredClone(data)]
  }

  /** Connects a client. An offline one resumes its session. */
  async #connect(index: number, at: number): Promise<void> {
    const { port } = (this.#servers[at] as Server).httpServer.address() as AddressInfo
    const uri = `http://127.0.0.1:${port}`
    let socket = this.#clients[index]?.isOffline ? this.#clients[index].socket : undefined
    if (socket === undefined) {
      const options = { transports: ['websocket'], forceNew: true, reconnection: false, autoConnect: false }
      socket = connect(uri + NAMESPACE, options)
      socket.on('disconnect', (reason) => this.#record(`client ${index}`, reason))
      socket.onAny((event, ...args) => this.#receive(index, event, args))
    }
    this.#clients[index] = { socket, at, isOffline: false } as Client
    Object.assign(socket.io, { uri })
    socket.auth = { index, at }
    await once(socket.connect() as never, 'connect')
    this.#record(`client ${index}`, 'connect', { recovered: socket.recovered })
  }

  #receive(index: number, event: string, args: unknown[]): void {
    const ack = typeof args.at(-1) === 'function' ? (args.pop() as (...args: unknown[]) => void) : undefined
    const hasOffsets = this.#servers[0]?._opts.connectionStateRecovery !== undefined
    if (hasOffsets && args.length > (this.#argumentCounts.get(event) ?? 0)) args.pop()
    this.#record(`client ${index}`, event, ...args)
    ack?.(...(ANSWERS[index % ANSWERS.length]?.(index) ?? []))
  }

  async start(): Promise<void> {
    await Promise.all(CLIENTS.map((index) => this.#connect(index, index % SERVERS.length)))
  }

  /** Runs a step, and resolves with what has been observed since the last one. */
  async run(step: Step): Promise<unknown> {
    if ('drops' in step) await this.#drop(step.drops)
    else if ('returnsTo' in step) await this.#connect(this.#offline.shift() as number, step.returnsTo)
    else await this.#call(step.server, step.calls)
    // This request follows the step's messages on their way to the other servers.
    const sockets = await this.#namespace('server' in step ? step.server : 0).fetchSockets()
    this.#record('sockets', ...sorted(sockets.map((socket) => this.#describe(socket))))
    await Promise.all(
      this.#clients.map(async ({ socket, served, at, isOffline }, index) => {
        if (served.connected) await socket.emitWithAck('flush')
        else if (!isOffline) {
          if (socket.connected) await once(socket as never, 'disconnect')
          await this.#connect(index, at)
        }
      }),
    )
    const observed = this.#observed
    this.#observed = {}
    return observed
  }

  async #drop(choice: number): Promise<void> {
    const online = CLIENTS.filter((index) => !this.#offline.includes(index))
    const index = online[choice % online.length] as number
    const client = this.#clients[index] as Client
    // This moves the client's offset past the packets of rooms that it has joined since.
    client.served.emit('mark')
    await client.socket.emitWithAck('flush')
    client.isOffline = true
    this.#offline.push(index)
    const gone = [client.socket, client.served].map((end) => once(end as never, 'disconnect'))
    client.socket.io.engine.close()
    await Promise.all(gone)
  }

  #namespace(server: number): Namespace {
    return (this.#servers[server] as Server).of(NAMESPACE)
  }

  /** Makes all calls in one tick. */
  async #call(server: number, calls: Call[]): Promise<void> {
    const own = this.#clients.filter(({ at, isOffline }) => at === server && !isOffline)
    const usesFetched = calls.some(({ method }) => method.startsWith('fetched'))
    const all = usesFetched ? await this.#namespace(server).fetchSockets() : []
    const results = calls.map((call) => {
      const socket = own[call.client % own.length]?.served
      const payload = PAYLOADS[call.payload]?.() ?? []
      const rooms = [...call.rooms]
      this.#argumentCounts.set(call.event, payload.length + (call.method === 'volatile' ? 1 : 0))
      const result = METHODS[call.method]({
        ...call,
        rooms,
        socket,
        fetched: all.find(({ id }) => id === this.#clients[call.client]?.served.id),
        operator: () => this.#operator(server, socket, call.target),
        args: [call.event, ...payload],
        labelOf: this.#labelOf,
      })
      // The caller reuses its arrays. Without an adapter, that changes only a replay.
      if (this.#isCluster) for (const value of [rooms, ...payload]) if (Array.isArray(value)) value.length = 0
      return result instanceof Promise ? result : undefined
    })
    this.#record('results', ...(await Promise.all(results)))
  }

  #operator(server: number, socket: ServerSocket | undefined, target: Target): ReturnType<Namespace['to']> {
    const nameOf = (room: Room): string =>
      typeof room === 'object' ? (this.#clients[room.of] as Client).served.id : room
    const parent = server === EMITTER ? undefined : this.#parents.get(this.#servers[server] as Server)
    const start = { socket, parent, namespace: undefined }[target.from] ?? this.#namespace(server)
    let operator = start.except(target.except.map(nameOf))
    for (const rooms of target.to) {
      const names = rooms.map(nameOf)
      operator = operator.to(names.length === 1 ? (names[0] as string) : names)
    }
    if (!target.local) return operator
    if (this.#isCluster) return operator.local
    return operator.except(SERVERS.filter((other) => other !== server).map((other) => `server ${other}`))
  }

  async close(): Promise<void> {
    for (const { socket } of this.#clients) socket.disconnect()
    await Promise.all([...new Set(this.#servers)].map((io) => new Promise((closed) => io.close(closed))))
  }
}

async function listen(options: Partial<ServerOptions>): Promise<Server> {
  const http = createServer().listen(0, '127.0.0.1')
  await once(http, 'listening')
  return new Server(http, { serveClient: false, pingInterval: 3_600_000, ...options })
}

/** Ends the grace periods in which packets for a room go to all servers. */
function skipGracePeriods(): void {
  const { now } = performance
  performance.now = () => now() + 60_000
}

for (const withRecovery of [false, true]) {
  const title = `random calls have the same effects as without an adapter, ${withRecovery ? 'with' : 'without'} recovery`
  test.serial(title, async (t) => {
    await using tc = await createPatientCluster(SERVERS.length)
    const { first, count } = seeds(8)
    for (let seed = first; seed < first + count; seed++) {
      // Values from environment variables are strings.
      const maxDisconnectionDuration = [600_000, '600000', Number.POSITIVE_INFINITY, undefined][seed % 4]
      const recovery = { maxDisconnectionDuration, skipMiddlewares: seed % 3 === 0 } as never
      const options = withRecovery ? { connectionStateRecovery: recovery } : {}
      const start = (index: number): Promise<Server> => {
        const adapter = createAdapter(tc.clusters[index % SERVERS.length] as Cluster, {
          emitOnly: index === EMITTER,
          heartbeatTimeout: Number.POSITIVE_INFINITY,
          requestsTimeout: (seed % 2 ? `${PATIENCE_MS}` : PATIENCE_MS) as number,
        })
        return listen({ ...options, adapter })
      }
      const servers = await Promise.all([...SERVERS, EMITTER].map(start))
      const alone = await listen(options)
      const worlds = [new World(servers), new World(servers.map(() => alone))]
      try {
        for (const io of servers.slice(0, EMITTER))
          await until(async () => (await io.of(NAMESPACE).adapter.serverCount()) === SERVERS.length)
        await Promise.all(worlds.map((world) => world.start()))
        if (!withRecovery && seed % 2 === 0) skipGracePeriods()
        for (const [index, step] of drawSteps(seeded(seed), withRecovery).entries()) {
          const [actual, expected] = await Promise.all(worlds.map((world) => world.run(step)))
          t.deepEqual(actual, expected, `seed ${seed}, step ${index}: ${JSON.stringify(step)}`)
        }
      } finally {
        await Promise.all(worlds.map((world) => world.close()))
      }
    }
  })
}
