// Handlers that call back into the adapter. The Redis adapter survives all of these, and the in-memory one few.
import { once } from 'node:events'
import test, { type ExecutionContext } from 'ava'
import type { Namespace } from 'socket.io'
import type { Cluster } from '../../ts/index.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { type ChatServer, ChatUser, chatServer, settle } from '../support/socket-io.ts'
import { staggerTests } from '../support/stagger.ts'
import { until } from '../support/until.ts'

async function start(t: ExecutionContext, count: number): Promise<[ChatServer, ChatServer]> {
  const tc = await createPatientCluster(count)
  t.teardown(() => tc[Symbol.asyncDispose]())
  const servers = await Promise.all(tc.clusters.map((cluster: Cluster) => chatServer(t, cluster)))
  for (const { io } of servers) await until(async () => (await io.of('/').adapter.serverCount()) === count)
  return servers as [ChatServer, ChatServer]
}

/** Connects clients without a transport, because thousands of real ones take seconds. */
async function addCrowd(namespace: Namespace, count: number): Promise<void> {
  const ignore = (): void => {}
  const conn = { readyState: 'open', protocol: 4 }
  const request = { headers: {}, connection: {} }
  const client = { conn, request, _packet: ignore, _remove: ignore, writeToEngine: ignore }
  for (let n = 0; n < count; n++) await namespace._add(client as never, { room: 'room' }, ignore)
  await until(() => namespace.sockets.size === count)
}

staggerTests()

for (const close of [false, true]) {
  test(`a disconnecting handler can call disconnectSockets(${close}) on its own room`, async (t) => {
    const [a, b] = await start(t, 2)
    const host = await ChatUser.connect(t, a)
    const players = [await ChatUser.connect(t, a), await ChatUser.connect(t, b)]
    const { remote } = host
    const reasons: string[] = []
    remote.on('disconnecting', (reason) => {
      reasons.push(reason)
      remote.to('room').emit('mail', 'the host has left')
      a.io.in('room').disconnectSockets(close)
    })
    const disconnects = players.map(({ socket }) => once(socket as never, 'disconnect'))
    host.socket.disconnect()
    for (const [reason] of await Promise.all(disconnects)) t.is(reason, 'io server disconnect')
    for (const { mail } of players) t.deepEqual(mail, ['the host has left'])
    t.deepEqual(reasons, ['client namespace disconnect'])
  })
}

test('a disconnecting handler can close its connection through another namespace', async (t) => {
  const [a] = await start(t, 1)
  const other = a.io.of('/other')
  const user = await ChatUser.connect(t, a)
  const sibling = user.socket.io.socket('/other')
  await once(sibling as never, 'connect')
  let calls = 0
  user.remote.on('disconnecting', () => {
    calls++
    other.disconnectSockets(true)
  })
  user.socket.disconnect()
  await once(sibling as never, 'disconnect')
  t.is(calls, 1)
})

test('a disconnecting handler that disconnects its room lets its own client reconnect after a shutdown', async (t) => {
  const [a] = await start(t, 1)
  const user = await ChatUser.connect(t, a)
  user.remote.on('disconnecting', () => a.io.in('room').disconnectSockets())
  const [[reason]] = await Promise.all([once(user.socket as never, 'disconnect'), a.close()])
  t.is(reason, 'transport close')
})

test.serial('each socket of a large room can repeat a command for the others', async (t) => {
  const CROWD = 2_000
  const [{ io }] = await start(t, 1)
  await addCrowd(io.of('/'), CROWD)
  const { adapter } = io.of('/')
  let [leaves, disconnects] = [0, 0]
  io.socketsJoin('game')
  adapter.on('leave-room', (room) => {
    if (room !== 'game') return
    leaves++
    io.in('game').socketsLeave('game')
  })
  io.socketsLeave('game')
  t.is(leaves, CROWD)
  for (const socket of io.of('/').sockets.values()) {
    socket.on('disconnect', () => {
      disconnects++
      io.in('room').disconnectSockets()
    })
  }
  io.disconnectSockets()
  t.deepEqual([disconnects, adapter.rooms.size], [CROWD, 0])
})

test('a create-room handler can empty the room, and its commands keep their order', async (t) => {
  const [a] = await start(t, 1)
  const { remote } = await ChatUser.connect(t, a)
  a.io.of('/').adapter.on('create-room', (room) => {
    if (room !== 'closed') return
    a.io.socketsLeave('closed')
    a.io.socketsJoin(['lobby', 'queue'])
  })
  a.io.of('/').adapter.on('join-room', (room) => room === 'closed' && a.io.socketsLeave('queue'))
  remote.join('closed')
  t.deepEqual([...remote.rooms], [remote.id, 'room', 'lobby'])
})

test('a join-room handler can disconnect a socket that is joining several rooms', async (t) => {
  const [a] = await start(t, 1)
  const { remote } = await ChatUser.connect(t, a)
  const { adapter } = a.io.of('/')
  adapter.on('join-room', (room, id) => room === 'full' && a.io.in(id).disconnectSockets())
  remote.join(['full', 'next'])
  t.deepEqual([remote.connected, adapter.rooms.size, adapter.sids.size], [false, 0, 0])
})

test('a leave-room handler cannot leave a disconnected socket in a room', async (t) => {
  const [a] = await start(t, 1)
  const { remote } = await ChatUser.connect(t, a)
  const { adapter } = a.io.of('/')
  remote.join('game')
  adapter.on('leave-room', (room) => room === 'game' && a.io.socketsJoin('room'))
  remote.disconnect()
  await settle(a)
  t.deepEqual([...adapter.rooms.keys()], [])
})

test('the callback of serverSideEmit can repeat the call until another server answers', async (t) => {
  await using tc = await createPatientCluster(2)
  const [first, second] = tc.clusters as [Cluster, Cluster]
  const { io } = await chatServer(t, first)
  await io.of('/').adapter.serverCount()
  let answers: unknown[] = []
  const poll = (): boolean =>
    io.serverSideEmit('ping', (_: unknown, received: unknown[]) => {
      answers = received
      if (received.length === 0) poll()
    })
  poll()
  const starting = chatServer(t, second)
  ;(await starting).io.on('ping', (answer) => answer('pong'))
  await until(() => answers.length > 0)
  t.deepEqual(answers, ['pong'])
})

test('commands of a create-room handler that spare the new room precede its emits', async (t) => {
  const [a] = await start(t, 1)
  const owner = await ChatUser.connect(t, a, 'lobby')
  const admin = await ChatUser.connect(t, a, 'admins')
  const banned = await ChatUser.connect(t, a, 'banned')
  a.io.of('/').adapter.on('create-room', (room) => {
    if (room !== 'game') return
    a.io.in('game').disconnectSockets()
    a.io.in('banned').disconnectSockets()
    a.io.in('lobby').socketsLeave('lobby')
    a.io.in('admins').socketsJoin('game')
    for (const to of ['banned', 'lobby', 'game']) a.io.to(to).emit('mail', to)
    a.io.emit('mail', 'all')
  })
  owner.remote.join('game')
  await until(() => admin.mail.includes('all') && owner.mail.includes('all') && !banned.socket.connected)
  t.deepEqual([owner.mail, admin.mail, banned.mail], [['all'], ['game', 'all'], []])
  t.true(owner.remote.rooms.has('game'))
})

test('a create-room handler can disconnect the socket that creates the room', async (t) => {
  const [a] = await start(t, 1)
  const { remote } = await ChatUser.connect(t, a)
  const { adapter } = a.io.of('/')
  adapter.on('create-room', () => a.io.disconnectSockets())
  remote.join('game')
  t.deepEqual([remote.connected, adapter.rooms.size, adapter.sids.size], [false, 0, 0])
})

test("a join keeps the application's wrapper of a socket's _onclose", async (t) => {
  const [a] = await start(t, 1)
  const { remote } = await ChatUser.connect(t, a)
  const close = remote._onclose.bind(remote)
  const reasons: string[] = []
  remote._onclose = (reason) => {
    reasons.push(reason)
    return close(reason)
  }
  remote.join('game')
  remote.disconnect()
  t.deepEqual(reasons, ['server namespace disconnect'])
})
