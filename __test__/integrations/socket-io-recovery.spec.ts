import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { io as connect } from 'socket.io-client'
import { HearsayError, type HearsayErrorCode } from '../../ts/common/errors.ts'
import { performance } from '../../ts/common/timers.ts'
import type { Cluster } from '../../ts/index.ts'
import { values } from '../../ts/integrations/common/values.ts'
import { Batcher } from '../../ts/integrations/socket-io/recovery/batcher.ts'
import { Poller } from '../../ts/integrations/socket-io/recovery/polls.ts'
import type { Recovery } from '../../ts/integrations/socket-io/recovery/recovery.ts'
import type { HubAdapter } from '../../ts/integrations/socket-io/registry.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { type ChatServer, ChatUser, chatServer, settle } from '../support/socket-io.ts'
import { staggerTests } from '../support/stagger.ts'
import { until } from '../support/until.ts'

/** Starts members. Each call of `start` opens a server on the next one. */
async function fleet(t: ExecutionContext, size: number) {
  const tc = await createPatientCluster(size, { logger: {} })
  t.teardown(() => tc[Symbol.asyncDispose]())
  let started = 0
  const next = (): Cluster => tc.clusters[started++ % size] as Cluster
  const start = async (options?: Parameters<typeof chatServer>[2]): Promise<ChatServer> => {
    const server = await chatServer(t, next(), options)
    await settle(server)
    return server
  }
  return { tc, next, start }
}

const range = (length: number): number[] => [...Array(length).keys()]

/** Socket.IO declares this method private, but applications in JavaScript call it. */
const leaveAll = (socket: object): void => (socket as { leaveAll(): void }).leaveAll()

async function mail(from: ChatServer, room: string, ...all: unknown[]): Promise<void> {
  for (const one of all) from.io.to(room).emit('mail', one)
  await settle(from)
}

staggerTests()

test('a quiet client recovers through a whole deployment, on servers that have just started', async (t) => {
  const { start } = await fleet(t, 3)
  let [old, other] = [await start(), await start()]
  const user = await ChatUser.connect(t, old)
  for (const round of range(4)) {
    await mail(other, 'busy', ...range(5))
    await old.close()
    if (round === 3) await mail(other, 'room', 'while away')
    old = await start()
    t.true(await user.move(old))
    await other.close()
    other = await start()
  }
  t.deepEqual(await user.received(), ['while away'])
})

test('a client that is offline while all servers are replaced gets the packets of each', async (t) => {
  const { start } = await fleet(t, 2)
  let server = await start()
  const user = await ChatUser.connect(t, server)
  await user.disconnect()
  for (const round of range(3)) {
    await mail(server, 'room', round)
    const successor = await start()
    await server.close()
    server = successor
  }
  t.true(await user.move(server))
  t.deepEqual(await user.received(), range(3))
})

test('a packet over 1 MiB is replayed, also by a server that has started since', async (t) => {
  const { start } = await fleet(t, 3)
  const [home, sender] = [await start(), await start()]
  const [online, offline] = [await ChatUser.connect(t, home), await ChatUser.connect(t, home)]
  await offline.disconnect()
  await mail(sender, 'room', 'a', 'b'.repeat(1_200_000), 'cc')
  t.true(await offline.move(await start()))
  for (const user of [online, offline])
    t.deepEqual(
      (await user.received()).map((text) => (text as string).length),
      [1, 1_200_000, 2],
    )
})

test.serial('an offset older than the log recovers, unless a lost packet has expired', async (t) => {
  const { start } = await fleet(t, 3)
  const [a, b, c] = [await start(), await start(), await start()]
  const join = (room: string): Promise<ChatUser> => ChatUser.connect(t, a, room)
  const [moves, stays, burst, lost] = await Promise.all([
    join('room'),
    join('room'),
    join('burst'),
    join('lost'),
  ])
  for (const user of [burst, lost]) user.losePackets()
  await mail(b, 'lost', 1)
  const { now } = performance
  t.teardown(() => Object.assign(performance, { now }))
  for (const [index, to] of [a, b, c].entries()) {
    performance.now = () => now() + (index + 1) * 700_000
    await mail(b, 'busy', 1)
    t.true(await moves.move(to))
  }
  await mail(b, 'burst', ...range(100))
  await a.close()
  await mail(b, 'room', 1)
  t.deepEqual(await Promise.all([moves, stays, burst, lost].map((user) => user.move(b))), [
    true,
    true,
    true,
    false,
  ])
  t.deepEqual([moves.mail, stays.mail, burst.mail], [[1], [1], range(100)])
})

for (const closes of [false, true]) {
  const where = closes ? 'a closed server' : 'a running server'

  test(`packets lost on the connection to ${where} are replayed by a newer server`, async (t) => {
    const { start } = await fleet(t, 3)
    const [a, sender] = [await start(), await start()]
    const counts = [1, 20, 100]
    const users = await Promise.all(counts.map((count) => ChatUser.connect(t, a, `${count}`)))
    for (const user of users) user.losePackets()
    for (const count of counts) await mail(sender, `${count}`, ...range(count))
    await sender.close()
    const b = await start()
    if (closes) await a.close()
    for (const user of users) t.true(await user.move(b))
    t.deepEqual(await Promise.all(users.map((user) => user.received())), counts.map(range))
  })

  test(`a client recovers after it has lost a replay and many later packets, on ${where}`, async (t) => {
    const { start } = await fleet(t, 3)
    const [a, b, c] = [await start(), await start(), await start()]
    const user = await ChatUser.connect(t, a)
    await user.disconnect()
    const { _lastOffset } = user.socket as unknown as Record<string, string>
    const replayed = range(closes ? 256 : 300).map(String)
    await mail(a, 'room', ...replayed)
    await mail(a, 'new', 'before the join')
    t.true(await user.move(b))
    user.remote.join('new')
    await mail(a, 'new', ...range(100))
    await user.received()
    await user.disconnect()
    Object.assign(user.socket, { _lastOffset })
    user.mail.length = 0
    if (closes) await b.close()
    t.true(await user.move(c))
    t.deepEqual(await user.received(), [...replayed, ...range(100)])
  })

  test(`a replay follows the rooms that the client was in at each packet, on ${where}`, async (t) => {
    const { start } = await fleet(t, 2)
    const [a, b] = [await start(), await start()]
    const user = await ChatUser.connect(t, a)
    user.losePackets()
    await mail(b, 'private', 'before the join')
    await mail(b, 'room', 'before the leave')
    user.remote.join('private')
    user.remote.leave('room')
    a.io.to('private').emit('mail', 'last words')
    if (closes) await a.close()
    t.true(await user.move(b))
    t.deepEqual(await user.received(), ['before the leave', 'last words'])
  })
}

test('a handed-over session is not restored from a stale copy', async (t) => {
  const { tc, start } = await fleet(t, 3)
  const [a, b, c] = [await start(), await start(), await start()]
  const [moves, crashes] = [await ChatUser.connect(t, a), await ChatUser.connect(t, a)]
  await a.close()
  await until(async () => (await c.io.sockets.adapter.serverCount()) === 2)
  const catchUp = c.lag()
  for (const user of [moves, crashes]) {
    t.true(await user.move(b))
    user.remote.join('new')
    await user.disconnect()
  }
  c.io.to('new').emit('mail', 1)
  t.true(await moves.move(c))
  catchUp()
  await settle(b)
  t.deepEqual(await moves.received(), [1])
  await tc.kill(1)
  t.false(await crashes.move(c))
})

test.serial('a crash of another server does not cost a handed-over session', async (t) => {
  const { tc, start } = await fleet(t, 3)
  const [a, b] = [await start(), await start(), await start()]
  const user = await ChatUser.connect(t, a)
  await a.close()
  // On a busy machine, confirming an exit can take as long as declaring a partitioned member dead.
  const [{ now }, frozen] = [performance, performance.now()]
  t.teardown(() => Object.assign(performance, { now }))
  performance.now = () => frozen
  await tc.kill(2)
  await until(async () => (await b.io.sockets.adapter.serverCount()) === 1)
  t.true(await user.move(b))
})

test('a server that was unreachable before a handover does not hold up its sessions', async (t) => {
  const { tc, start } = await fleet(t, 3)
  const [a, b] = [await start(), await start(), await start()]
  const user = await ChatUser.connect(t, a)
  const suspected = once(tc.clusters[1] as never, 'memberSuspected')
  tc.partition([0, 1], [2])
  await suspected
  await until(() => tc.clusters[1]?.member('m2')?.liveness === 'suspect')
  await a.close()
  t.true(await user.move(b))
  tc.heal()
})

test('a copy is not used while a server that may have restored the session is partitioned', async (t) => {
  const { tc, start } = await fleet(t, 3)
  const [a, b] = [await start(), await start()]
  const c = await chatServer(t, tc.clusters[2] as Cluster, { requestsTimeout: 1_000 })
  const user = await ChatUser.connect(t, a)
  await until(async () => (await c.io.sockets.adapter.serverCount()) === 3)
  await a.close()
  await until(async () => (await c.io.sockets.adapter.serverCount()) === 2)
  c.lag()
  t.true(await user.move(b))
  user.remote.join('new')
  tc.partition([0, 1], [2])
  t.false(await user.move(c))
  tc.heal()
})

const recoveryOf = ({ io }: ChatServer): Recovery =>
  (io.sockets.adapter as unknown as { recovery: Recovery }).recovery

/** Makes the requests of a server's recovery fail. */
function failRequests(cluster: Cluster, code: HearsayErrorCode): void {
  const space = cluster.namespace('socket.io', { codec: values })
  space.request = () => Promise.reject(new HearsayError(code, 'the request failed'))
}

async function untilCount(count: number, ...servers: ChatServer[]): Promise<void> {
  for (const { io } of servers) await until(async () => (await io.sockets.adapter.serverCount()) === count)
}

for (const isDead of [false, true]) {
  test(`beside a ${isDead ? 'dead' : 'silent'} server, a handed-over session is restored on only one side`, async (t) => {
    const { tc, start } = await fleet(t, 3)
    const [a, b, c] = [await start(), await start(), await start()]
    const join = (room?: string): Promise<ChatUser> => ChatUser.connect(t, a, room)
    const [quiet, busy, mirror, early, late] = await Promise.all([
      join(),
      join('busy'),
      join(),
      join(),
      join(),
    ])
    const events: unknown[] = []
    for (const [name, { socket }] of Object.entries({ quiet, busy, early, late }))
      socket.onAny((event) => events.push([name, event]))
    // No server learns of the restores on the server that is lost.
    for (const server of [a, b]) recoveryOf(server).recordRestored = () => {}
    t.true(await early.move(c))
    await a.close()
    await untilCount(2, b, c)
    t.true(await late.move(c))
    tc.partition([0, 1], [2])
    for (const [index, { io }] of isDead ? [c, b].entries() : []) {
      const adapter = io.sockets.adapter as unknown as HubAdapter
      adapter.recordFailure(tc.clusters[index + 1]?.self.id ?? '', performance.now())
      adapter.removeServers(() => true)
    }
    b.io.to('busy').emit('mail', 1)
    t.deepEqual(await Promise.all([quiet.move(b), busy.move(b), mirror.move(c)]), [true, true, true])
    t.deepEqual(events.toSorted(), [
      ['busy', 'mail'],
      ['quiet', 'hearsay:offset'],
    ])
    const doubtful = [early.move(b), late.move(b)]
    // Longer than the adapter needs to skip a suspected server.
    await sleep(600)
    t.false([early, late].some(({ socket }) => socket.connected && socket.recovered))
    // Even without any check, the copies on the other side are useless now.
    for (const { io } of [b, c]) (io.sockets.adapter as unknown as HubAdapter).removeServers(() => true)
    t.deepEqual(await Promise.all([quiet.move(c), busy.move(c), mirror.move(b)]), [false, false, false])
    tc.heal()
    await Promise.all(doubtful)
  })
}

test('a client that never reads its replay keeps the rooms of that unannounced connection', async (t) => {
  const { start } = await fleet(t, 3)
  const [a, b, c] = [await start(), await start(), await start()]
  const user = await ChatUser.connect(t, a)
  await a.close()
  await untilCount(2, b, c)
  await mail(b, 'room', 1)
  const { _lastOffset } = user.socket as unknown as Record<string, string>
  recoveryOf(c).recordRestored = () => {}
  t.true(await user.move(b))
  user.remote.join('new')
  await user.disconnect()
  Object.assign(user.socket, { _lastOffset })
  user.mail.length = 0
  await mail(b, 'new', 2)
  t.true(await user.move(c))
  t.deepEqual(await user.received(), [1, 2])
})

for (const code of ['BUSY', 'RESPONDER', 'CODEC', 'VALUE', 'UNKNOWN_MEMBER'] as const) {
  for (const isHandedOver of [false, true]) {
    const what = isHandedOver ? 'a handed-over session' : 'a forwarded session'
    test(`${what} is not used if its next server fails with ${code}`, async (t) => {
      const { tc, start } = await fleet(t, 3)
      const a = await start()
      const [b, c] = [await start(), await start({ requestsTimeout: 2_000 })]
      const user = await ChatUser.connect(t, isHandedOver ? a : c)
      if (isHandedOver) await a.close()
      await untilCount(isHandedOver ? 2 : 3, b, c)
      c.lag()
      t.true(await user.move(b))
      user.remote.join('new')
      failRequests(tc.clusters[2] as Cluster, `ERR_HEARSAY_${code}`)
      t.false(await user.move(c))
    })
  }
}

test('a session that the application has ended on another server is not recovered', async (t) => {
  const { start } = await fleet(t, 2)
  const [a, b] = [await start(), await start()]
  const user = await ChatUser.connect(t, a)
  a.lag()
  t.true(await user.move(b))
  user.remote.disconnect()
  await until(() => !user.socket.connected)
  t.false(await user.move(a))
})

test('a client gets a new offset if a second server announces the same restore', async (t) => {
  const { tc, start } = await fleet(t, 2)
  const [a, b] = [await start(), await start()]
  const user = await ChatUser.connect(t, a)
  const space = (tc.clusters[0] as Cluster).namespace('socket.io', { codec: values })
  const announced = new Promise((resolve) => space.subscribe('restored', resolve))
  let events = 0
  user.socket.on('hearsay:offset', () => events++)
  t.true(await user.move(b))
  const restores = await announced
  await user.received()
  t.is(events, 0)
  space.broadcast('restored', restores)
  await until(() => events === 1)
})

test('a search continues if the first server to report a session has dropped its copy', async (t) => {
  const { start } = await fleet(t, 4)
  const [a, b, stale, c] = [await start(), await start(), await start(), await start()]
  const user = await ChatUser.connect(t, a)
  t.true(await user.move(b))
  await settle(b)
  await a.close()
  await untilCount(3, b, stale, c)
  const answerOnce = (server: ChatServer, answer: boolean): void => {
    const recovery = recoveryOf(server)
    recovery.has = () => Reflect.deleteProperty(recovery, 'has') && answer
  }
  answerOnce(stale, true)
  answerOnce(b, false)
  t.true(await user.move(c))
})

for (const handover of ['timely', 'late']) {
  test(`after a ${handover} handover, a client with a missed packet ${handover === 'late' ? 'waits for' : 'skips'} a slow server`, async (t) => {
    const { next, start } = await fleet(t, 3)
    const [a, b] = [await start(), await chatServer(t, next(), { requestsTimeout: 3_000_000 })]
    await untilCount(2, a, b)
    const [busy, quiet] = [await ChatUser.connect(t, a, 'busy'), await ChatUser.connect(t, a)]
    const slow = next().namespace('socket.io', { codec: values })
    const answer = Promise.withResolvers<string[]>()
    slow.respond('restored', () => answer.promise)
    await slow.request('m1', 'servers', [['/', 'ab', 'all', true, [0, 0, 0, false]]], { timeoutMs: 60_000 })
    // The closing server has declared the others dead, so its handover may reach them at any time.
    if (handover === 'late') (a.io.sockets.adapter as unknown as HubAdapter).removeServers(() => true)
    await a.close()
    await untilCount(2, b)
    b.io.to('busy').emit('mail', 1)
    const moves = [busy.move(b), quiet.move(b)]
    if (handover === 'timely') await moves[0]
    await sleep(300)
    t.is(b.io.sockets.sockets.size, handover === 'timely' ? 1 : 0)
    answer.resolve([])
    t.deepEqual([await Promise.all(moves), busy.mail], [[true, true], [1]])
  })
}

test.serial('clients share an offset event, but no client gets the same one twice', async (t) => {
  const { start } = await fleet(t, 3)
  const [a, b, c] = [await start(), await start(), await start()]
  const users = await Promise.all(range(5).map(() => ChatUser.connect(t, a)))
  const [first] = users as [ChatUser]
  first.remote.leave(first.remote.id)
  const offsets: string[] = []
  for (const { socket } of users) socket.on('hearsay:offset', (offset) => offsets.push(offset))
  const [{ now }, frozen] = [performance, performance.now()]
  t.teardown(() => Object.assign(performance, { now }))
  performance.now = () => frozen
  await a.close()
  await untilCount(2, b, c)
  recoveryOf(b).recordFailure('lost', 0)
  for (const user of users) t.true(await user.move(b))
  t.deepEqual([offsets.length, new Set(offsets).size], [5, 1])
  t.true(await first.move(c))
  await c.close()
  await untilCount(1, b)
  recoveryOf(b).recordFailure('lost', 0)
  t.true(await first.move(b))
  t.deepEqual([offsets.length, new Set(offsets).size], [6, 2])
})

test('a single item is sent without a timer, and those that follow it share bounded batches', async (t) => {
  const sizes: number[] = []
  const batcher = new Batcher<number>(10, ({ length }) => sizes.push(length))
  for (const n of range(151)) {
    batcher.add(n, 40)
    await Promise.resolve()
  }
  t.deepEqual(sizes, [1, 100])
  await until(() => sizes.length === 3)
  t.deepEqual(sizes, [1, 100, 50])
})

test('restores share an announcement, which a room change does not wait for', async (t) => {
  const { tc, start } = await fleet(t, 2)
  const [a, b] = [await start(), await start({ skipMiddlewares: false })]
  const users = await Promise.all(range(5).map(() => ChatUser.connect(t, a)))
  const sizes: number[] = []
  const space = tc.clusters[0]?.namespace('socket.io', { codec: values })
  space?.subscribe('restored', (restores) => void sizes.push((restores as unknown[]).length))
  const waiting: (() => void)[] = []
  b.io.use((_, next) => {
    if (waiting.push(next) === users.length) for (const admit of waiting) admit()
  })
  b.io.on('connection', (socket) => void (b.io.sockets.sockets.size === 3 && socket.join('new')))
  await Promise.all(users.map((user) => user.move(b)))
  await until(() => sizes.reduce((sum, size) => sum + size, 0) === users.length)
  t.deepEqual(sizes, [3, 2])
})

test.serial('namespaces that open in quick succession share a request, unless a call needs it', async (t) => {
  const { next, start } = await fleet(t, 2)
  const sizes: number[] = []
  next()
    .namespace('socket.io', { codec: values })
    .respond('servers', (servers) => {
      const { length } = (servers as string[][]).filter(([name]) => name !== '/')
      if (length > 0) sizes.push(length)
      return []
    })
  const [{ now }, frozen] = [performance, performance.now()]
  t.teardown(() => Object.assign(performance, { now }))
  performance.now = () => frozen
  const { io } = await start()
  for (const n of range(20)) {
    const { adapter } = io.of(`/${n}`)
    await (n === 4 ? adapter.serverCount() : Promise.resolve())
  }
  await until(() => sizes.reduce((sum, size) => sum + size, 0) === 20)
  t.deepEqual(sizes, [5, 15])
})

test('a server that starts during a partition changes the offset of a forwarded session', async (t) => {
  const { tc, start, next } = await fleet(t, 4)
  const [a, b, c] = [await start(), await start(), await chatServer(t, next(), { requestsTimeout: 1_000 })]
  await untilCount(3, a, b, c)
  const user = await ChatUser.connect(t, a)
  const { pid } = user.remote as unknown as { pid: string }
  await a.close()
  await untilCount(2, b, c)
  tc.partition([0, 1, 3], [2])
  const newcomer = await chatServer(t, next())
  await until(() => recoveryOf(newcomer).has(pid))
  t.deepEqual([await user.move(newcomer), await user.move(c)], [true, false])
  tc.heal()
})

test('a recovered client must reconnect if its server learns late of packets that predate it', async (t) => {
  const { start, next } = await fleet(t, 3)
  const [a, b] = [await start(), await start()]
  const [user, fresh] = [await ChatUser.connect(t, a), await ChatUser.connect(t, b)]
  t.true(await user.move(b))
  // A server that was partitioned announces a packet of a minute ago, which no other server can supply.
  const space = next().namespace('socket.io', { codec: values })
  await space.request('m1', 'servers', [['/', 'ab', 'rooms', true, [1, 60_000]]])
  t.deepEqual([...b.io.sockets.sockets.keys()], [fresh.socket.id])
  t.false(await user.move(b))
})

test('a connection can lose 16 packets before a room change, wherever its trail is trimmed', async (t) => {
  const { start } = await fleet(t, 1)
  const a = await start()
  const user = await ChatUser.connect(t, a)
  for (const read of range(36)) {
    await mail(a, 'room', ...range(read))
    await user.received()
    user.losePackets()
    await mail(a, 'room', ...range(16))
    for (const room of ['one', 'two']) user.remote.join(`${room} ${read}`)
    t.true(await user.move(a))
  }
})

test('a client waits for a silent server only if that server has restored its session', async (t) => {
  const { tc, start } = await fleet(t, 2)
  const [a, b] = [await start({ requestsTimeout: 600_000 }), await start()]
  const [moved, expired] = [await ChatUser.connect(t, a), await ChatUser.connect(t, a)]
  t.true(await moved.move(b))
  await settle(b)
  await moved.disconnect()
  tc.partition([0], [1])
  const waiting = moved.move(a)
  for (const _pid of ['expired', 'also expired']) {
    Object.assign(expired.socket, { _pid })
    t.false(await expired.move(a))
  }
  tc.heal()
  t.true(await waiting)
})

test('the polls of all namespaces share one request per member, and stop waiting for a silent one', async (t) => {
  const queried: string[] = []
  const poller = new Poller({
    query: async (member) => {
      queried.push(member)
      return member === 'silent' ? new Promise(() => {}) : ['7']
    },
    silenceOf: (_, waitedMs) => ({ unresponsiveMs: 0, overdueMs: waitedMs }),
  })
  const results = await Promise.all(
    range(100).map((n) =>
      poller.poll({
        namespace: `/${n}`,
        id: `${n}`,
        members: () => ['live', 'silent'],
        maySkip: (_, { overdueMs }) => overdueMs >= 100,
      }),
    ),
  )
  t.deepEqual(queried, ['live', 'silent'])
  t.deepEqual(
    results.map(({ holder, outcome }) => holder ?? outcome),
    range(100).map((n) => (n === 7 ? 'live' : 'skipped')),
  )
})

test('a server that lags neither repeats packets nor uses its outdated session', async (t) => {
  const { start } = await fleet(t, 2)
  const [a, b] = [await start(), await start()]
  const [user, bystander] = [await ChatUser.connect(t, b), await ChatUser.connect(t, b)]
  await mail(a, 'busy', 0)
  const catchUp = b.lag()
  t.true(await user.move(a))
  user.remote.join('new')
  t.true(await user.move(b))
  t.true(user.remote.rooms.has('new'))
  t.true(await user.move(a))
  a.io.emit('mail', 1)
  await user.received()
  await user.disconnect()
  a.io.emit('mail', 2)
  t.true(await user.move(b))
  t.true(await user.move(b))
  catchUp()
  await mail(a, 'room', 3)
  for (const one of [user, bystander]) t.deepEqual(await one.received(), [1, 2, 3])
})

test('packets that arrive during a middleware are replayed, also after an interrupted reconnect', async (t) => {
  const { start } = await fleet(t, 2)
  const [a, b] = [await start(), await start({ skipMiddlewares: false })]
  const user = await ChatUser.connect(t, a)
  await user.disconnect()
  await mail(a, 'room', 0)
  let attempts = 0
  b.io.use(async (socket, next) => {
    await mail(a, 'room', ++attempts)
    if (attempts === 1) socket.conn.close(true)
    next()
  })
  user.dial(b)
  await once(user.socket.io as never, 'close')
  t.true(await user.move(b))
  t.deepEqual(await user.received(), [0, 1, 2])
})

test('an abandoned reconnect that is still in a middleware does not cut off the next one', async (t) => {
  const { start } = await fleet(t, 1)
  const a = await start({ skipMiddlewares: false })
  const user = await ChatUser.connect(t, a)
  await user.disconnect()
  let finishFirst: (() => void) | undefined
  a.io.use((socket, next) => {
    if (finishFirst !== undefined) return next()
    finishFirst = next
    socket.conn.close(true)
  })
  user.dial(a)
  await once(user.socket.io as never, 'close')
  await user.move(a)
  finishFirst?.()
  await user.received()
  await mail(a, 'room', 1)
  t.deepEqual(await user.received(), [1])
})

test('a replay has the arguments of each emit, even if the application changes them afterwards', async (t) => {
  const { start } = await fleet(t, 2)
  const [a, b] = [await start(), await start()]
  const users = [await ChatUser.connect(t, a), await ChatUser.connect(t, b)]
  for (const user of users) await user.disconnect()
  const state = { scores: [0], bytes: Buffer.alloc(1) }
  for (const n of [1, 2, 3]) {
    state.scores[0] = n
    a.io.emit('mail', Object.assign(state, { bytes: state.bytes.fill(n) }))
  }
  const sent = [1, 2, 3].map((n) => ({ scores: [n], bytes: Buffer.of(n) }))
  await settle(a)
  for (const user of users) t.deepEqual([await user.move(user.at), await user.received()], [true, sent])
})

test("the replay of a parent namespace's emit has only the offset of its own namespace", async (t) => {
  const { start } = await fleet(t, 1)
  const a = await start()
  const parent = a.io.of(/^\/team/).on('connection', (socket) => {
    if (!socket.recovered) socket.join('news') ?? socket.emit('welcome')
  })
  for (const name of ['/team1', '/team2']) a.io.of(name)
  const socket = connect(`${a.url}/team1`, { transports: ['websocket'], forceNew: true, reconnection: false })
  t.teardown(() => socket.disconnect())
  const counts: number[] = []
  socket.on('mail', (...all) => counts.push(all.length))
  await once(socket as never, 'welcome')
  for (const _ of range(2)) {
    socket.io.engine.close()
    await until(() => a.io.of('/team1').sockets.size === 0)
    parent.to('news').emit('mail', 1)
    await once(socket.connect() as never, 'connect')
    t.true(socket.recovered)
  }
  t.deepEqual(counts, [2, 2])
})

test('a lagging server repeats no packet to a client that has left the room of its own ID', async (t) => {
  const { start } = await fleet(t, 2)
  const [a, b] = [await start(), await start()]
  const user = await ChatUser.connect(t, a)
  const catchUp = b.lag()
  a.io.to('room').emit('mail', 1)
  await user.received()
  t.true(await user.move(b))
  user.remote.leave(user.remote.id)
  catchUp()
  await mail(a, 'room', 2)
  t.deepEqual(await user.received(), [1, 2])
})

for (const isNew of [false, true]) {
  test(`a server that closes during a middleware does not take a ${isNew ? 'new' : 'restored'} session`, async (t) => {
    const { start } = await fleet(t, 3)
    const [a, b, c] = [await start(), await start({ skipMiddlewares: false }), await start()]
    const user = await ChatUser.connect(t, a)
    await user.disconnect()
    if (isNew) Object.assign(user.socket, { _pid: undefined })
    b.io.use((_, next) => {
      void b.close()
      next()
    })
    let connects = 0
    user.socket.on('connect', () => connects++)
    user.dial(b)
    await once(user.socket.io as never, 'close')
    await mail(a, 'room', 1)
    t.deepEqual([connects, await user.move(c), await user.received()], [0, !isNew, isNew ? [] : [1]])
  })
}

test('a client that leaves all its rooms stays connected, and recovers', async (t) => {
  const { start } = await fleet(t, 2)
  const [a, b] = [await start(), await start()]
  const user = await ChatUser.connect(t, a)
  for (const [index, to] of [b, a].entries()) {
    const { remote } = user
    leaveAll(remote)
    remote.join(`${index}`)
    t.is(remote.conn.readyState, 'open')
    await user.disconnect()
    await mail(a, 'room', 'left')
    await mail(a, `${index}`, index)
    t.true(await user.move(to))
  }
  t.deepEqual(await user.received(), [0, 1])
})

test('a client misses what is sent to a room after a middleware has removed it', async (t) => {
  const { start } = await fleet(t, 2)
  const [a, b] = [await start(), await start({ skipMiddlewares: false })]
  const user = await ChatUser.connect(t, a)
  user.remote.join('staff')
  b.io.use(async (socket, next) => {
    leaveAll(socket)
    socket.join(['room', 'muted'])
    for (const server of [a, b]) {
      server.io.except('muted').emit('mail', 'not for the muted')
      for (const room of ['staff', 'room', socket.id]) await mail(server, room, room)
    }
    next()
  })
  t.true(await user.move(b))
  const expected = ['room', user.socket.id, 'room', user.socket.id]
  t.deepEqual(await user.received(), expected)
  t.true(await user.move(a))
  t.deepEqual(await user.received(), expected)
})

test('a middleware can reset the rooms of a recovered client, or reject it once', async (t) => {
  const { start } = await fleet(t, 1)
  const a = await start({ skipMiddlewares: false })
  const user = await ChatUser.connect(t, a)
  await user.disconnect()
  await mail(a, 'room', 1)
  let attempts = 0
  a.io.use((socket, next) => {
    leaveAll(socket)
    socket.join('public')
    setImmediate(next, ++attempts === 1 ? new Error('rejected') : undefined)
  })
  user.dial(a)
  await once(user.socket as never, 'connect_error')
  user.socket.disconnect()
  user.dial(a)
  await Promise.race([once(user.socket as never, 'connect'), once(user.socket.io as never, 'close')])
  t.true(user.socket.connected && user.socket.recovered)
  t.deepEqual([...user.remote.rooms], ['public', user.socket.id])
  t.deepEqual(await user.received(), [1])
})

test('a reconnect that empties and removes its dynamic namespace continues in the new one', async (t) => {
  const { start } = await fleet(t, 1)
  const { io, url } = await start({ requestsTimeout: 600_000 })
  io._opts.cleanupEmptyChildNamespaces = true
  const parent = io.of(/^\/team/).on('connection', (socket) => socket.emit('welcome'))
  const join = async (state = {}): Promise<Record<string, unknown>> => {
    const socket = connect(`${url}/team`, {
      transports: ['websocket'],
      forceNew: true,
      reconnectionDelay: 10,
    })
    t.teardown(() => socket.disconnect())
    await once(Object.assign(socket, state) as never, 'welcome')
    socket.io.reconnection(false)
    return socket as never
  }
  const { _pid, _lastOffset } = await join()
  const second = await join({ _pid, _lastOffset })
  parent.emit('mail', 1)
  t.is((await once(second as never, 'mail'))[0], 1)
})

test('a reconnect is aborted if missed packets are evicted during a middleware', async (t) => {
  const { start } = await fleet(t, 1)
  const a = await start({ skipMiddlewares: false, recoveryBytesMax: 2_000 })
  const user = await ChatUser.connect(t, a)
  await user.disconnect()
  a.io.use((_, next) => void mail(a, 'room', ...range(20)).then(() => next()))
  user.dial(a)
  await once(user.socket.io as never, 'close')
  t.is(a.io.sockets.sockets.size, 0)
  t.false(await user.move(a))
})

test('a client that reconnects to a closing server keeps its session', async (t) => {
  const { start } = await fleet(t, 2)
  const [a, b] = [await start(), await start()]
  const user = await ChatUser.connect(t, a)
  // An unanswered request keeps the server in its closing phase.
  const asked = once(b.io, 'wait')
  a.io.serverSideEmit('wait', () => {})
  const [answer] = await asked
  await user.disconnect()
  const closed = a.io.sockets.adapter.close()
  a.io.engine.on('connection', (connection) => connection.on('data', () => answer()))
  user.dial(a)
  await closed
  await a.close()
  t.true(await user.move(b))
})

test('a packet that overtakes an own packet is not repeated', async (t) => {
  const { tc, start } = await fleet(t, 2)
  const [a, b] = [await start(), await start()]
  const user = await ChatUser.connect(t, a)
  const arrived = new Promise((resolve) => tc.clusters[0]?.subscribe('barrier', resolve))
  const catchUp = a.lag()
  b.io.emit('mail', 'remote')
  tc.clusters[1]?.broadcast('barrier', 0)
  await arrived
  a.io.emit('mail', 'own')
  catchUp()
  await until(() => user.mail.length === 2)
  t.true(await user.move(a))
  t.deepEqual((await user.received()).toSorted(), ['own', 'remote'])
})

test('clients of busy and quiet rooms get each packet once and in order, while servers are replaced', async (t) => {
  const { start } = await fleet(t, 4)
  const servers = [await start(), await start(), await start()]
  const pick = (n: number): ChatServer => servers[n % servers.length] as ChatServer
  const users = await Promise.all(range(12).map((n) => ChatUser.connect(t, pick(n), `${n % 4}`)))
  const sent: string[][] = [[], [], [], []]
  let count = 0
  const chatter = setInterval(() => {
    for (const { io, url } of servers) {
      const room = [50, 7, 1].findIndex((every) => count % every === 0)
      const text = `${url} ${count++}`
      sent[room]?.push(text)
      io.to(`${room}`).emit('mail', text)
    }
  }, 10)
  t.teardown(() => clearInterval(chatter))
  for (const round of range(5)) {
    if (round < 4) servers.push(await start())
    // The last round scales down to one server.
    const closed = servers.splice(0, round < 4 ? 1 : 2).map(({ close }) => close())
    t.false((await Promise.all(users.map((user, n) => user.move(pick(n + round))))).includes(false))
    await Promise.all(closed)
  }
  clearInterval(chatter)
  const senderOf = (text: unknown): string => String(text).split(' ')[0] ?? ''
  const bySender = (all: unknown[] = []) => all.toSorted((a, b) => senderOf(a).localeCompare(senderOf(b)))
  for (const [n, user] of users.entries()) t.deepEqual(bySender(await user.received()), bySender(sent[n % 4]))
})
