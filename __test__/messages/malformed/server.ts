import { once } from 'node:events'
import { createServer } from 'node:http'
import { type AddressInfo, createServer as createTcpServer } from 'node:net'
import { promisify } from 'node:util'
import * as hocuspocus from '@hocuspocus/server'
import { Aedes } from 'aedes'
import { connectAsync } from 'mqtt'
import { createResumableStreamContext } from 'resumable-stream/generic'
import { lastValueFrom, of } from 'rxjs'
import { Server } from 'socket.io'
import { io as connect } from 'socket.io-client'
import { cache } from '../../../ts/cache/index.ts'
import { nextUseCacheHandler } from '../../../ts/cache/next/use-cache.ts'
import type { Cluster } from '../../../ts/index.ts'
import { HearsaySessions } from '../../../ts/integrations/express-session.ts'
import { HearsayPubSub } from '../../../ts/integrations/graphql-subscriptions.ts'
import { HearsayDocuments } from '../../../ts/integrations/hocuspocus.ts'
import { HearsayEmitter, HearsayPersistence } from '../../../ts/integrations/mqemitter.ts'
import { HearsayClient, HearsayServer } from '../../../ts/integrations/nestjs-microservices.ts'
import { eventTarget, HearsayEvents, resumableStream } from '../../../ts/integrations/pubsub.ts'
import { HearsayStore } from '../../../ts/integrations/rate-limit.ts'
import { createAdapter } from '../../../ts/integrations/socket-io.ts'
import { queryLocks } from '../../../ts/operation/operator/query.ts'
import { presence } from '../../../ts/presence/index.ts'

export interface Everything {
  /**
   * Calls into each integration that send messages or read the writes of other members. `round` makes their
   * keys unique.
   */
  uses: Record<string, (round: number) => unknown>
  close(): Promise<void>
}

/** The IDs of all Socket.IO servers, which clients send when they recover a session. */
const uids: string[] = []

/** resumable-stream throws its own error if the writer takes a second to respond, as on a busy machine. */
function ignoreAckTimeout(error: Error): undefined {
  if (error.message !== 'Timeout waiting for ack') throw error
}

/**
 * Opens every integration on a member, with real clients. An integration that listens on a topic must be
 * added here.
 */
export async function openEverything(cluster: Cluster): Promise<Everything> {
  const { name } = cluster.self

  const http = createServer().listen(0, '127.0.0.1')
  await once(http, 'listening')
  const adapter = createAdapter(cluster, { requestsTimeout: 1_000 })
  const io = new Server(http, { adapter, connectionStateRecovery: {} })
  io.on('connection', (socket) => socket.join('room')).on('ask', (ack) => typeof ack === 'function' && ack(1))
  uids.push((io.sockets.adapter as unknown as { uid: string }).uid)
  const url = `http://127.0.0.1:${(http.address() as AddressInfo).port}`
  const sockets = [0, 1].map(() =>
    connect(url, { transports: ['websocket'], forceNew: true, reconnection: false }),
  )
  await Promise.all(sockets.map((socket) => once(socket as never, 'connect')))
  sockets[0]?.on('ask', (ack) => typeof ack === 'function' && ack(1))
  // This session is handed over when the server closes.
  sockets[1]?.io.engine.close()
  // Without recovery each room is a topic.
  const plain = new Server(createServer(), { adapter: createAdapter(cluster, { name: 'plain' }) })
  plain.of('/').adapter.addAll('id', new Set(['room']))

  const persistence = new HearsayPersistence(cluster)
  const mq = new HearsayEmitter(cluster)
  const aedes = await Aedes.createBroker({ mq, persistence })
  const tcp = createTcpServer(aedes.handle).listen(0, '127.0.0.1')
  await once(tcp, 'listening')
  const login = (clientId: string) =>
    connectAsync(
      `mqtt://127.0.0.1:${(tcp.address() as AddressInfo).port}`,
      {
        ...{ clientId, clean: false, reconnectPeriod: 0 },
        will: { topic: 'gone', payload: Buffer.from(name) },
      },
      // Reject if the broker closes the connection.
      false,
    )
  const mqtt = (await login(name)).on('error', () => {})
  const closed = new Promise<void>((resolve) => mqtt.once('close', resolve))
  await mqtt.subscribeAsync('rooms/#', { qos: 2 })

  const events = new HearsayEvents(cluster)
  const read = async (topic: string, lastEventId?: string): Promise<void> => {
    for await (const _ of events.subscribe(topic, { lastEventId }));
  }
  read('room').catch((error) => error.name === 'AbortError' || Promise.reject(error))
  const target = eventTarget(cluster)
  target.addEventListener('event', () => {})
  const pubsub = new HearsayPubSub(cluster)
  await pubsub.subscribe('trigger', () => {})
  const channels = resumableStream(cluster)
  const streams = createResumableStreamContext({ waitUntil: null, ...channels })
  await streams.createNewResumableStream(name, () => new ReadableStream())

  const documents = new hocuspocus.Hocuspocus({ extensions: [new HearsayDocuments(cluster, hocuspocus)] })
  const connection = await documents.openDirectConnection('doc', { user: name })

  const service = new HearsayServer(cluster)
  service.addHandler('sum', async () => of(1, 2))
  service.addHandler('created', async () => {}, true)
  service.listen(() => {})
  const client = new HearsayClient(cluster, { timeoutMs: 1_000 })

  const online = presence(cluster)
  online.watch('room', () => {})
  const pages = cache(cluster, 'pages', { timeoutMs: 1_000 })
  const next = nextUseCacheHandler(async () => ({ cluster, pages }))
  await next.getExpiration([])
  const sessions = new HearsaySessions(cluster)
  const limits = new HearsayStore(cluster)
  limits.init({ windowMs: 60_000 })

  const uses: Everything['uses'] = {
    emit: () => [io.to('room').emit('said', { bytes: Buffer.of(1) }), plain.to('room').emit('said', 1)],
    ack: () => io.timeout(200).emit('ask', () => {}),
    join: () => [io.socketsJoin('more'), io.socketsLeave('more'), io.in('none').disconnectSockets()],
    recover: () => Promise.all(uids.map((uid) => io.sockets.adapter.restoreSession('pid', `${uid} 0`))),
    fetchSockets: () => io.fetchSockets().catch(() => {}),
    serverSideEmit: () => io.serverSideEmit('ask', () => {}),
    // Payloads are the application's, and aedes disconnects a subscriber for one that is neither text nor
    // bytes.
    mqtt: (round) =>
      Promise.race([mqtt.publishAsync('rooms/1', `${round}`, { qos: 2, retain: true }), closed]),
    async mqttLogin() {
      const other = await login(`${name} away`)
      await other.subscribeAsync(['rooms/+', 'rooms/1'], { qos: 1 })
      await other.endAsync(true)
      await persistence.streamWill().toArray()
    },
    mqttParts: (round) => round === 0 && mq.emit({ topic: 'large', payload: Buffer.alloc(1_048_577) }),
    events: (round) => events.publish(`room${round % 2 ? '' : round + 1}`, { round }),
    replay: (round) =>
      void read(`room${round}`, '0').catch((error) => error.name === 'AbortError' || Promise.reject(error)),
    yoga: () => target.dispatchEvent({ type: 'event', detail: 1 }),
    graphql: () => pubsub.publish('trigger', 1 as never),
    streams: () =>
      Promise.all(
        cluster
          .members()
          .map(async (member) =>
            (await streams.resumeExistingStream(member.name).catch(ignoreAckTimeout))?.cancel(),
          ),
      ),
    document: () => connection.transact((document) => document.getText('t').insert(0, name)),
    cursor: (round) => connection.document?.awareness.setLocalState({ round }),
    message: () => lastValueFrom(client.send('sum', 1), { defaultValue: 0 }).catch(() => {}),
    event: () => lastValueFrom(client.emit('created', 1)),
    presence: (round) => [online.add('room', `${round}`, { name }), online.list('room')],
    async cache(round) {
      await pages.set(`${round}`, round, { tags: ['tag'] })
      await Promise.all([pages.get(`${round - 1}`), pages.deleteTag('tag')])
    },
    next: () => next.updateTags(['tag'], { expire: 1 }).then(() => next.getExpiration(['tag'])),
    async sessions(round) {
      await promisify(sessions.get).call(sessions, 'sid')
      await new Promise((resolve) => sessions.set('sid', { cookie: {} } as never, resolve))
      // A store sends a write directly only if its replication lags.
      const write = { sid: 'sid', ttlMs: 1_000, version: '0', at: 1, data: { cookie: {} } }
      await cluster.namespace('express-session').request(cluster.self.name, 'written', write)
      await promisify(sessions.destroy).call(sessions, `${round}`)
    },
    async limits(round) {
      await limits.resetAll()
      for (let i = 0; i < 10; i++) await limits.increment(`${round} ${i}`)
      await limits.resetKey(`${round} 0`)
    },
    claim: (round) => cluster.claim(`${round}`, { timeoutMs: 1_000 }),
    operator: () => queryLocks(cluster, 1_000),
  }

  return {
    uses,
    async close() {
      for (const socket of sockets) socket.close()
      await Promise.all([io.close(), plain.of('/').adapter.close(), mqtt.endAsync(true), service.close()])
      await new Promise<void>((resolve) => aedes.close(resolve))
      await persistence.destroy()
      tcp.close()
      documents.flushPendingStores()
      for (const document of documents.documents.values()) document.destroy()
    },
  }
}
