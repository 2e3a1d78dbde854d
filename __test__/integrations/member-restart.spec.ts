// After `leave`, `lazyCluster` starts a new member. Integrations that only listen must move to that member
// too.
import * as hocuspocus from '@hocuspocus/server'
import test from 'ava'
import { type Namespace, Server } from 'socket.io'
import { Cluster, lazyCluster } from '../../ts/index.js'
import { HearsayPubSub } from '../../ts/integrations/graphql-subscriptions.js'
import { HearsayDocuments } from '../../ts/integrations/hocuspocus.js'
import { HearsayEmitter } from '../../ts/integrations/mqemitter.js'
import { instrument } from '../../ts/integrations/opentelemetry.js'
import { createAdapter } from '../../ts/integrations/socket-io.js'
import { hearsayDriver } from '../../ts/integrations/unstorage.js'
import { until } from '../support/until.js'

const timeoutMs = 60_000
const failureDetector = { patienceMs: 30_000 }
const PATIENT = { requestsTimeout: timeoutMs, heartbeatTimeout: 600_000 }
const peer = await Cluster.start({ failureDetector })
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
