// After `leave`, `lazyCluster` starts a new member. Integrations that only listen must move to that member
// too.

import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import * as hocuspocus from '@hocuspocus/server'
import test, { type ExecutionContext } from 'ava'
import { createPubSub } from 'graphql-yoga'
import { type Namespace, Server } from 'socket.io'
import { cache } from '../../ts/cache/index.ts'
import { type Cluster, lazyCluster } from '../../ts/index.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import { HearsayPubSub } from '../../ts/integrations/graphql-subscriptions.ts'
import { HearsayDocuments } from '../../ts/integrations/hocuspocus.ts'
import { HearsayEmitter } from '../../ts/integrations/mqemitter.ts'
import { instrument } from '../../ts/integrations/opentelemetry.ts'
import { eventTarget, HearsayEvents } from '../../ts/integrations/pubsub.ts'
import { HearsayStore } from '../../ts/integrations/rate-limit.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'
import { hearsayDriver } from '../../ts/integrations/unstorage.ts'
import { presence } from '../../ts/presence/index.ts'
import { ChatUser, chatServer } from '../support/socket-io.ts'
import { extendLeases, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'

extendLeases()

const timeoutMs = 60_000
const failureDetector = { patienceMs: 30_000 }
const PATIENT = { requestsTimeout: timeoutMs, heartbeatTimeout: 600_000 }
const peer = await startSteadyMember()
const lazy = lazyCluster({ bind: '127.0.0.1:0', seeds: [peer.self.address], failureDetector })
test.afterEach.always(() => lazy.leave())
test.after.always(() => peer.stop())

async function restart(): Promise<Cluster> {
  await lazy()
  await lazy.leave()
  const member = await lazy()
  await member.ready({ members: 2, timeoutMs })
  await until(() => peer.member(member.self.name))
  return member
}

async function openDocument(cluster: Cluster | typeof lazy, name: string) {
  const extensions = [new HearsayDocuments(cluster, hocuspocus, { timeoutMs })]
  const server = new hocuspocus.Hocuspocus({ extensions })
  const connection = await server.openDirectConnection(name)
  const text = connection.document?.getText('text')
  const append = (word: string) => connection.transact(() => text?.insert(text.length, word))
  return { server, connection, append, read: () => text?.toString() }
}

test.serial('subscribers and watchers keep receiving after the member is replaced', async (t) => {
  const received: unknown[] = []
  await new HearsayPubSub(lazy).subscribe('topic', (payload) => void received.push(payload))
  new HearsayEmitter(lazy).on('room/+', ({ topic }, done) => {
    received.push(topic)
    done()
  })
  const unwatch = await hearsayDriver({ cluster: lazy }).watch((event, key) =>
    received.push(`${event} ${key}`),
  )
  await restart()
  await new HearsayPubSub(peer).publish('topic', 'event')
  new HearsayEmitter(peer).emit({ topic: 'room/1' })
  // The watch resumes when the member has received the state.
  await hearsayDriver({ cluster: lazy }).getItem('item')
  await hearsayDriver({ cluster: peer }).setItem('item', '1')
  await until(() => received.length >= 3)
  t.deepEqual(received.sort(), ['event', 'room/1', 'update item'])
  unwatch()
})

test.serial('GraphQL subscriptions fail with their member, and new ones start its replacement', async (t) => {
  const [pubsub, yoga] = [new HearsayPubSub(lazy), createPubSub({ eventTarget: eventTarget(lazy) })]
  const subscribe = () => [pubsub.asyncIterableIterator('topic'), yoga.subscribe('topic')]
  async function receive(iterators: AsyncIterator<unknown>[]): Promise<void> {
    const events = Promise.all(iterators.map(async (one) => (await one.next()).value))
    await pubsub.publish('topic', 1)
    yoga.publish('topic', 2)
    t.deepEqual(await events, [1, 2])
  }
  const stopped = { code: 'ERR_HEARSAY_STOPPED' }
  const waiting = subscribe()
  await receive(waiting)
  await Promise.all([...waiting.map((one) => t.throwsAsync(one.next(), stopped)), lazy.leave()])

  // These have no pending read when their member stops.
  const busy = subscribe()
  await receive(busy)
  await lazy.leave()
  for (const one of busy) await t.throwsAsync(one.next(), stopped)
})

test.serial(
  'a Socket.IO client is disconnected when its member leaves, but not from the replacement',
  async (t) => {
    const [here, there] = [await chatServer(t, lazy as never), await chatServer(t, peer)]
    const old = await ChatUser.connect(t, here)
    await lazy.leave()
    await until(() => !old.socket.connected)
    const user = await ChatUser.connect(t, here)
    await until(async () => (await there.io.fetchSockets()).length === 1)
    there.io.emit('mail', 1)
    await until(() => user.mail.length > 0)
    t.true(user.socket.connected)
  },
)

test.serial('instrument() applies to a replacement member, unless it was stopped', async (t) => {
  const stop = instrument(lazy)
  const member = await restart()
  t.throws(() => instrument(member), { message: /already instrumented/ })
  stop()
  instrument(await restart())()
})

test.serial(
  'a Socket.IO server moves to a replacement member, and starts one for a request but not for close()',
  async (t) => {
    const [here, there] = [lazy, peer].map((cluster, n) =>
      new Server({ adapter: createAdapter(cluster, PATIENT) }).of('/').on('who', (answer) => answer(n)),
    ) as [Namespace, Namespace]
    await restart()
    await until(async () => (await there.adapter.serverCount()) === 2)
    t.deepEqual(await there.serverSideEmitWithAck('who'), [0])
    await lazy.leave()
    t.deepEqual(await here.serverSideEmitWithAck('who'), [1])
    await lazy.leave()
    const known = peer.members({ liveness: 'all' }).length
    await here.adapter.close()
    // `leave` waits for any start in progress.
    await lazy.leave()
    t.is(peer.members({ liveness: 'all' }).length, known)
  },
)

test.serial(
  'an open document catches up when opening another document starts a replacement member',
  async (t) => {
    const [here, there] = [await openDocument(lazy, 'notes'), await openDocument(peer, 'notes')]
    await lazy.leave()
    await there.append('1')
    const other = await here.server.openDirectConnection('other')
    await until(() => here.read() === '1')
    await here.append('2')
    await until(() => there.read()?.length === 2)
    t.is(there.read(), '12')
    await Promise.all([other, here.connection, there.connection].map((one) => one.disconnect()))
  },
)

/** Starts a member alone, and puts `word` into every feature that tracks its peers. */
async function startWithFeatures(t: ExecutionContext, name: string, word: string) {
  const cluster = await startSteadyMember({ name, failureDetector, logger: {} })
  const io = new Server({ adapter: createAdapter(cluster, PATIENT) }).on('who', (answer) => answer(word))
  const [pages, online] = [cache(cluster, 'pages', { timeoutMs }), presence(cluster, { graceMs: 0 })]
  const [events, limiter] = [new HearsayEvents(cluster), new HearsayStore(cluster, { timeoutMs })]
  const sessions = new HearsaySessions(cluster)
  const document = await openDocument(cluster, 'shared')
  t.teardown(async () => {
    await cluster.stop()
    await document.connection.disconnect()
  })
  limiter.init({ windowMs: 600_000 })
  online.add('room', word)
  events.publish('words', word)
  /** Returns the events that a new subscriber gets before one that it publishes itself. */
  const replay = async (): Promise<unknown[]> => {
    const [replayed, end] = [[] as unknown[], Math.random()]
    for await (const [, event] of events.subscribe('words', { lastEventId: '0' })) {
      if (replayed.push(event) === 1) events.publish('words', end)
      if (event === end) break
    }
    return replayed
  }
  await Promise.all([pages.set('page', word), document.append(word), replay()])
  await promisify<string, object, void>(sessions.set.bind(sessions))(word, { cookie: {} })
  return { word, cluster, io, pages, online, replay, limiter, sessions, document }
}

/** Drops a cluster's member events. The returned function reports that, as an overflowing queue does. */
function loseMemberEvents(cluster: Cluster): () => void {
  const { emit } = cluster
  cluster.emit = (...args: unknown[]) =>
    String(args[0]).startsWith('member') || Reflect.apply(emit, cluster, args)
  return () => {
    cluster.emit = emit
    cluster.emit('lagged', { source: 'events', dropped: 1 })
  }
}

for (const losesEvents of [false, true]) {
  test(`every feature meets a member that started apart, and its successor${losesEvents ? ', despite lost events' : ''}`, async (t) => {
    const a = await startWithFeatures(t, 'a', 'stays')
    for (const word of ['first', 'second']) {
      const b = await startWithFeatures(t, 'b', word)
      // Otherwise the two would still receive each other's earlier broadcasts.
      await sleep(1_100)
      const reports = losesEvents ? [a, b].map(({ cluster }) => loseMemberEvents(cluster)) : []
      await b.cluster.join([a.cluster.self.address], { timeoutMs })
      await until(() => a.cluster.member('b')?.id === b.cluster.self.id && b.cluster.size === 2)
      await a.cluster.state.setAndSpread('met', word)
      for (const report of reports) report()
      for (const [here, there] of [
        [a, b],
        [b, a],
      ] as const) {
        await until(async () => String(await here.io.serverSideEmitWithAck('who')) === there.word)
        await until(() => here.online.count('room') === 2 && here.online.get('room', there.word))
        await until(() => here.document.read()?.includes(there.word))
        await until(async () => (await here.replay()).includes(there.word))
        await until(() => promisify(here.sessions.get).call(here.sessions, there.word))
        await until(async () => (await here.pages.get('page')) === undefined)
      }
      await a.limiter.increment(word)
      t.is((await b.limiter.increment(word)).totalHits, 2)
      await b.cluster.stop()
    }
  })
}
