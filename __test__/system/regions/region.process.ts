// The members of one region. Each opens every feature with default options, and offers its calls by name.
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer as createHttpServer } from 'node:http'
import { type AddressInfo, createServer, type Server as TcpServer } from 'node:net'
import { promisify } from 'node:util'
import { getHeapStatistics } from 'node:v8'
import * as hocuspocus from '@hocuspocus/server'
import { Aedes } from 'aedes'
import { connectAsync } from 'mqtt'
import { lastValueFrom, range, toArray } from 'rxjs'
import { Server } from 'socket.io'
import { io as connectSocket } from 'socket.io-client'
import { cache, nextUseCacheHandler } from '../../../ts/cache/index.ts'
import { counters } from '../../../ts/counters/index.ts'
import { Cluster, type ClusterOptions } from '../../../ts/index.ts'
import { hearsayStorage } from '../../../ts/integrations/better-auth.ts'
import { HearsaySessions } from '../../../ts/integrations/express-session.ts'
import { HearsayPubSub } from '../../../ts/integrations/graphql-subscriptions.ts'
import { HearsayDocuments } from '../../../ts/integrations/hocuspocus.ts'
import { HearsayEmitter, HearsayPersistence } from '../../../ts/integrations/mqemitter.ts'
import { HearsayClient, HearsayServer } from '../../../ts/integrations/nestjs-microservices.ts'
import { runCoordinator } from '../../../ts/integrations/node-cron.ts'
import { HearsayEvents, resumableStream } from '../../../ts/integrations/pubsub.ts'
import { HearsayStore } from '../../../ts/integrations/rate-limit.ts'
import { createAdapter } from '../../../ts/integrations/socket-io.ts'
import { hearsayDriver } from '../../../ts/integrations/unstorage.ts'
import { presence } from '../../../ts/presence/index.ts'
import { answer } from '../../support/calls.mjs'

/** Text of this length that does not compress well. */
const textOf = (bytes: number): string => randomBytes(bytes).toString('base64').slice(0, bytes)

function coreCalls(cluster: Cluster) {
  const { state } = cluster
  const { name } = cluster.self
  const views = counters(cluster, 'views')
  const online = presence(cluster)
  const users = cache(cluster, 'users', { ttlMs: 3_600_000, load: () => textOf(100) })
  const received: unknown[] = []
  let [deaths, terms] = [0, 0]
  cluster.on('memberDied', () => deaths++)
  cluster.subscribe('news', (text) => received.push(text))
  cluster.respond('name', () => name)
  return {
    async ready(members: number) {
      await cluster.ready({ members, timeoutMs: 90_000 })
      await online.ready
    },
    report: () => ({ deaths, problems: cluster.health().problems, fallbacks: cluster.metrics().fallbacks }),
    leave: () => cluster.leave(),
    set: (key: string) => void state.set(key, textOf(100)),
    spread: (key: string) => state.spread(key, { version: state.set(key, textOf(100)).version }),
    import(prefix: string, kilobytes: number) {
      for (let i = 0; i < kilobytes; i++) state.set(prefix + i, textOf(1_000))
    },
    countKeys: (prefix: string) => state.keys({ prefix }).length,
    lock: (key: string) => cluster.lock(key, ({ token }) => token),
    lead: () =>
      void cluster.lead(
        'task',
        ({ signal }) =>
          new Promise((resolve) => {
            terms++
            signal.addEventListener('abort', resolve)
          }),
      ),
    terms: () => terms,
    update: (key: string) => state.update(key, (count = 0) => count + 1),
    claim: (key: string) => cluster.claim(key),
    broadcast: (text: string) => cluster.broadcast('news', text).reached(),
    received: () => received,
    request: (member: string) => cluster.request(member, 'name'),
    requestAny: () => cluster.request({ tags: {} }, 'name'),
    requestNear: () => cluster.request({ tags: {} }, 'name', null, { prefer: 'near' }),
    async query() {
      const names: unknown[] = []
      for await (const { value, error } of cluster.query('name')) if (error === undefined) names.push(value)
      return names
    },
    count: (key: string) => views.add(key),
    counted: (key: string) => views.get(key),
    enter: (user = name) => void online.add('lobby', user),
    online: () => online.count('lobby'),
    cacheGet: (key: string) => users.get(key),
    cacheSet: (key: string, value: string) => users.set(key, value),
    cacheDelete: (key: string) => users.delete(key),
  }
}

function integrationCalls(cluster: Cluster, io: Server) {
  const sessions = new HearsaySessions(cluster)
  const limiter = new HearsayStore(cluster)
  limiter.init({ windowMs: 3_600_000 })
  io.on('name', (reply) => reply(cluster.self.name))
  const items = hearsayDriver({ cluster })
  const auth = hearsayStorage(cluster)
  const mqtt = new HearsayPersistence(cluster)
  const events = new HearsayEvents<Record<string, string>>(cluster)
  const { publisher } = resumableStream(cluster)
  const extensions = [new HearsayDocuments(cluster, hocuspocus)]
  const documents = new hocuspocus.Hocuspocus({ extensions, quiet: true })
  const firstEvent = async (from: AsyncIterable<[string, string]>) => {
    for await (const event of from) return event
    throw new Error('the subscription closed without an event')
  }
  return {
    login: (id: string, bytes = 100) =>
      promisify<string, object, void>(sessions.set.bind(sessions))(id, { data: textOf(bytes) }),
    logout: (id: string) => promisify(sessions.destroy).call(sessions, id),
    hasSession: async (id: string) => (await promisify(sessions.get).call(sessions, id)) !== null,
    hit: async (key: string) => (await limiter.increment(key)).totalHits,
    emitToRoom: (room: string) => io.to(room).emit('news'),
    fetchSockets: async () => (await io.fetchSockets()).length,
    serverSideEmit: (): Promise<string[]> => io.serverSideEmitWithAck('name'),
    setItem: (key: string) => items.setItem(key, 'stored'),
    hasItem: (key: string) => items.hasItem(key),
    createVerification: (key: string) => auth.set(`verification:${key}`, 'valid', 3_600),
    useVerification: (key: string) => auth.getAndDelete(`verification:${key}`),
    mqttSubscribe: (id: string) => mqtt.addSubscriptions({ id }, [{ topic: 'news', qos: 1 }]),
    mqttSubscriptions: async (id: string) => (await mqtt.subscriptionsByClient({ id })).length,
    startStream: (key: string) => publisher.incr(key),
    /** Publishes two events, and returns the ID of the first. */
    async publishEvents(topic: string) {
      const first = firstEvent(events.subscribe(topic))
      for (const text of ['first', 'second']) events.publish(topic, text)
      return (await first)[0]
    },
    resumeEvents: async (topic: string, lastEventId: string) =>
      (await firstEvent(events.subscribe(topic, { lastEventId })))[1],
    /** Opens a document and appends text. Returns the length that the document had when it was loaded. */
    async appendToDocument(name: string, bytes: number) {
      let length = 0
      await (await documents.openDirectConnection(name)).transact((document) => {
        length = document.getText().length
        document.getText().insert(length, textOf(bytes))
      })
      return length
    },
  }
}

async function listen(server: TcpServer): Promise<string> {
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return `127.0.0.1:${(server.address() as AddressInfo).port}`
}

/** Integrations that deliver messages to clients. The benchmark does not connect these clients. */
function clientCalls(cluster: Cluster, io: Server) {
  const graphql = new HearsayPubSub(cluster)
  const received = { socketIo: [] as string[], mqtt: [] as string[], graphql: [] as string[] }
  let device: Awaited<ReturnType<typeof connectAsync>>
  return {
    async connectClients() {
      await graphql.subscribe('chat', (text) => received.graphql.push(text))

      const http = createHttpServer()
      io.attach(http).on('connection', (socket) => socket.join('chat'))
      const browser = connectSocket(`http://${await listen(http)}`, { transports: ['websocket'] })
      browser.on('chat', (text) => received.socketIo.push(text))
      await new Promise<void>((resolve) => browser.once('connect', resolve))

      const broker = await Aedes.createBroker({
        mq: new HearsayEmitter(cluster),
        persistence: new HearsayPersistence(cluster),
      })
      device = await connectAsync(`mqtt://${await listen(createServer(broker.handle))}`, {
        clientId: cluster.self.name,
        clean: false,
      })
      device.on('message', (_, payload) => received.mqtt.push(String(payload)))
      await device.subscribeAsync('chat', { qos: 2 })
    },
    async publishToClients(text: string) {
      io.to('chat').emit('chat', text)
      await graphql.publish('chat', text)
      await device.publishAsync('chat', text, { qos: 2 })
    },
    receivedByClients: () => received,
  }
}

function frameworkCalls(cluster: Cluster) {
  const cron = runCoordinator(cluster, { noOverlap: true })
  const next = nextUseCacheHandler(async () => ({ cluster, pages: cache(cluster, 'pages') }))
  const service = new HearsayServer(cluster)
  service.addHandler(`count on ${cluster.self.name}`, async (count: number) => range(1, count))
  service.listen(() => {})
  const client = new HearsayClient(cluster)
  return {
    shouldRun: (task: string) => cron.shouldRun(`${task}:2026-01-31T00:00:00.000Z`, 60_000),
    revalidate: (tag: string) => next.updateTags([tag]),
    isRevalidated: async (tag: string) => (await next.getExpiration([tag])) > 0,
    countOn: (member: string, count: number) =>
      lastValueFrom(client.send(`count on ${member}`, count).pipe(toArray())),
  }
}

export type Calls = ReturnType<typeof coreCalls> &
  ReturnType<typeof clientCalls> &
  ReturnType<typeof frameworkCalls> &
  ReturnType<typeof integrationCalls>

const members = new Map<number, Calls>()
const clusters = new Map<number, Cluster>()

async function join(index: number, options: ClusterOptions): Promise<void> {
  clusters.set(index, await Cluster.start(options))
}

function open(index: number): void {
  const cluster = clusters.get(index) as Cluster
  const io = new Server({ adapter: createAdapter(cluster) })
  members.set(index, {
    ...coreCalls(cluster),
    ...integrationCalls(cluster, io),
    ...clientCalls(cluster, io),
    ...frameworkCalls(cluster),
  })
}

answer({
  join,
  open,
  start: (index: number, options: ClusterOptions) => join(index, options).then(() => open(index)),
  async untilReady(count: number) {
    await Promise.all(
      [...clusters.values()].map((cluster) => cluster.ready({ members: count, timeoutMs: 90_000 })),
    )
  },
  /** Resident bytes without the free part of the JavaScript heap, which grows and shrinks by itself. */
  memoryInUse() {
    globalThis.gc?.()
    const kilobytes = Number(/RssAnon:\s*(\d+)/.exec(readFileSync('/proc/self/status', 'utf8'))?.[1])
    const heap = getHeapStatistics()
    return 1024 * kilobytes - heap.total_physical_size + heap.used_heap_size
  },
  use: (index: number, name: keyof Calls, args: unknown[]) =>
    Reflect.apply((members.get(index) as Calls)[name], undefined, args),
  sentBytes: () => Number(readFileSync('/sys/class/net/wan/statistics/tx_bytes', 'utf8')),
})
