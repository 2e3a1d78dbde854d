import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { Server, type ServerOptions, type Socket as ServerSocket } from 'socket.io'
import { io as connect, type Socket } from 'socket.io-client'
import { performance } from '../../ts/common/timers.ts'
import { Cluster, type Member } from '../../ts/index.ts'
import {
  type AdapterOptions,
  type ClusterWideAdapter,
  createAdapter,
} from '../../ts/integrations/socket-io.ts'
import { MemberProcess } from '../support/member-process.mjs'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION } from '../support/steady.ts'
import { until } from '../support/until.ts'

/** No server times out during a test, so only member events can remove one. */
const SLOW: AdapterOptions = {
  heartbeatTimeout: 3_600_000,
  // Busy machines respond slowly.
  requestsTimeout: 60_000,
}

async function server(
  t: ExecutionContext,
  cluster: Cluster,
  options: Partial<ServerOptions> = {},
): Promise<[Server, number]> {
  const http = createServer()
  const io = new Server(http, { adapter: createAdapter(cluster, SLOW), ...options })
  http.listen(0, '127.0.0.1')
  await once(http, 'listening')
  t.teardown(() => io.close())
  return [io, (http.address() as AddressInfo).port]
}

async function client(t: ExecutionContext, port: number, path = ''): Promise<Socket> {
  const socket = connect(`http://127.0.0.1:${port}${path}`, { transports: ['websocket'], forceNew: true })
  t.teardown(() => socket.disconnect())
  await once(socket as never, 'connect')
  return socket
}

/** Waits until each of these servers counts `count` servers. */
async function untilServerCount(count: number, ...servers: Server[]): Promise<void> {
  for (const io of servers) {
    await until(async () => (await io.of('/').adapter.serverCount()) === count)
  }
}

/**
 * Moves the library's clock forward until the test ends. The test must be serial, because the whole file
 * shares that clock.
 */
function advanceClock(t: ExecutionContext, ms: number): void {
  const { now } = performance
  performance.now = () => now() + ms
  t.teardown(() => {
    performance.now = now
  })
}

staggerTests()

test('two processes exchange ordered messages and acknowledgements, and stop waiting for a killed server', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  const [io, port] = await server(t, cluster)
  const other = await MemberProcess.forTest(t, new URL('./socket-io.process.ts', import.meta.url), {
    SEED: cluster.self.address,
  })
  await untilServerCount(2, io)
  const [near, far] = await Promise.all([client(t, port), client(t, await other.call<number>('port'))])

  const numbers: number[] = []
  const all = [near, far].map(
    (socket) => new Promise((resolve) => socket.on('all', (...given) => resolve(given))),
  )
  near.on('number', (n) => numbers.push(n))
  far.on('number', () => t.fail('it is not in the room'))
  io.in(near.id ?? '').socketsJoin('room')
  await other.call('emit', 200)
  for (const given of await Promise.all(all)) {
    t.deepEqual(given, [
      { bytes: Buffer.from([0, 255]), more: [Buffer.from([7])] },
      '1970-01-01T00:00:00.000Z',
      '\0b0 9',
    ])
  }
  t.deepEqual(numbers, [...Array(200).keys()])

  t.deepEqual(await io.serverSideEmitWithAck('hello', 'you'), ['hello you'])
  t.deepEqual((await io.fetchSockets()).map(({ id }) => id).sort(), [near.id, far.id].sort())

  near.on('ask', (answer) => answer('near'))
  far.on('ask', () => {})
  // The other server's client never acknowledges, and then its server is killed.
  const acknowledged = io.timeout(110_000).emitWithAck('ask')
  await once(far as never, 'ask')
  await other.kill()
  t.deepEqual(await acknowledged, ['near'])
  // This resolves when the member is declared dead, long before the timeout.
  const left = await io.timeout(110_000).fetchSockets()
  t.deepEqual(
    left.map(({ id }) => id),
    [near.id],
  )
  t.is(await io.of('/').adapter.serverCount(), 1)
})

test('namespaces with any name are isolated, and close() removes the listeners of an adapter', async (t) => {
  await using tc = await createSteadyCluster(2, DEFAULT_DETECTION)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const before = a.listenerCount('memberDied')
  const [[near], [far, port]] = await Promise.all([server(t, a), server(t, b)])
  const names = ['/admin', `/${'ü'.repeat(200)}`]
  for (const name of names) for (const io of [near, far]) io.of(name)
  const sockets = await Promise.all(['', ...names].map((name) => client(t, port, name)))
  await untilServerCount(2, near, far)
  const received: string[] = []
  for (const [i, socket] of sockets.entries()) socket.on('to', (name) => received.push(`${i} ${name}`))
  // Each client has its own connection, so wait for all of them.
  const all = sockets.map((socket) => once(socket as never, 'to'))
  for (const name of [...names, '/']) near.of(name).emit('to', name.slice(0, 6))
  await Promise.all(all)
  t.deepEqual(received.sort(), ['0 /', '1 /admin', '2 /üüüüü'])

  t.is(a.listenerCount('memberDied'), before + 1)
  await near.close()
  t.is(a.listenerCount('memberDied'), before)
  await untilServerCount(1, far)
})

test('serverCount() follows a partition, a pause, a crash and a restart under the same name', async (t) => {
  await using tc = await createSteadyCluster(2, DEFAULT_DETECTION)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [[near], [far, port]] = await Promise.all([server(t, a), server(t, b)])
  await client(t, port)
  await untilServerCount(2, near, far)

  tc.isolate(1)
  await untilServerCount(1, near, far)
  tc.heal()
  await untilServerCount(2, near, far)

  // Simulate a paused process: it is declared dead, and does not find that out when it resumes.
  const stopped = a.member('m1') as Member
  a.emit('memberDied', stopped)
  await untilServerCount(1, near)
  a.emit('memberRevived', stopped)
  await untilServerCount(2, near)
  t.is((await near.fetchSockets()).length, 1)

  // A server whose member has stopped still serves its own clients.
  await tc.kill(1)
  t.is((await far.fetchSockets()).length, 1)
  await untilServerCount(1, far)
  const again = await tc.add({ name: 'm1' })
  const [restarted] = await server(t, again)
  await untilServerCount(2, near, restarted)
})

for (const [what, restarts] of [
  ['crashed', false],
  ['restarted', true],
] as const) {
  test(`requests do not wait for a ${what} server whose last broadcast arrives late`, async (t) => {
    // A member declares others dead only with a witness, so each side of the partition has two.
    await using tc = await createSteadyCluster(4, DEFAULT_DETECTION)
    const started = await Promise.all(tc.clusters.slice(0, 3).map((cluster) => server(t, cluster)))
    const [[a, port], [b, otherPort], [c]] = started as [[Server, number], [Server, number], [Server, number]]
    await untilServerCount(3, a, b, c)
    const [near, far] = await Promise.all([client(t, port), client(t, otherPort)])
    const [late, prompt] = [once(near as never, 'news'), once(far as never, 'news')]

    tc.partition([0, 3], [1, 2])
    await untilServerCount(1, a)
    c.emit('news')
    await prompt
    await tc.kill(2)
    const seeds = [(tc.clusters[1] as Cluster).self.address]
    if (restarts) {
      const [, restartedPort] = await server(t, await tc.add({ name: 'm2', seeds }))
      await client(t, restartedPort)
    }
    tc.heal()
    await late
    // `a` discovers the running servers one by one. Each has a client, so this waits for all of them.
    const running = restarts ? 3 : 2
    await until(async () => (await a.fetchSockets()).length === running)
    t.is(await a.of('/').adapter.serverCount(), running)
  })
}

for (const [what, leave] of [
  ['whose connection breaks', async (_io: Server, socket: Socket) => void socket.io.engine.close()],
  ['whose server closes', async (io: Server) => io.close()],
] as const) {
  test(`a client ${what} reconnects to another server and receives its missed packets`, async (t) => {
    await using tc = await createSteadyCluster(3)
    const options = { connectionStateRecovery: { maxDisconnectionDuration: 600_000 } }
    const started = await Promise.all(tc.clusters.map((cluster) => server(t, cluster, options)))
    const [[a, from], [b, to], [c]] = started as [[Server, number], [Server, number], [Server, number]]
    await untilServerCount(3, a, b, c)
    const socket = connect(`http://127.0.0.1:${from}`, { transports: ['websocket'], reconnection: false })
    t.teardown(() => socket.disconnect())
    const received: unknown[] = []
    /** Resolves when the client receives the word `last`. */
    const untilReceived = (last: string): Promise<void> =>
      new Promise((resolve) => {
        socket.on('say', function listener(word) {
          received.push(word)
          if (word !== last) return
          socket.off('say', listener)
          resolve()
        })
      })
    a.on('connection', (there) => {
      there.join('room')
      there.data.name = 'first'
    })
    await once(socket as never, 'connect')
    const { id = '' } = socket
    const first = untilReceived('first')
    b.emit('say', 'first')
    await first

    const both = [socket, a.of('/').sockets.get(id)].map((end) => once(end as never, 'disconnect'))
    await leave(a, socket)
    await Promise.all(both)
    c.emit('say', 'by c')
    c.to('another room').emit('say', 'not to it')
    b.except('room').emit('say', 'not to it either')
    b.to('room').emit('say', 'by b')

    const there = new Promise<ServerSocket>((resolve) => b.once('connection', resolve))
    const rest = untilReceived('now')
    Object.assign(socket.io, { uri: `http://127.0.0.1:${to}` })
    socket.connect()
    const again = await there
    t.true(again.recovered)
    t.deepEqual([again.id, again.data], [id, { name: 'first' }])
    t.deepEqual([...again.rooms].sort(), [id, 'room'].sort())
    c.to('room').emit('say', 'now')
    await rest
    t.true(socket.recovered)
    t.deepEqual(
      [...received.slice(0, 1), ...received.slice(1, 3).sort(), ...received.slice(3)],
      ['first', 'by b', 'by c', 'now'],
    )
  })
}

const PLACES = [
  ['three members', [0, 1, 2]],
  ['two members, one of which has two servers', [0, 0, 1]],
] as const
for (const [where, places] of PLACES) {
  test(`a client that receives nothing between reconnects is recovered each time, with ${where}`, async (t) => {
    await using tc = await createSteadyCluster(Math.max(...places) + 1)
    const options = { connectionStateRecovery: { maxDisconnectionDuration: 600_000 } }
    const started = await Promise.all(places.map((at) => server(t, tc.clusters[at] as Cluster, options)))
    const [a, b, c] = started as [[Server, number], [Server, number], [Server, number]]
    await untilServerCount(3, ...started.map(([io]) => io))
    const socket = connect(`http://127.0.0.1:${a[1]}`, { transports: ['websocket'], reconnection: false })
    t.teardown(() => socket.disconnect())
    await once(socket as never, 'connect')
    const { id = '' } = socket
    const first = once(socket as never, 'say')
    a[0].emit('say', 'first')
    await first
    let [last] = a
    for (const [io, port] of [b, a, b, b, c, a, a, b, c, b]) {
      const both = [socket, last.of('/').sockets.get(id)].map((end) => once(end as never, 'disconnect'))
      socket.io.engine.close()
      await Promise.all(both)
      Object.assign(socket.io, { uri: `http://127.0.0.1:${port}` })
      const there = once(io, 'connection')
      socket.connect()
      const [[again]] = await Promise.all([there, once(socket as never, 'connect')])
      t.true(again.recovered)
      t.is(again.id, id)
      last = io
    }
  })
}

test('fetchSockets() splits a response that exceeds the message size limit', async (t) => {
  await using tc = await createSteadyCluster(2, { limits: { valueBytesMax: 5_000 } })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [[near], [far, port]] = await Promise.all([server(t, a), server(t, b)])
  far.on('connection', (socket) => {
    socket.data.text = 'x'.repeat(2_000)
  })
  const clients = await Promise.all(Array.from({ length: 7 }, () => client(t, port)))
  await untilServerCount(2, near, far)
  const sockets = await near.fetchSockets()
  t.deepEqual(sockets.map(({ id }) => id).sort(), clients.map(({ id }) => id).sort())
  t.true(sockets.every(({ data }) => data.text.length === 2_000))
})

test('an event over the message size limit is encoded once, and again when it is emitted again', async (t) => {
  await using tc = await createSteadyCluster(2, { limits: { valueBytesMax: 5_000 } })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [[near], [far]] = await Promise.all([server(t, a), server(t, b)])
  await untilServerCount(2, near, far)
  const received: string[] = []
  far.on('large', (text) => received.push(text))
  let encodings = 0
  const large = { toJSON: () => `${++encodings}`.repeat(6_000) }
  for (let i = 0; i < 2; i++) near.serverSideEmit('large', large)
  await until(() => received.length === 2)
  t.deepEqual([encodings, received.map((text) => text[0])], [2, ['1', '2']])
})

test('a client is recovered when its last packet came from a server without recovery', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [io, port] = await server(t, a, { connectionStateRecovery: {} })
  const emitter = new Server({ adapter: createAdapter(b, SLOW) })
  t.teardown(() => emitter.of('/').adapter.close())
  await untilServerCount(2, io, emitter)
  const socket = await client(t, port)
  const { id } = socket
  const delivered = once(socket as never, 'say')
  emitter.emit('say', 1)
  await delivered
  const gone = once(io.of('/').sockets.get(id ?? '') as never, 'disconnect')
  const missed = once(socket as never, 'say')
  socket.io.engine.close()
  await gone
  emitter.emit('say', 2)
  t.is((await missed)[0], 2)
  t.true(socket.recovered)
  t.is(socket.id, id)
})

test('events, requests and their answers over the size of one message cross servers, in order', async (t) => {
  await using tc = await createSteadyCluster(2, { limits: { valueBytesMax: 5_000 } })
  const [[near], [far, port]] = await Promise.all([
    server(t, tc.clusters[0] as Cluster),
    server(t, tc.clusters[1] as Cluster),
  ])
  const socket = await client(t, port)
  await untilServerCount(2, near, far)
  const large = { text: 'x'.repeat(20_000), bytes: Buffer.alloc(20_000, 7) }
  const received: unknown[] = []
  socket.on('said', (said) => received.push(said)).on('ask', (asked, answer) => answer(asked))
  far.on('ask', (asked, answer) => answer(asked)).socketsJoin(['a', 'b'])
  for (const said of [1, large, 2]) near.emit('said', said)
  t.deepEqual(await near.timeout(60_000).emitWithAck('ask', large), [large])
  t.deepEqual(await near.serverSideEmitWithAck('ask', large), [large])
  t.deepEqual(received.splice(0), [1, large, 2])

  // From now on, packets for a room travel on its own topic.
  await sleep(2_100)
  for (const rooms of [['a'], ['a', 'b'], ['empty']]) near.to(rooms).emit('said', large)
  await near.timeout(60_000).emitWithAck('ask', 0)
  t.deepEqual(received, [large, large])
  for (const cluster of tc.clusters) t.is(cluster.metrics().malformed['socket.io'], 0)
})

test.serial('a message over 32 MiB throws and reaches no client, unless it is local', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [io, port] = await server(t, tc.clusters[0] as Cluster)
  const starting = new Server({ adapter: createAdapter(() => new Promise<never>(() => {})) })
  const socket = await client(t, port)
  const huge = Buffer.alloc(32 * 1_048_576)
  const lengths: number[] = []
  socket.on('said', ({ length }) => lengths.push(length))
  const tooLarge = { code: 'ERR_HEARSAY_VALUE', message: /Split it, or use io\.local/ }
  for (const sender of [io, starting]) {
    t.throws(() => sender.emit('said', huge), tooLarge)
    t.throws(() => sender.serverSideEmit('said', huge), tooLarge)
  }
  io.local.emit('said', huge)
  io.emit('said', 'end')
  await until(() => lengths.includes(3))
  t.deepEqual(lengths, [huge.length, 3])
})

test('a client is recovered if it reconnects before its old server notices the disconnect', async (t) => {
  await using tc = await createSteadyCluster(2)
  const options = { connectionStateRecovery: {} }
  const [[a, from], [b, to]] = (await Promise.all(
    tc.clusters.map((cluster) => server(t, cluster, options)),
  )) as [[Server, number], [Server, number]]
  await untilServerCount(2, a, b)
  const before = await client(t, from)
  // It would otherwise reconnect and take its session back.
  before.io.reconnection(false)
  const { id } = before
  const delivered = once(before as never, 'say')
  b.emit('say', 1)
  await delivered
  const { _pid, _lastOffset } = before as unknown as { _pid: string; _lastOffset: string }
  // Each new client sends the session ID and offset of the first one, as in a reconnect.
  for (const [port, io] of [
    [to, b],
    [from, a],
  ] as const) {
    const again = connect(`http://127.0.0.1:${port}`, {
      transports: ['websocket'],
      forceNew: true,
      autoConnect: false,
      reconnection: false,
    })
    t.teardown(() => again.disconnect())
    Object.assign(again, { _pid, _lastOffset })
    again.connect()
    await once(again as never, 'connect')
    t.true(again.recovered)
    t.is(again.id, id)
    t.is(io.of('/').sockets.size, 1)
  }
  t.false(before.connected)
})

test.serial('a room broadcast goes only to the servers that have clients in the room', async (t) => {
  await using tc = await createSteadyCluster(6)
  const started = await Promise.all(tc.clusters.map((cluster) => server(t, cluster)))
  const [[near], [far, port], ...rest] = started as [
    [Server, number],
    [Server, number],
    ...[Server, number][],
  ]
  for (const io of [near, far]) for (const name of ['/x', '/x y']) io.of(name)
  await untilServerCount(6, ...started.map(([io]) => io))
  const [one, two] = await Promise.all([client(t, port), client(t, port)])
  near.in(one.id ?? '').socketsJoin('a')
  near.in(two.id ?? '').socketsJoin(['a', 'b'])
  const received: number[] = []
  for (const socket of [one, two]) socket.on('say', (n) => received.push(n))
  const emitTo = async (rooms: string | string[], n: number): Promise<void> => {
    const last = [one, two].map((socket) => once(socket as never, 'last'))
    near.to(rooms).emit('say', n)
    near.to('a').emit('last')
    await Promise.all(last)
  }
  // The members and room memberships are new, so during the grace periods this goes to all servers.
  await emitTo('a', 0)
  await tc.clusters[1]?.broadcast('barrier').reached()
  // Grace periods grow with the measured round trip, which is long on a busy machine.
  advanceClock(t, 60_000)

  const delivered = (): number[] => tc.clusters.map((cluster) => cluster.metrics().messages.delivered)
  const before = delivered()
  for (let n = 1; n <= 100; n++) near.to('a').emit('say', n)
  near.to('nobody').emit('say', 102)
  await emitTo(['a', 'b'], 101)
  const after = delivered()
  t.deepEqual(
    received.sort((x, y) => x - y),
    [...Array(102).keys()].flatMap((n) => [n, n]),
  )
  const got = after.map((count, i) => count - (before[i] ?? 0))
  t.true((got[1] ?? 0) >= 102, `${got}`)
  for (const count of got.slice(2)) t.true(count < 10, `${got}`)
  t.log(`messages that each server got: ${got}`)

  // Rooms stay distinct, whatever their names and types.
  const odd: unknown[] = []
  one.on('odd', (name) => odd.push(name))
  far.sockets.sockets.get(one.id ?? '')?.join([5, '5', '\ud800'] as string[])
  const beside = await client(t, port, '/x y')
  far
    .of('/x y')
    .sockets.get(beside.id ?? '')
    ?.join('z')
  near.of('/x').to('y z').emit('odd', 'of another namespace')
  near.to(5 as never).emit('odd', 5)
  near.to('\ud800').emit('odd', 'half')
  await emitTo('a', 103)
  // The client has just joined these rooms, so their packets may arrive late or out of order, but are never
  // lost.
  await until(() => odd.length >= 2)
  await emitTo('a', 104)
  t.deepEqual(odd.sort(), [5, 'half'])
  const rooms = await (near.of('/').adapter as ClusterWideAdapter).allRooms()
  const names = [...[one, two].map(({ id }) => id as string), 'a', 'b', 5 as unknown as string, '5', '\ud800']
  t.deepEqual([...rooms].sort(), names.sort())
  t.is(await far.of('/x y').adapter.serverCount(), 2)

  // A server with connection state recovery receives all packets.
  const [io] = rest[0] as [Server, number]
  await io.close()
  const [recovering, at] = await server(t, tc.clusters[2] as Cluster, { connectionStateRecovery: {} })
  await untilServerCount(6, near, recovering)
  const socket = await client(t, at)
  near.emit('all')
  await once(socket as never, 'all')
  const { id = '' } = socket
  const gone = once(recovering.of('/').sockets.get(id) as never, 'disconnect')
  // Ends the grace period in which all packets go to all servers anyway.
  advanceClock(t, 60_000)
  const missed = once(socket as never, 'missed')
  socket.io.engine.close()
  await gone
  near.to(id).emit('missed', 1)
  t.is((await missed)[0], 1)
  t.true(socket.recovered)
})
