// The real-time integrations between this version and an older one: each works in both directions, and nothing is counted as malformed.

import { deepStrictEqual } from 'node:assert'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { createServer } from 'node:http'
import { createRequire } from 'node:module'
import { createServer as createTcpServer } from 'node:net'
import { join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import * as hocuspocus from '@hocuspocus/server'
import { connectAsync } from 'mqtt'
import { createResumableStreamContext } from 'resumable-stream/generic'
import { lastValueFrom, of, toArray } from 'rxjs'
import { Server } from 'socket.io'
import { io as connect } from 'socket.io-client'
import { until as wait } from '../../support/until.mjs'

const until = (what, holds) => wait(what, 30_000, async () => holds(), 5)

async function listening(server) {
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return server
}

/** Starts a member with all real-time integrations of the package in `root`. */
async function start(root, name, seeds) {
  const load = (path) => import(pathToFileURL(join(root, 'dist', path)).href)
  const cluster = await (await load('index.js')).Cluster.start({ name, cluster: 'upgrade-realtime', seeds })
  await cluster.ready()
  const { createAdapter } = await load('integrations/socket-io.js')
  const http = await listening(createServer())
  const io = new Server(http, { adapter: createAdapter(cluster), connectionStateRecovery: {} })
  const { HearsayEmitter, HearsayPersistence } = await load('integrations/mqemitter.js')
  const persistence = new HearsayPersistence(cluster)
  // Each release runs the aedes that it was tested with.
  const { Aedes } = createRequire(join(root, 'package.json'))('aedes')
  const aedes = await Aedes.createBroker({ mq: new HearsayEmitter(cluster), persistence })
  const tcp = await listening(createTcpServer(aedes.handle))
  const { HearsayDocuments } = await load('integrations/hocuspocus.js')
  const documents = new hocuspocus.Hocuspocus({ extensions: [new HearsayDocuments(cluster, hocuspocus)] })
  const { HearsayEvents, resumableStream } = await load('integrations/pubsub.js')
  const { HearsayClient, HearsayServer } = await load('integrations/nestjs-microservices.js')
  const service = new HearsayServer(cluster)
  service.addHandler(name, async (data) => of(data, name))
  service.listen(() => {})
  return {
    name,
    cluster,
    io,
    documents,
    persistence,
    url: `http://127.0.0.1:${http.address().port}`,
    login: (clientId) =>
      connectAsync(`mqtt://127.0.0.1:${tcp.address().port}`, { clientId, clean: false, reconnectPeriod: 0 }),
    events: new HearsayEvents(cluster),
    streams: createResumableStreamContext({ waitUntil: null, ...resumableStream(cluster) }),
    pubsub: new (await load('integrations/graphql-subscriptions.js')).HearsayPubSub(cluster),
    client: new HearsayClient(cluster),
    online: (await load('presence/index.js')).presence(cluster),
    async close() {
      await Promise.all([io.close(), new Promise((done) => aedes.close(done)), persistence.destroy()])
      tcp.close()
      await cluster.leave()
    },
  }
}

const CHECKS = {
  async 'Socket.IO'(from, to) {
    await until('both servers', async () => (await from.io.of('/').adapter.serverCount()) === 2)
    const socket = connect(to.url, { transports: ['websocket'], forceNew: true, auth: { user: 1 } })
    socket.on('ask', (bytes, ack) => ack(bytes.length))
    await once(socket, 'connect')
    deepStrictEqual((await from.io.in(socket.id).fetchSockets())[0].handshake.auth, { user: 1 })
    deepStrictEqual(await from.io.to(socket.id).timeout(30_000).emitWithAck('ask', Buffer.alloc(3)), [3])
    from.io.emit('said', 1)
    await once(socket, 'said')
    socket.io.engine.close()
    from.io.emit('said', 2)
    const missed = once(socket, 'said')
    socket.io.uri = from.url
    socket.io.opts.port = new URL(from.url).port
    deepStrictEqual([(await missed)[0], socket.recovered], [2, true])
    socket.close()
  },
  async MQTT(from, to) {
    const away = await from.login(`away ${from.name}`)
    await away.subscribeAsync(from.name, { qos: 2 })
    await away.endAsync()
    const sensor = await from.login('sensor')
    await sensor.publishAsync(from.name, 'queued', { qos: 2, retain: true })
    const queued = () => to.persistence.outgoingStream({ id: `away ${from.name}` }).toArray()
    deepStrictEqual(
      (await queued()).map(({ payload }) => `${payload}`),
      ['queued'],
    )
    deepStrictEqual((await to.persistence.createRetainedStream(from.name).toArray()).length, 1)
    const back = await to.login(`away ${from.name}`)
    await until('an empty queue', async () => (await queued()).length === 0)
    await Promise.all([back.endAsync(), sensor.endAsync()])
  },
  async Hocuspocus(from, to) {
    const write = (connection, text) =>
      connection.transact((document) => document.getText('t').insert(0, text))
    const writer = await from.documents.openDirectConnection(from.name, { user: 1 })
    await write(writer, 'b'.repeat(1_200_000))
    const reader = await to.documents.openDirectConnection(from.name, { user: 2 })
    await write(writer, 'a')
    await until('the text', () => reader.document.getText('t').length === 1_200_001)
    await Promise.all([writer.disconnect(), reader.disconnect()])
  },
  async events(from, to) {
    await from.events.publish(from.name, 1)
    const events = to.events.subscribe(from.name, { lastEventId: '0' })
    deepStrictEqual((await events.next()).value[1], 1)
    await from.events.publish(from.name, 2)
    deepStrictEqual((await events.next()).value[1], 2)
    await events.return()
  },
  async 'resumable streams'(from, to) {
    await from.streams.createNewResumableStream(
      from.name,
      () => new ReadableStream({ start: (out) => out.enqueue('text') }),
    )
    const reader = (await to.streams.resumeExistingStream(from.name)).getReader()
    deepStrictEqual((await reader.read()).value, 'text')
    await reader.cancel()
  },
  async 'GraphQL subscriptions'(from, to) {
    const heard = new Promise((hear) => to.pubsub.subscribe(from.name, hear))
    await from.pubsub.publish(from.name, { at: new Date(0) })
    deepStrictEqual(await heard, { at: new Date(0) })
  },
  async NestJS(from, to) {
    deepStrictEqual(await lastValueFrom(from.client.send(to.name, 1).pipe(toArray())), [1, to.name])
  },
  async presence(from, to) {
    from.online.add('room', from.name, { typing: true })
    await until('the person', () => to.online.get('room', from.name)?.meta.typing)
  },
}

/** `older` is the directory of the older package. */
export async function checkRealtime(older) {
  if (!existsSync(join(older, 'node_modules/socket.io-adapter'))) {
    throw new Error(`the host libraries of the integrations are missing: run npm run setup in ${older}`)
  }
  const old = await start(resolve(older), 'old', [])
  const current = await start(resolve(import.meta.dirname, '../../..'), 'new', [old.cluster.self.address])
  for (const check of Object.values(CHECKS)) {
    await check(old, current)
    await check(current, old)
  }
  deepStrictEqual(
    Object.entries(current.cluster.metrics().malformed).filter(([, count]) => count > 0),
    [],
  )
  await Promise.all([old.close(), current.close()])
  console.log(`older and new in both directions: ${Object.keys(CHECKS).join(', ')}`)
}
