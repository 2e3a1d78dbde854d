// One small application for each export of each adapter, on the adapter's real host library.
import 'reflect-metadata'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type RequestListener, type ServerResponse } from 'node:http'
import { type AddressInfo, createServer as createTcpServer, type Server as TcpServer } from 'node:net'
import { inspect, promisify } from 'node:util'
import fastifyRateLimit from '@fastify/rate-limit'
import * as hocuspocus from '@hocuspocus/server'
import { Controller, type DynamicModule, Get, UseGuards } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import { EventPattern, MessagePattern } from '@nestjs/microservices'
import { ThrottlerGuard, ThrottlerModule } from '@nestjs/throttler'
import { WebSocketGateway, WebSocketServer } from '@nestjs/websockets'
import { metrics } from '@opentelemetry/api'
import { MeterProvider, MetricReader } from '@opentelemetry/sdk-metrics'
import { initTRPC, tracked } from '@trpc/server'
import { createHTTPHandler } from '@trpc/server/adapters/standalone'
import { Aedes } from 'aedes'
import { betterAuth } from 'better-auth'
import { memoryAdapter } from 'better-auth/adapters/memory'
import { createCache } from 'cache-manager'
// @ts-expect-error: its types are in a separate package
import express from 'express'
import { rateLimit } from 'express-rate-limit'
// @ts-expect-error: its types are in a separate package
import session from 'express-session'
import Fastify from 'fastify'
import { createPubSub, createSchema, createYoga } from 'graphql-yoga'
import { Keyv } from 'keyv'
import mqtt from 'mqtt'
import cron from 'node-cron'
import { createResumableStreamContext } from 'resumable-stream/generic'
import { BehaviorSubject, firstValueFrom, lastValueFrom, tap } from 'rxjs'
import { type Namespace, Server } from 'socket.io'
import { io as connectIo } from 'socket.io-client'
import { createStorage } from 'unstorage'
import { cache, KeyvStore, type NextUseCacheHandler, nextUseCacheHandler } from '../../../ts/cache/index.ts'
import { counters } from '../../../ts/counters/index.ts'
import { Cluster, type LazyCluster } from '../../../ts/index.ts'
import { hearsayStorage } from '../../../ts/integrations/better-auth.ts'
import { HearsaySessions } from '../../../ts/integrations/express-session.ts'
import { HearsayPubSub } from '../../../ts/integrations/graphql-subscriptions.ts'
import { HearsayDocuments } from '../../../ts/integrations/hocuspocus.ts'
import { HearsayEmitter, HearsayPersistence } from '../../../ts/integrations/mqemitter.ts'
import { HearsayModule } from '../../../ts/integrations/nestjs.ts'
import { HearsayClient, HearsayServer } from '../../../ts/integrations/nestjs-microservices.ts'
import { HearsayIoAdapter } from '../../../ts/integrations/nestjs-websockets.ts'
import {
  CacheHandler,
  getCluster,
  setCluster,
  shareTags,
  withHearsay,
} from '../../../ts/integrations/next.ts'
import { runCoordinator } from '../../../ts/integrations/node-cron.ts'
import { instrument } from '../../../ts/integrations/opentelemetry.ts'
import { eventTarget, HearsayEvents, resumableStream } from '../../../ts/integrations/pubsub.ts'
import { fastifyStore, HearsayStore, HearsayThrottlerStorage } from '../../../ts/integrations/rate-limit.ts'
import { RateLimiterHearsay } from '../../../ts/integrations/rate-limiter-flexible.ts'
import { createAdapter } from '../../../ts/integrations/socket-io.ts'
import { hearsayDriver } from '../../../ts/integrations/unstorage.ts'
import { presence } from '../../../ts/presence/index.ts'
import { Editor } from '../../support/hocuspocus.ts'
import { PATIENT } from '../../support/steady.ts'
import { until } from '../../support/until.ts'

export interface Context {
  source: Cluster | (() => Promise<Cluster>)
  /** Resolves with the member of `source`. */
  member(): Promise<Cluster>
  /** Another member, which keeps running. */
  peer: Cluster
  defer(cleanup: () => unknown): void
}

export interface Application {
  /** Calls whose caller gets a result or an error. */
  requests: Record<string, () => unknown>
  /** Calls from timers and event handlers, where an exception would crash the process. */
  commands?: Record<string, () => unknown>
  /** Connects a client that gets an event of `publish` or of the first command. Settles when it is disconnected. */
  connect?(onEvent: () => void): Promise<unknown>
}

export interface Host {
  /** The entry in the `exports` of package.json. */
  entry: string
  /** The exports of that entry which the application uses. */
  uses: string[]
  open(context: Context): Application | Promise<Application>
}

const LOOPBACK = '127.0.0.1'
const QUIET_NEST = { logger: false, abortOnError: false, forceCloseConnections: true } as const
const NO_LIMIT = 1_000_000

async function listen(context: Context, server: TcpServer): Promise<number> {
  context.defer(() => server.close())
  await once(server.listen(0, LOOPBACK), 'listening')
  return (server.address() as AddressInfo).port
}

async function serve(context: Context, handler: RequestListener): Promise<string> {
  const server = createServer(handler)
  context.defer(() => server.closeAllConnections())
  return `http://${LOOPBACK}:${await listen(context, server)}`
}

/** Rejects with the body of a failed response. */
async function request(
  url: string,
  init: { method?: string; headers?: object; body?: string } = {},
): Promise<Response> {
  // After a stall, the server could close an idle connection just as it is reused.
  const response = await fetch(url, { ...init, headers: { ...init.headers, connection: 'close' } })
  const text = await response.text()
  if (!response.ok) throw new Error(text)
  return response
}

/** Reads server-sent events until the response is over. Those of the applications say `news`. */
async function readEvents(url: string, onEvent: () => void): Promise<void> {
  const { body } = await fetch(url, { headers: { accept: 'text/event-stream', connection: 'close' } })
  for await (const chunk of body ?? []) if (Buffer.from(chunk).includes('"news"')) onEvent()
}

async function graphQlClient(
  context: Context,
  subscribe: () => unknown,
): Promise<Application['connect'] & {}> {
  const typeDefs = 'type Query { ok: Boolean } type Subscription { said: String }'
  const resolvers = { Subscription: { said: { subscribe, resolve: (text: string) => text } } }
  const yoga = createYoga({
    schema: createSchema({ typeDefs, resolvers: resolvers as never }),
    logging: false,
  })
  const url = await serve(context, yoga)
  return (onEvent) => readEvents(`${url}/graphql?query=subscription{said}`, onEvent)
}

function socketIoApplication(context: Context, url: string, namespace: Namespace): Application {
  return {
    requests: {
      fetchSockets: () => namespace.fetchSockets(),
      serverCount: () => namespace.adapter.serverCount(),
      serverSideEmitWithAck: () => namespace.serverSideEmitWithAck('ring'),
      emitWithAck: () => namespace.to('empty').timeout(PATIENT.timeoutMs).emitWithAck('ring'),
    },
    commands: {
      emit: () => namespace.emit('news'),
      serverSideEmit: () => namespace.serverSideEmit('news'),
      socketsJoin: () => namespace.socketsJoin('room'),
      socketsLeave: () => namespace.socketsLeave('room'),
      disconnectSockets: () => namespace.in('empty').disconnectSockets(),
      of: () => namespace.server.of(`/${randomUUID()}`).emit('news'),
    },
    async connect(onEvent) {
      const socket = connectIo(url, { transports: ['websocket'], forceNew: true, reconnection: false })
      context.defer(() => socket.close())
      await once(socket.on('news', onEvent) as never, 'connect')
      // A client reconnects by itself after this reason, but not after `io server disconnect`.
      await new Promise((resolve) =>
        socket.on('disconnect', (why) => why === 'transport close' && resolve(why)),
      )
    },
  }
}

const socketIo = (options: object): Host => ({
  entry: './socket.io',
  uses: ['createAdapter'],
  async open(context) {
    const http = createServer()
    const adapter = createAdapter(context.source, { name: randomUUID() })
    const io = new Server(http, { adapter, ...options })
    const url = `http://${LOOPBACK}:${await listen(context, http)}`
    context.defer(() => io.close())
    return socketIoApplication(context, url, io.sockets)
  },
})

type Session = { user?: string; save(callback: (error?: Error) => void): void }
type Route = (
  request: { session: Session },
  response: ServerResponse,
  next: (error: Error) => void,
) => unknown

function expressApplication(context: Context, middleware: unknown): Promise<string> {
  const routes: Record<string, Route> = {
    '/': (_request, response) => response.end(),
    '/login': ({ session }, response, next) =>
      Object.assign(session, { user: 'ada' }).save((error) => (error ? next(error) : response.end())),
    // This session is saved after the handler has returned.
    '/visit': ({ session }, response) => response.end(Object.assign(session, { user: 'guest' }).user),
  }
  const app = express().use(middleware)
  for (const [path, route] of Object.entries(routes)) app.get(path, route)
  app.use((error: { code: string }, _request: unknown, response: ServerResponse, _next: unknown) => {
    if (!response.headersSent) response.writeHead(500).end(error.code)
  })
  return serve(context, app)
}

async function readAll(items: AsyncIterable<unknown> | null): Promise<void> {
  for await (const _ of items ?? []);
}

const nestRoot = (metadata: Omit<DynamicModule, 'module'>): DynamicModule => ({
  module: class App {},
  ...metadata,
})

/** Applies decorators as functions, because the tests compile without them. */
function decorate(Class: { prototype: object }, methods: Record<string, MethodDecorator>): void {
  for (const [name, decorator] of Object.entries(methods))
    decorator(
      Class.prototype,
      name,
      Object.getOwnPropertyDescriptor(Class.prototype, name) as PropertyDescriptor,
    )
  Controller()(Class as never)
}

/** The calls of Next.js to a `'use cache'` handler. */
function useCacheApplication(handler: NextUseCacheHandler): Application {
  const times = { stale: 10, expire: 1_000, revalidate: 100 }
  const entry = async () => ({
    value: new Blob(['page']).stream(),
    tags: ['tag'],
    timestamp: Date.now(),
    ...times,
  })
  return {
    requests: { updateTags: () => handler.updateTags(['tag']) },
    // An error of these would fail a page.
    commands: {
      refreshTags: () => handler.refreshTags(),
      get: () => handler.get('page', []),
      set: () => handler.set('page', entry() as never),
      getExpiration: () => handler.getExpiration(['tag']),
    },
  }
}

export const HOSTS: Readonly<Record<string, Host>> = {
  'Socket.IO': socketIo({}),
  'Socket.IO with recovery': socketIo({ connectionStateRecovery: {} }),

  'GraphQL Yoga': {
    entry: './pubsub',
    uses: ['eventTarget'],
    async open(context) {
      const pubSub = createPubSub({ eventTarget: eventTarget(context.source) })
      return {
        requests: {},
        commands: { publish: () => pubSub.publish('said', 'news') },
        connect: await graphQlClient(context, () => pubSub.subscribe('said')),
      }
    },
  },

  'graphql-subscriptions': {
    entry: './graphql-subscriptions',
    uses: ['HearsayPubSub'],
    async open(context) {
      const pubsub = new HearsayPubSub(context.source)
      return {
        requests: {
          publish: () => pubsub.publish('said', 'news'),
          subscribe: async () => pubsub.unsubscribe(await pubsub.subscribe('other', () => {})),
        },
        commands: {
          async return() {
            const iterator = pubsub.asyncIterableIterator('other')
            iterator.next().catch(() => {})
            await iterator.return()
          },
        },
        connect: await graphQlClient(context, () => pubsub.asyncIterableIterator('said')),
      }
    },
  },

  tRPC: {
    entry: './pubsub',
    uses: ['HearsayEvents'],
    async open(context) {
      const events = new HearsayEvents(context.source)
      const { router, procedure } = initTRPC.create({
        errorFormatter: ({ shape, error }) => ({ ...shape, message: inspect(error.cause) }),
      })
      const say = procedure.mutation(() => events.publish('said', 'news'))
      const heard = procedure.subscription(async function* ({ signal }) {
        for await (const [id, text] of events.subscribe('said', { lastEventId: '0', signal }))
          yield tracked(id, text)
      })
      const url = await serve(context, createHTTPHandler({ router: router({ say, heard }) }))
      const post = { method: 'POST', headers: { 'content-type': 'application/json' }, body: '{}' }
      return {
        requests: { publish: () => request(`${url}/say`, post) },
        connect: (onEvent) => readEvents(`${url}/heard`, onEvent),
      }
    },
  },

  'resumable-stream': {
    entry: './pubsub',
    uses: ['resumableStream'],
    open({ source }) {
      const streams = createResumableStreamContext({ waitUntil: null, ...resumableStream(source) })
      return {
        requests: {
          hasExistingStream: () => streams.hasExistingStream('none'),
          async resumableStream() {
            const write = () => new Blob(['news']).stream().pipeThrough(new TextDecoderStream())
            await readAll(await streams.resumableStream(randomUUID(), write))
          },
        },
        async connect(onEvent) {
          const id = randomUUID()
          await streams.createNewResumableStream(
            id,
            () => new ReadableStream({ start: (to) => to.enqueue('news') }),
          )
          // The host gives the writer only a second to answer.
          const resume = (): ReturnType<typeof streams.resumeExistingStream> =>
            streams.resumeExistingStream(id).catch((error) => {
              if (!String(error).includes('Timeout waiting for ack')) throw error
              return resume()
            })
          for await (const _ of (await resume()) ?? []) onEvent()
        },
      }
    },
  },

  aedes: {
    entry: './mqemitter',
    uses: ['HearsayEmitter', 'HearsayPersistence'],
    async open(context) {
      const [mq, persistence] = [new HearsayEmitter(context.source), new HearsayPersistence(context.source)]
      const broker = await Aedes.createBroker({ mq, persistence })
      context.defer(() => promisify(broker.close).call(broker))
      const port = await listen(context, createTcpServer(broker.handle))
      const packet = {
        cmd: 'publish',
        topic: 'said',
        payload: 'news',
        qos: 1,
        retain: true,
        dup: false,
      } as const
      return {
        requests: { publish: () => promisify(broker.publish).call(broker, packet) },
        connect(onEvent) {
          const will = { topic: 'gone', payload: Buffer.from('bye') }
          const options = {
            host: LOOPBACK,
            port,
            clientId: randomUUID(),
            clean: false,
            reconnectPeriod: 0,
            will,
          }
          const client = mqtt.connect(options).on('message', onEvent)
          context.defer(() => client.end(true))
          client.on('error', () => {}).on('connect', () => client.subscribe('said', { qos: 1 }, () => {}))
          return new Promise<void>((resolve) => client.on('close', resolve))
        },
      }
    },
  },

  Hocuspocus: {
    entry: './hocuspocus',
    uses: ['HearsayDocuments'],
    async open({ source, defer }) {
      const database = { async onLoadDocument() {}, async onStoreDocument() {} }
      const extensions = [new HearsayDocuments(source, hocuspocus), database]
      const options = {
        port: 0,
        address: LOOPBACK,
        quiet: true,
        stopOnSignals: false,
        debounce: 0,
        extensions,
      }
      const server = new hocuspocus.Server(options)
      await server.listen()
      defer(() => server.destroy())
      const edit = async (name: string): Promise<void> => {
        const connection = await server.hocuspocus.openDirectConnection(name)
        await connection.transact((document) => {
          document.getText().insert(0, 'news')
          document.broadcastStateless('news')
        })
        await connection.disconnect()
      }
      return {
        requests: { publish: () => edit('notes'), 'edit a new document': () => edit(randomUUID()) },
        async connect(onEvent) {
          const { socket } = await Editor.open(server.address.port, 'notes')
          defer(() => socket.close())
          await new Promise((resolve) => {
            socket.addEventListener('close', resolve)
            socket.addEventListener('message', ({ data }) => {
              if (Buffer.from(data).includes('news')) onEvent()
              // The answer to a failed load.
              if (Buffer.from(data).includes('permission-denied')) resolve(data)
            })
          })
        },
      }
    },
  },

  presence: {
    entry: './presence',
    uses: ['presence'],
    async open({ member, peer }) {
      presence(peer).add('lobby', 'remote')
      const online = presence(await member(), { graceMs: 0 })
      return {
        requests: { ready: () => online.ready },
        commands: {
          async 'add, update and remove'() {
            const [id, joined] = [randomUUID(), new Set<string>()]
            const unwatch = online.watch('lobby', (changes) => {
              for (const person of changes.joined) joined.add(person.id)
            })
            const tab = online.add('lobby', id)
            await until(() => joined.has(id))
            tab.update('away')
            tab.remove()
            unwatch()
          },
          read: () => [online.list('lobby'), online.count('lobby')],
        },
        // Presence has no connection to close, but must not keep listing the people of other servers.
        async connect(onEvent) {
          await online.ready
          if (online.get('lobby', 'remote')) onEvent()
          await until(() => !online.get('lobby', 'remote'))
        },
      }
    },
  },

  'NestJS module': {
    entry: './nestjs',
    uses: ['HearsayModule'],
    async open({ member, defer }) {
      const imports = [HearsayModule.forRoot(member as LazyCluster, { delayMs: 0 })]
      const app = await NestFactory.createApplicationContext(nestRoot({ imports }), QUIET_NEST)
      defer(() => (app.close as (signal?: string) => Promise<void>)('SIGTERM'))
      return { requests: { inject: () => app.get(Cluster).state.get('key') } }
    },
  },

  'NestJS gateway': {
    entry: './nestjs-websockets',
    uses: ['HearsayIoAdapter'],
    async open(context) {
      class Gateway {
        declare server: Namespace
      }
      WebSocketGateway({ namespace: 'chat' })(Gateway)
      WebSocketServer()(Gateway.prototype, 'server')
      const app = await NestFactory.create(nestRoot({ providers: [Gateway] }), QUIET_NEST)
      context.defer(() => app.close())
      await app.useWebSocketAdapter(new HearsayIoAdapter(app, context.source)).listen(0, LOOPBACK)
      return socketIoApplication(context, `${await app.getUrl()}/chat`, app.get(Gateway).server)
    },
  },

  'NestJS microservice': {
    entry: './nestjs-microservices',
    uses: ['HearsayClient', 'HearsayContext', 'HearsayServer'],
    async open({ source, defer }) {
      class Service {
        answer(): string {
          return 'news'
        }
        stream(): BehaviorSubject<string> {
          return new BehaviorSubject('news')
        }
        notice(): void {}
      }
      decorate(Service, {
        answer: MessagePattern('answer'),
        stream: MessagePattern('stream'),
        notice: EventPattern('notice'),
      })
      const options = { ...QUIET_NEST, strategy: new HearsayServer(source, { gracePeriod: 1 }) }
      const service = await NestFactory.createMicroservice(nestRoot({ controllers: [Service] }), options)
      defer(() => service.close())
      await service.listen()
      const client = new HearsayClient(source, PATIENT)
      return {
        requests: {
          send: () => firstValueFrom(client.send('answer', 1)),
          emit: () => lastValueFrom(client.emit('notice', 1)),
        },
        connect: (onEvent) => lastValueFrom(client.send('stream', 1).pipe(tap(onEvent))),
      }
    },
  },

  'NestJS throttler': {
    entry: './rate-limit',
    uses: ['HearsayThrottlerStorage'],
    async open({ source, defer }) {
      class Pages {
        page(): void {}
      }
      UseGuards(ThrottlerGuard)(Pages)
      decorate(Pages, { page: Get() })
      const [throttlers, storage] = [[{ ttl: 60_000, limit: NO_LIMIT }], new HearsayThrottlerStorage(source)]
      const imports = [ThrottlerModule.forRoot({ throttlers, storage })]
      const app = await NestFactory.create(nestRoot({ imports, controllers: [Pages] }), QUIET_NEST)
      defer(() => app.close())
      app.useGlobalFilters({
        catch: (error, host) => host.switchToHttp().getResponse().status(500).end(error.code),
      })
      await app.listen(0, LOOPBACK)
      return { requests: { hit: async () => request(await app.getUrl()) } }
    },
  },

  'express-rate-limit': {
    entry: './rate-limit',
    uses: ['HearsayStore'],
    async open(context) {
      const store = new HearsayStore(context.source)
      const limiter = rateLimit({ limit: NO_LIMIT, skipSuccessfulRequests: true, store })
      const url = await expressApplication(context, limiter)
      return {
        requests: {
          hit: () => request(url),
          getKey: () => limiter.getKey('a'),
          resetKey: () => limiter.resetKey('a'),
          resetAll: () => store.resetAll(),
        },
      }
    },
  },

  '@fastify/rate-limit': {
    entry: './rate-limit',
    uses: ['fastifyStore'],
    async open({ source }) {
      const app = Fastify()
      await app.register(fastifyRateLimit, { max: NO_LIMIT, store: fastifyStore(source) })
      app.get('/', async () => 'page')
      async function hit(): Promise<void> {
        const { body } = await app.inject('/')
        if (body !== 'page') throw new Error(body)
      }
      return { requests: { hit } }
    },
  },

  'rate-limiter-flexible': {
    entry: './rate-limiter-flexible',
    uses: ['RateLimiterHearsay'],
    open({ source }) {
      const limiter = new RateLimiterHearsay({ storeClient: source, points: NO_LIMIT, duration: 60 })
      return {
        requests: {
          consume: () => limiter.consume('a'),
          penalty: () => limiter.penalty('a'),
          reward: () => limiter.reward('a'),
          get: () => limiter.get('a'),
          block: () => limiter.block('b', 1),
          set: () => limiter.set('b', 1, 1),
          delete: () => limiter.delete('b'),
        },
      }
    },
  },

  'express-session': {
    entry: './express-session',
    uses: ['HearsaySessions'],
    async open(context) {
      const store = new HearsaySessions(context.source)
      const options = { store, secret: 'secret', resave: false, saveUninitialized: false }
      const url = await expressApplication(context, session(options))
      const cookie = { originalMaxAge: 60_000 }
      return {
        requests: {
          async 'log in and return'() {
            const { headers } = await request(`${url}/login`)
            await request(url, { headers: { cookie: String(headers.get('set-cookie')?.split(';')[0]) } })
          },
          visit: () => request(`${url}/visit`),
          get: () => promisify(store.get).call(store, 'a'),
          all: () => promisify(store.all).call(store),
          ids: () => promisify(store.ids).call(store),
          length: () => promisify(store.length).call(store),
        },
        commands: {
          set: () => store.set('a', { cookie }),
          touch: () => store.touch('a', { cookie }),
          destroy: () => store.destroy('a'),
          clear: () => store.clear(),
        },
      }
    },
  },

  'better-auth': {
    entry: './better-auth',
    uses: ['hearsayStorage'],
    open({ source }) {
      const storage = hearsayStorage(source)
      const { api } = betterAuth({
        baseURL: 'http://localhost',
        secret: 'a secret for this test alone, 0123456789',
        logger: { disabled: true },
        telemetry: { enabled: false },
        database: memoryAdapter({ user: [], session: [], account: [], verification: [] }),
        secondaryStorage: storage,
        emailAndPassword: {
          enabled: true,
          password: { hash: async (text) => text, verify: async () => true },
        },
      })
      return {
        requests: {
          async 'sign up and out'() {
            const body = { name: 'Ada', email: `${randomUUID()}@example.com`, password: 'a password' }
            const signedUp = await api.signUpEmail({ body, returnHeaders: true })
            const headers = new Headers({ cookie: String(signedUp.headers.get('set-cookie')?.split(';')[0]) })
            await api.signOut({ headers })
          },
          getAndDelete: () => storage.getAndDelete('a'),
          increment: () => storage.increment('b', 60),
        },
      }
    },
  },

  unstorage: {
    entry: './unstorage',
    uses: ['default', 'hearsayDriver'],
    open({ source, defer }) {
      const storage = createStorage({ driver: hearsayDriver({ cluster: source }) })
      defer(() => storage.dispose())
      return {
        requests: {
          setItem: () => storage.setItem('a', 1),
          getItem: () => storage.getItem('a'),
          hasItem: () => storage.hasItem('a'),
          getKeys: () => storage.getKeys(),
          removeItem: () => storage.removeItem('a'),
          clear: () => storage.clear(),
          watch: () => storage.watch(() => {}),
        },
      }
    },
  },

  'node-cron': {
    entry: './node-cron',
    uses: ['runCoordinator'],
    open({ source, defer }) {
      const coordinator = runCoordinator(source, { noOverlap: true, ...PATIENT })
      const logger = { info() {}, warn() {}, error() {}, debug() {} }
      const options = { name: 'job', distributed: true, runCoordinator: coordinator, logger }
      const task = cron.schedule('* * * * * *', () => {}, options)
      defer(() => task.destroy())
      const run = (): Promise<unknown> =>
        new Promise((resolve) => {
          task.once('execution:finished', resolve)
          task.once('execution:skipped', resolve)
        })
      return { requests: {}, commands: { run } }
    },
  },

  OpenTelemetry: {
    entry: './opentelemetry',
    uses: ['instrument'],
    open({ source, member, defer }) {
      const reader = new (class extends MetricReader {
        async onForceFlush() {}
        async onShutdown() {}
      })()
      metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }))
      defer(() => metrics.disable())
      defer(instrument(source))
      async function collect(): Promise<void> {
        const { errors } = await reader.collect()
        if (errors.length > 0) throw errors[0]
      }
      return {
        requests: { broadcast: async () => (await member()).broadcast('said', 1) },
        commands: { collect },
      }
    },
  },

  cache: {
    entry: './cache',
    uses: ['cache'],
    async open({ member }) {
      const pages = cache(await member(), 'pages', { load: () => 'page' })
      return {
        requests: {
          get: () => pages.get(randomUUID()),
          set: () => pages.set('a', 'page'),
          delete: () => pages.delete('a'),
          deletePrefix: () => pages.deletePrefix('a'),
          deleteTag: () => pages.deleteTag('a'),
          clear: () => pages.clear(),
          entries: () => readAll(pages.entries()),
        },
        commands: { metrics: () => pages.metrics() },
      }
    },
  },

  'keyv and cache-manager': {
    entry: './cache',
    uses: ['KeyvStore'],
    open({ member }) {
      const keyv = new Keyv({ store: new KeyvStore(async () => cache(await member(), 'keyv')) })
      const manager = createCache({ stores: [keyv] })
      return {
        requests: {
          wrap: () => manager.wrap(randomUUID(), () => 1),
          mset: () => manager.mset([{ key: 'a', value: 1 }]),
          mget: () => manager.mget(['a']),
          del: () => manager.del('a'),
          mdel: () => manager.mdel(['a']),
          clear: () => manager.clear(),
          iterator: () => readAll(keyv.iterator()),
        },
      }
    },
  },

  counters: {
    entry: './counters',
    uses: ['counters'],
    async open({ member }) {
      const views = counters(await member(), 'views')
      return {
        requests: {
          add: () => views.add('a'),
          get: () => views.get('a'),
          entries: () => views.entries(),
          delete: () => views.delete('b', PATIENT),
          flush: () => views.flush(),
        },
      }
    },
  },

  // Next.js is too large for a dev dependency. These make its calls, and `test:system -- deployed next` runs it.
  "a 'use cache' handler": {
    entry: './cache',
    uses: ['nextUseCacheHandler'],
    open({ member }) {
      const open = async () => ({ cluster: await member(), pages: cache(await member(), 'use cache') })
      return useCacheApplication(nextUseCacheHandler(open))
    },
  },

  'Next.js': {
    entry: './next',
    uses: ['CacheHandler', 'default', 'getCluster', 'setCluster', 'shareTags', 'withHearsay'],
    async open({ source }) {
      await setCluster(source)
      const pages = new (shareTags(class {}))({})
      const { requests, commands = {} } = useCacheApplication(CacheHandler)
      return {
        commands,
        requests: {
          ...requests,
          getCluster,
          withHearsay: withHearsay(),
          'get a page': () => pages.get('page', {}),
          'set a page': () => pages.set('page', 'text', {}),
          revalidateTag: () => pages.revalidateTag('tag'),
        },
      }
    },
  },
}
