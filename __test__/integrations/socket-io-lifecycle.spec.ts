import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import test, { type ExecutionContext } from 'ava'
import { Server, type ServerOptions, type Socket as ServerSocket } from 'socket.io'
import { io as connect, type Socket } from 'socket.io-client'
import type { Cluster } from '../../ts/index.ts'
import { values } from '../../ts/integrations/common/values.ts'
import type { HearsayAdapter } from '../../ts/integrations/socket-io/adapter.ts'
import type { HubAdapter } from '../../ts/integrations/socket-io/registry.ts'
import type { Announcement } from '../../ts/integrations/socket-io/wire.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'
import { Inbound } from '../../ts/messages/inbound.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { staggerTests } from '../support/stagger.ts'
import { until } from '../support/until.ts'

const PATIENT = { heartbeatTimeout: 3_600_000, requestsTimeout: 60_000 }

type Factory = ReturnType<typeof createAdapter>

async function server(
  t: ExecutionContext,
  adapter: Factory,
  options: Partial<ServerOptions> = {},
): Promise<{ io: Server; url: string }> {
  const http = createServer().listen(0, '127.0.0.1')
  const io = new Server(http, { adapter, connectionStateRecovery: {}, ...options })
  await once(http, 'listening')
  t.teardown(() => io.close())
  return { io, url: `http://127.0.0.1:${(http.address() as AddressInfo).port}` }
}

async function client(t: ExecutionContext, url: string): Promise<Socket> {
  const socket = connect(url, { transports: ['websocket'], forceNew: true })
  t.teardown(() => socket.disconnect())
  await once(socket as never, 'connect')
  return socket
}

const countOf = (io: Server): Promise<number> => io.of('/').adapter.serverCount()

/** Imitates Socket.IO up to 4.8.1, which never calls `init`. */
const withoutInit = (create: Factory): Factory =>
  function adapter(namespace) {
    return Object.assign(create(namespace), { init() {} })
  }

staggerTests()

test('a server created after its member has joined discovers the others without init()', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const first = await server(t, withoutInit(createAdapter(a, PATIENT)))
  const { id } = await client(t, first.url)
  const { io } = await server(t, withoutInit(createAdapter(b, PATIENT)))
  await until(async () => (await countOf(io)) === 2 && (await countOf(first.io)) === 2)
  t.deepEqual(
    (await io.fetchSockets()).map((socket) => socket.id),
    [id],
  )
  await new Promise((closed) => io.close(closed))
  await until(async () => (await countOf(first.io)) === 1)
})

test('the first call in a new namespace includes the other servers, and keeps its place in the order', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const far = await server(t, createAdapter(a, PATIENT))
  const io = new Server({ adapter: createAdapter(b, PATIENT) })
  const events: string[] = []
  for (const name of ['/fetch', '/ack', '/servers', '/count']) {
    far.io.of(name).on('ring', (answer) => answer('server'))
    const socket = await client(t, far.url + name)
    socket.onAny((event) => events.push(event)).on('ring', (answer) => answer('client'))
  }
  await far.io.of('/count').adapter.serverCount()
  t.is((await io.of('/fetch').fetchSockets()).length, 1)
  t.deepEqual(await io.of('/servers').serverSideEmitWithAck('ring'), ['server'])
  t.is(await io.of('/count').adapter.serverCount(), 2)
  const answers = io.of('/ack').timeout(60_000).emitWithAck('ring')
  io.of('/ack').emit('later')
  t.deepEqual(await answers, ['client'])
  await until(() => events.length === 2)
  t.deepEqual(events, ['ring', 'later'])
})

test('in a new namespace, an emit waits for no member, and a request not for a suspected one', async (t) => {
  await using tc = await createPatientCluster(2, { logger: {} })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  b.namespace('socket.io', { codec: values }).respond('servers', () => new Promise(() => {}))
  const { io, url } = await server(t, createAdapter(a, { requestsTimeout: 3_600_000 }))
  const socket = await client(t, url)
  const fetched = io.fetchSockets()
  io.emit('say')
  await once(socket as never, 'say')
  tc.partition([0], [1])
  t.is((await fetched).length, 1)
  t.is(a.member('m1')?.liveness, 'suspect')
  tc.heal()
})

test('an announcement that arrives after its server has closed does not bring the server back', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [stays, closes] = [
    await server(t, createAdapter(a, PATIENT)),
    await server(t, createAdapter(b, PATIENT)),
  ]
  await until(async () => (await countOf(stays.io)) === 2 && (await countOf(closes.io)) === 2)
  const { announcement } = closes.io.of('/').adapter as unknown as HubAdapter
  await closes.io.close()
  await until(async () => (await countOf(stays.io)) === 1)
  await b.namespace('socket.io', { codec: values }).request(a.self.name, 'servers', [announcement])
  t.is(await countOf(stays.io), 1)
  t.deepEqual(await stays.io.fetchSockets(), [])
})

test.serial('close cancels an unanswered announcement, for which a leave would wait', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  b.namespace('socket.io', { codec: values }).respond('servers', () => new Promise(() => {}))
  const signals: (AbortSignal | undefined)[] = []
  const { request } = Inbound.prototype
  t.teardown(() => Object.assign(Inbound.prototype, { request }))
  Inbound.prototype.request = function (this: Inbound, ...args: Parameters<typeof request>) {
    signals.push(args[4]?.signal)
    return request.apply(this, args)
  } as typeof request
  const { io } = await server(t, createAdapter(a, PATIENT))
  await until(() => signals.length > 0)
  await io.close()
  t.true(signals.every((signal) => signal?.aborted))
})

test('the first client starts a lazy cluster, and receives broadcasts to its room', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const emitter = new Server({ adapter: createAdapter(a, PATIENT) })
  const http = createServer().listen(0, '127.0.0.1')
  const io = new Server(http, { adapter: createAdapter(async () => b, PATIENT) })
  t.teardown(() => io.close())
  io.on('connection', (socket) => socket.join('room'))
  await once(http, 'listening')
  const socket = await client(t, `http://127.0.0.1:${(http.address() as AddressInfo).port}`)
  await until(async () => (await countOf(emitter)) === 2)
  const received = once(socket as never, 'say')
  emitter.to('room').emit('say', 1)
  t.deepEqual(await received, [1])
})

test.serial(
  'clients that reconnect together are all recovered, one in each turn of the event loop',
  async (t) => {
    await using tc = await createPatientCluster(2)
    const [a, b] = tc.clusters as [Cluster, Cluster]
    const [from, to] = [
      await server(t, createAdapter(a, PATIENT)),
      await server(t, createAdapter(b, PATIENT)),
    ]
    await until(async () => (await countOf(from.io)) === 2 && (await countOf(to.io)) === 2)
    const clients = await Promise.all(Array.from({ length: 40 }, () => client(t, from.url)))
    const received = clients.map((socket) => once(socket as never, 'say'))
    from.io.emit('say')
    await Promise.all(received)

    // If all handlers ran in one turn, this server could not respond to other servers' session requests.
    const turns = new Set<number>()
    let turn = 0
    const count = (): void => {
      turn++
      counting = setImmediate(count)
    }
    let counting = setImmediate(count)
    t.teardown(() => clearImmediate(counting))
    to.io.on('connection', () => turns.add(turn))
    const back = clients.map((socket) => once(socket as never, 'connect'))
    for (const socket of clients) {
      Object.assign(socket.io, { uri: to.url })
      socket.io.reconnection(false).engine.close()
    }
    await until(() => clients.every(({ connected }) => !connected))
    for (const socket of clients) socket.connect()
    await Promise.all(back)
    t.is(clients.filter(({ recovered }) => recovered).length, clients.length)
    t.is(turns.size, clients.length)
  },
)

test('requests of disconnect handlers are answered during and after close()', async (t) => {
  await using tc = await createPatientCluster(3)
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  const start = (cluster: Cluster) =>
    server(t, createAdapter(cluster, { ...PATIENT, requestsTimeout: 20_000 }))
  const [stays, closes, closesLater] = await Promise.all([start(a), start(b), start(c)])
  const { io } = closes
  const fetchIds = async () => (await io.fetchSockets()).map(({ id }) => id)
  const fetched: unknown[] = []
  io.on('connection', (socket) =>
    socket.on('disconnect', async () => {
      fetched.push(await fetchIds().catch(String))
      fetched.push(await fetchIds().catch(String))
    }),
  )
  stays.io.on('name', (answer) => answer('stays'))
  const remote = (await client(t, stays.url)).on('name', (answer) => answer('client'))
  await client(t, closes.url)
  await until(async () => (await countOf(io)) === 3)
  await new Promise((closed) => io.close(closed))
  t.deepEqual(fetched, [[remote.id], [remote.id]])

  // A handler that first awaits its database makes its requests this late.
  await new Promise((closed) => closesLater.io.close(closed))
  await until(async () => (await countOf(stays.io)) === 1 && (await countOf(io)) === 2)
  t.deepEqual(await fetchIds(), [remote.id])
  t.deepEqual(await io.serverSideEmitWithAck('name'), ['stays'])
  t.deepEqual(await io.timeout(20_000).emitWithAck('name'), ['client'])
  t.is(await countOf(stays.io), 1)
})

test('a pending request settles when its member stops', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const { io } = await server(t, createAdapter(a, { ...PATIENT, requestsTimeout: 20_000 }))
  const other = await server(t, createAdapter(b, PATIENT))
  await until(async () => (await countOf(io)) === 2)
  const received = new Promise((resolve) => other.io.on('unanswered', resolve))
  const answers = io.serverSideEmitWithAck('unanswered')
  await received
  await a.stop()
  t.deepEqual(await answers, [])
})

test('a request stops waiting for a server whose close was missed', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const { io } = await server(t, createAdapter(a, { ...PATIENT, heartbeatTimeout: 1_000 }))
  const announcement = ['/', 'closed server', 'rooms', true]
  await b.namespace('socket.io', { codec: values }).request(a.self.name, 'servers', [announcement])
  t.is(await countOf(io), 2)
  t.deepEqual(await io.fetchSockets(), [])
  t.is(await countOf(io), 1)
})

test('at its timeout, fetchSockets leaves out a suspected server, but serverSideEmit fails', async (t) => {
  await using tc = await createPatientCluster(2, { logger: {} })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const { io } = await server(t, createAdapter(a, { ...PATIENT, requestsTimeout: 100 }))
  const other = await server(t, createAdapter(b, PATIENT))
  other.io.on('unanswered', () => {})
  await until(async () => (await countOf(io)) === 2)
  await t.throwsAsync(io.serverSideEmitWithAck('unanswered'), { message: /timeout reached/ })
  tc.partition([0], [1])
  await until(() => a.member('m1')?.liveness === 'suspect')
  const { socketIo = 0 } = a.metrics().fallbacks
  t.deepEqual(await io.fetchSockets(), [])
  t.is(a.metrics().fallbacks.socketIo, socketIo + 1)
  // The member list shows a death before its event arrives.
  const { member } = a
  Object.assign(a, { member: (name: string) => ({ ...member.call(a, name), liveness: 'dead' }) })
  t.deepEqual(await io.fetchSockets(), [])
  Object.assign(a, { member })
  await t.throwsAsync(io.serverSideEmitWithAck('unanswered'), { message: /timeout reached/ })
  tc.heal()
})

test('requests do not wait for a crashed server that only its late broadcast names', async (t) => {
  await using tc = await createPatientCluster(3)
  const [crashed, survivor] = await Promise.all(
    tc.clusters.map((cluster) => server(t, createAdapter(cluster))),
  )
  await until(async () => crashed !== undefined && (await countOf(crashed.io)) === 3)
  // The new member hears nothing until its client has connected, and is never told of the dead member.
  const joiner = await tc.add({ seeds: [] })
  const { io, url } = await server(t, createAdapter(joiner, PATIENT))
  const late = once((await client(t, url)) as never, 'news')
  // A server that has just opened also leaves a late heartbeat.
  await server(t, createAdapter(tc.clusters[0] as Cluster))
  crashed?.io.emit('news')
  await tc.clusters[0]?.broadcast('flush', 0).reached()
  await tc.kill(0)
  const survivors = tc.clusters.slice(1, 3)
  await until(() => survivors.every(({ size }) => size === 2))
  await joiner.join([tc.clusters[1]?.self.address ?? ''])
  await until(() => survivors.every(({ size }) => size === 3))
  await late
  t.is(joiner.member('m0'), undefined)
  await until(async () => (await countOf(survivor?.io as Server)) === 3)
  t.true((await countOf(io)) <= 3)
  t.is((await io.fetchSockets()).length, 1)
})

test('calls before the member starts act on local clients immediately, and on the others in order', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const started = Promise.withResolvers<Cluster>()
  const near = await server(
    t,
    createAdapter(() => started.promise, PATIENT),
  )
  const far = await server(t, createAdapter(b, PATIENT))
  for (const { io } of [near, far]) io.on('connection', (socket) => socket.join('game'))
  const clients = [await client(t, near.url), await client(t, far.url)]
  const received = clients.map((socket) => {
    const events: unknown[] = []
    socket.onAny((event, moves) => events.push([event, moves])).on('ready', (_, answer) => answer(socket.id))
    return events
  })
  const game = near.io.to('game')
  const moves = [1]
  game.emit('moves', moves)
  moves.push(2)
  const answers = game.timeout(60_000).emitWithAck('ready', moves)
  const players = game.fetchSockets()
  game.socketsLeave('game')
  game.emit('too late')
  near.io.emit('over', moves)
  moves.length = 0
  const expected = [
    ['moves', [1]],
    ['ready', [1, 2]],
    ['over', [1, 2]],
  ]
  await until(() => received[0]?.length === 3)
  started.resolve(a)
  await until(() => received[1]?.length === 3)
  t.deepEqual(received, [expected, expected])
  const ids = clients.map(({ id }) => id)
  t.deepEqual([await answers, (await players).map(({ id }) => id)], [ids, ids])
})

test('an emit-only process reaches clients and makes requests, but no request waits for it', async (t) => {
  await using tc = await createPatientCluster(3)
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  const [near, far] = [await server(t, createAdapter(a, PATIENT)), await server(t, createAdapter(b, PATIENT))]
  const worker = new Server({ adapter: createAdapter(c, { ...PATIENT, emitOnly: true }) })
  for (const [name, { io }] of Object.entries({ near, far })) io.on('name', (answer) => answer(name))
  worker.on('name', () => t.fail())
  const socket = (await client(t, far.url)).on('ring', (answer) => answer('client'))
  await until(async () => (await countOf(near.io)) === 2)
  const progress = once(socket as never, 'progress')
  worker.to(socket.id ?? '').emit('progress', 7)
  t.is((await progress)[0], 7)
  t.deepEqual((await worker.serverSideEmitWithAck('name')).sort(), ['far', 'near'])
  t.is((await worker.fetchSockets()).length, 1)

  tc.partition([0, 1], [2])
  t.deepEqual(await near.io.serverSideEmitWithAck('name'), ['far'])
  t.deepEqual(await near.io.timeout(60_000).emitWithAck('ring'), ['client'])
  t.is((await near.io.fetchSockets()).length, 1)
  tc.heal()
})

test('a broadcast that overtakes the announcement of an emit-only process does not make it a server', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const worker = new Server({ adapter: createAdapter(b, { ...PATIENT, emitOnly: true }) })
  // A closed adapter is not announced, but still emits.
  Object.assign(worker.sockets.adapter, { isClosed: true })
  const { io, url } = await server(t, createAdapter(a, PATIENT))
  const progress = once((await client(t, url)) as never, 'progress')
  worker.emit('progress')
  await progress
  t.is(await countOf(io), 1)
})

for (const cleanupEmptyChildNamespaces of [false, true]) {
  test(`clients of dynamic namespaces recover when all servers are replaced, cleanup: ${cleanupEmptyChildNamespaces}`, async (t) => {
    await using tc = await createPatientCluster(4)
    const servers = await Promise.all(
      tc.clusters.map((cluster) =>
        server(t, createAdapter(cluster, PATIENT), { cleanupEmptyChildNamespaces }),
      ),
    )
    type Started = (typeof servers)[number]
    const [a, b, c, d] = servers as [Started, Started, Started, Started]
    for (const { io } of servers) {
      io.of(/^\/team-\d$/).on('connection', (socket) => socket.emit('welcome'))
      await until(async () => (await countOf(io)) === 4)
    }
    const join = async ({ url }: Started, name: string): Promise<Socket> => {
      const socket = connect(url + name, { transports: ['websocket'], forceNew: true, reconnection: false })
      t.teardown(() => socket.disconnect())
      await once(socket as never, 'welcome')
      return socket
    }
    const offline = await join(a, '/team-1')
    const clients = [offline, await join(a, '/team-1'), await join(b, '/team-1'), await join(b, '/team-2')]
    const gone = once(a.io.of('/team-1').sockets.get(offline.id ?? '') as ServerSocket, 'disconnect')
    offline.io.engine.close()
    await gone
    a.io.of('/team-1').emit('mail', 'missed')
    await Promise.all([a, b].map(({ io }) => new Promise((closed) => io.close(closed))))
    await until(() => clients.every(({ connected }) => !connected))
    t.is([c, d].filter(({ io }) => io._nsps.has('/team-2')).length, 1)

    const mail: unknown[] = []
    offline.on('mail', (text) => mail.push(text))
    for (const [index, socket] of clients.entries()) {
      Object.assign(socket.io, { uri: (index % 2 ? c : d).url })
      await once(socket.connect() as never, 'connect')
    }
    t.deepEqual(
      clients.map(({ recovered }) => recovered),
      [true, true, true, true],
    )
    t.deepEqual(mail, ['missed'])
  })
}

test('a closing server hands on only the dynamic namespaces that have sessions', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [near, far] = [await server(t, createAdapter(a, PATIENT)), await server(t, createAdapter(b, PATIENT))]
  const parent = near.io.of(/^\/doc-/)
  far.io.of(/^\/doc-/)
  await until(async () => (await countOf(near.io)) === 2)
  await client(t, `${near.url}/doc-open`)
  near.io.of('/doc-empty')
  parent.emit('notice')
  await near.io.close()
  await near.io.of('/doc-empty').adapter.close()
  await until(() => far.io._nsps.has('/doc-open'))
  t.deepEqual([...far.io._nsps.keys()], ['/', '/doc-open'])
})

test('cleanupEmptyChildNamespaces removes an adopted namespace that no client comes to', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const { io } = await server(t, createAdapter(b, PATIENT), {
    cleanupEmptyChildNamespaces: true,
    connectionStateRecovery: { maxDisconnectionDuration: 50 },
  })
  io.of(/^\/doc-/)
  io.of('/doc-of-the-application')
  const offered = ['/doc-of-the-application', '/doc-adopted']
  const opened: string[] = []
  io.on('new_namespace', ({ name }) => opened.push(name))
  await a
    .namespace('socket.io', { codec: values })
    .request(b.self.name, 'adopt', offered, { timeoutMs: 60_000 })
  await until(() => !io._nsps.has('/doc-adopted'))
  t.deepEqual(opened, ['/doc-adopted'])
  t.deepEqual([...io._nsps.keys()], ['/', '/doc-of-the-application'])
})

/** Older versions of Socket.IO do not list the clients that are in a middleware. */
const testWithPendingClients = '_preConnectSockets' in new Server().sockets ? test : test.skip

testWithPendingClients('an adopted namespace stays while a client is in its middleware', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const { io } = await server(t, createAdapter(b, PATIENT), {
    cleanupEmptyChildNamespaces: true,
    connectionStateRecovery: { maxDisconnectionDuration: 50 },
  })
  io.of(/^\/doc-/).use(() => {})
  // A real client could arrive after the namespace's removal.
  const visitor = { conn: { readyState: 'open', protocol: 4 }, request: { headers: {}, connection: {} } }
  io.on('new_namespace', (namespace) => {
    if (namespace.name === '/doc-visited') void namespace._add(visitor as never, {}, () => {})
  })
  await a
    .namespace('socket.io', { codec: values })
    .request(b.self.name, 'adopt', ['/doc-visited', '/doc-unused'], { timeoutMs: 60_000 })
  await until(() => !io._nsps.has('/doc-unused'))
  t.deepEqual([...io._nsps.keys()], ['/', '/doc-visited'])
})

test('a server opens no namespace for another that a function parent may guard, or that was only cleaned up', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const start = (cluster: Cluster) =>
    server(t, createAdapter(cluster, PATIENT), { cleanupEmptyChildNamespaces: true })
  const [near, far] = [await start(a), await start(b)]
  for (const { io } of [near, far]) {
    io.of(/^\/?open-/)
    io.of((name, _, next) => next(null, name.startsWith('/guarded-')))
    io.of(/^\/guarded-/)
    await until(async () => (await countOf(io)) === 2)
  }
  const socket = await client(t, `${near.url}/open-empty`)
  const namespace = near.io.of('/open-empty')
  namespace.emit('news')
  socket.disconnect()
  await until(() => namespace.sockets.size === 0)
  await namespace.adapter.close()
  const offered = ['/guarded-1', '/unknown', 'open-without-slash', '/open-1']
  t.deepEqual(await a.namespace('socket.io', { codec: values }).request(b.self.name, 'adopt', offered), [
    '/open-1',
  ])
  t.deepEqual([...far.io._nsps.keys()], ['/', '/open-1'])
})

test('a namespace that reopens during its handover handles a server-side event once', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const near = await server(t, createAdapter(a, PATIENT), { cleanupEmptyChildNamespaces: true })
  const far = await server(t, createAdapter(b, PATIENT))
  const handlers: number[] = []
  let opened = 0
  near.io.of(/^\/team-/)
  near.io.on('new_namespace', (namespace) => {
    const generation = ++opened
    namespace.on('ring', () => handlers.push(generation))
  })
  const sender = far.io.of('/team-1')
  const socket = await client(t, `${near.url}/team-1`)
  const { recovery } = near.io.of('/team-1').adapter as HearsayAdapter
  const handover = Promise.withResolvers<void>()
  Object.assign(recovery as object, { handOver: () => handover.promise })
  socket.disconnect()
  await until(() => !near.io._nsps.has('/team-1'))
  await client(t, `${near.url}/team-1`)
  await until(async () => (await sender.adapter.serverCount()) === 3)
  sender.serverSideEmit('ring')
  await sender.fetchSockets()
  handover.resolve()
  t.deepEqual(handlers, [2])
})

test('a server opens no namespace for another until clients can reach it', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const offer = (name: string) =>
    a.namespace('socket.io', { codec: values }).request(b.self.name, 'adopt', [name])
  const http = createServer()
  const io = new Server(http, { adapter: createAdapter(b, PATIENT), connectionStateRecovery: {} })
  t.teardown(() => io.close().catch(() => {}))
  const parent = io.of(/^\/team-/)
  t.deepEqual(await offer('/team-1'), [])
  parent.use((_, next) => next(new Error('denied')))

  // As with @socket.io/sticky, the HTTP server never listens, and is handed its connections.
  const balancer = createServer().on('upgrade', (...upgrade) => http.emit('upgrade', ...upgrade))
  await once(balancer.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => balancer.close())
  const url = `http://127.0.0.1:${(balancer.address() as AddressInfo).port}`
  await client(t, url)
  t.deepEqual(await offer('/team-1'), ['/team-1'])
  await t.throwsAsync(
    new Promise((resolve, reject) => {
      const socket = connect(`${url}/team-1`, { transports: ['websocket'], forceNew: true })
      t.teardown(() => socket.disconnect())
      socket.on('connect', () => resolve(undefined)).on('connect_error', reject)
    }),
    { message: 'denied' },
  )
})

test('an announcement from a member that is not known yet does not use up the copy of the history', async (t) => {
  await using tc = await createPatientCluster(1)
  const [a] = tc.clusters as [Cluster]
  const old = await server(t, createAdapter(a, PATIENT))
  old.io.emit('news')
  const joiner = await tc.add({ seeds: [] })
  const { io } = await server(t, createAdapter(joiner, PATIENT))
  const [sender, receiver] = [old.io, io].map(({ sockets }) => sockets.adapter as unknown as HearsayAdapter)
  receiver?.addServer(sender?.announcement as Announcement, a.self.name)
  t.is(await countOf(io), 1)
  t.is(receiver?.recovery?.historyCopied, undefined)
  await joiner.join([a.self.address])
  await until(async () => (await countOf(io)) === 2)
  await receiver?.recovery?.historyCopied
  t.is(receiver?.recovery?.log.end, 1)
})
