// The workloads of `npm run bench -- apps`, each written once for hearsay and once as a Redis user would write it.
import { randomUUID } from 'node:crypto'
import { EventEmitter, on, once } from 'node:events'
import { createServer } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { need, needConnectRedis } from '../messaging/kinds/need.mjs'
import { now } from '../processes.mjs'

const REDIS_UNLOCK =
  "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0"

/**
 * What a workload gets in each of the application's processes.
 *
 * @typedef {object} App
 * @property {string} name the name of this process
 * @property {import('../../dist/index.js').Cluster} cluster only with hearsay
 * @property {(path: string) => Promise<any>} load imports a file of hearsay's `dist`
 * @property {any} redis an ioredis client with auto-pipelining; only with Redis
 * @property {() => any} connect opens another ioredis client
 * @property {number} port the port of Redis
 * @property {(message: Stamp) => void} arrived records the delivery of a message
 */

/** @typedef {{ from: string, at: number }} Stamp the sender of a message, and when it sent it */

/**
 * What a process offers once a workload is set up: the call to repeat, the port of its HTTP server, or both.
 *
 * @typedef {{ call?: (i: number) => unknown, port?: number }} Offer
 * @typedef {(app: App) => Offer | Promise<Offer>} SetUp
 */

/**
 * @typedef {object} Workload
 * @property {string} title
 * @property {number} [busyCalls] calls per round under load, in all processes together; without it the CPU
 *   time is measured one call at a time
 * @property {number} [gapMs] mean pause between single calls
 * @property {string} [path] the benchmark requests this HTTP path instead of making calls
 * @property {boolean} [hasSessions] whether those requests carry session cookies
 * @property {boolean} [hasSockets] whether Socket.IO clients receive the messages
 * @property {boolean} [isDelivered] whether latency lasts until another process has the message
 * @property {SetUp} hearsay
 * @property {SetUp} redis
 */

export const ROOMS = 20
const WATCHERS = 1_000
const TEXT = 'x'.repeat(80)
/** About 5 kB as JSON. */
const CONFIG = Object.fromEntries(
  Array.from({ length: 62 }, (_, i) => [
    `feature${i}`,
    { on: i % 2 === 0, percent: i, owner: `team-${i}`, regions: ['eu', 'us'] },
  ]),
)

/** @param {string | number} id */
const user = (id) => ({ id, name: 'Ada', email: 'ada@example.com', roles: ['admin'], bio: 'x'.repeat(120) })

/** @type {(app: App) => Stamp} */
const stamp = ({ name }) => ({ from: name, at: now() })

/** @param {import('node:http').Server} server */
async function listen(server) {
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return /** @type {import('node:net').AddressInfo} */ (server.address()).port
}

/** Serves an Express application behind this middleware. @param {import('express').RequestHandler} middleware */
async function serve(middleware) {
  const web = (await import('express')).default().use(middleware)
  web.get('/', (request, response) => response.send(`hello ${request.session?.user?.name}`))
  web.get('/write', (request, response) => {
    Object.assign(request.session, { user: user(1), visits: (request.session.visits ?? 0) + 1 })
    response.send('ok')
  })
  return { port: await listen(createServer({ keepAliveTimeout: 600_000 }, web)) }
}

/** @param {object} store */
async function serveLimited(store) {
  const { rateLimit } = await import('express-rate-limit')
  return serve(rateLimit({ windowMs: 600_000, limit: 1e9, store, keyGenerator: (r) => r.headers['x-user'] }))
}

/** @param {object} store */
async function serveSessions(store) {
  const session = (await import('express-session')).default
  const cookie = { maxAge: 86_400_000 }
  return serve(session({ store, secret: 'secret', resave: false, saveUninitialized: false, cookie }))
}

/** @type {(app: App, adapter: unknown) => Promise<Offer>} */
async function serveRooms(app, adapter) {
  const http = createServer()
  const io = new (await import('socket.io')).Server(http, { adapter })
  io.on('connection', (socket) => socket.join(socket.handshake.query.room))
  const call = (i) => void io.to(`room${i % ROOMS}`).emit('chat', { ...stamp(app), text: TEXT })
  return { call, port: await listen(http) }
}

/** @type {(adapter: unknown) => Promise<Offer>} */
async function offerFetchSockets(adapter) {
  const io = new (await import('socket.io')).Server({ adapter })
  return { call: () => io.fetchSockets() }
}

/** @type {(app: App, channels: string[], listener: (message: any) => void) => Promise<void>} */
async function subscribe({ connect }, channels, listener) {
  const subscriber = connect()
  subscriber.on('message', (_, text) => listener(JSON.parse(text)))
  await subscriber.subscribe(...channels)
}

/** Stores a value in Redis and notifies its watchers. @type {(app: App, key: string, value: unknown) => unknown} */
function setAndPublish({ redis }, key, value) {
  const text = JSON.stringify(value)
  return Promise.all([redis.set(key, text), redis.publish(key, text)])
}

/** @type {Pick<Workload, 'hasSessions' | 'hearsay' | 'redis'>} */
const sessions = {
  hasSessions: true,
  hearsay: async ({ cluster, load }) =>
    serveSessions(new (await load('integrations/express-session.js')).HearsaySessions(cluster)),
  async redis({ port }) {
    const client = need('redis').createClient({ socket: { port, host: '127.0.0.1' } })
    return serveSessions(new (needConnectRedis().RedisStore)({ client: await client.connect() }))
  },
}

/** @type {(keys: number) => Workload} */
function counter(keys) {
  const key = () => `page/${Math.floor(Math.random() * keys)}`
  return {
    title: `counter addition, ${keys.toLocaleString('en')} keys`,
    busyCalls: 45_000,
    async hearsay({ cluster, load }) {
      const views = (await load('counters/index.js')).counters(cluster, `views${keys}`)
      return { call: () => views.add(key()) }
    },
    redis: ({ redis }) => ({ call: () => redis.incr(key()) }),
  }
}

/** @type {(title: string, options: object) => Workload} */
function watchers(title, options) {
  /** Starts the watchers. The last one reports the delivery. @type {(app: App, watch: Function, read: Function) => void} */
  function start(app, watch, read) {
    for (let i = 1; i <= WATCHERS; i++) {
      void (async () => {
        for await (const change of watch()) if (i === WATCHERS) app.arrived(read(change))
      })()
    }
  }
  return {
    title: `1,000 watchers of a 5 kB value, ${title}`,
    gapMs: 40,
    isDelivered: true,
    hearsay(app) {
      const { state } = app.cluster
      start(
        app,
        () => state.watch('config', options),
        ({ value }) => value,
      )
      return { call: () => state.set('config', { ...CONFIG, ...stamp(app) }) }
    },
    // All listeners get the same object.
    async redis(app) {
      const hub = new EventEmitter().setMaxListeners(0)
      start(
        app,
        () => on(hub, 'change'),
        ([value]) => value,
      )
      await subscribe(app, ['config'], (value) => hub.emit('change', value))
      return { call: () => setAndPublish(app, 'config', { ...CONFIG, ...stamp(app) }) }
    },
  }
}

/** @type {Record<string, Workload>} */
export const workloads = {
  broadcast: {
    title: 'broadcast',
    busyCalls: 30_000,
    isDelivered: true,
    hearsay(app) {
      app.cluster.subscribe('news', app.arrived)
      return { call: () => app.cluster.broadcast('news', { ...stamp(app), text: TEXT }) }
    },
    async redis(app) {
      await subscribe(app, ['news'], app.arrived)
      return { call: () => app.redis.publish('news', JSON.stringify({ ...stamp(app), text: TEXT })) }
    },
  },
  emit: {
    title: 'Socket.IO emit to a room',
    busyCalls: 6_000,
    hasSockets: true,
    isDelivered: true,
    hearsay: async (app) =>
      serveRooms(app, (await app.load('integrations/socket-io.js')).createAdapter(app.cluster)),
    redis(app) {
      const { createShardedAdapter } = need('@socket.io/redis-adapter')
      return serveRooms(
        app,
        createShardedAdapter(app.connect(), app.connect(), { subscriptionMode: 'dynamic' }),
      )
    },
  },
  limit: {
    title: 'rate-limited HTTP request',
    busyCalls: 3_000,
    path: '/',
    hearsay: async ({ cluster, load }) =>
      serveLimited(new (await load('integrations/rate-limit.js')).HearsayStore(cluster)),
    redis: ({ redis }) =>
      serveLimited(
        new (need('rate-limit-redis').RedisStore)({ sendCommand: (...words) => redis.call(...words) }),
      ),
  },
  sessionRead: { title: 'HTTP request that reads a session', busyCalls: 2_400, path: '/', ...sessions },
  sessionWrite: {
    title: 'HTTP request that writes a session',
    busyCalls: 2_400,
    path: '/write',
    ...sessions,
  },
  lock: {
    title: 'acquire and release a free lock',
    busyCalls: 12_000,
    hearsay: ({ cluster, name }) => ({ call: (i) => cluster.lock(`${name}/${i}`, () => {}) }),
    redis({ redis, name }) {
      redis.defineCommand('unlock', { numberOfKeys: 1, lua: REDIS_UNLOCK })
      return {
        async call(i) {
          const [key, token] = [`${name}/${i}`, randomUUID()]
          await redis.set(key, token, 'PX', 10_000, 'NX')
          await redis.unlock(key, token)
        },
      }
    },
  },
  lockedWrite: {
    title: 'read and write a key under a contended lock',
    busyCalls: 3_000,
    hearsay: ({ cluster }) => ({
      call: () =>
        cluster.lock('stock', () => cluster.state.set('stock', (cluster.state.get('stock') ?? 0) + 1)),
    }),
    redis({ redis }) {
      redis.defineCommand('unlock', { numberOfKeys: 1, lua: REDIS_UNLOCK })
      const increment = async () => {
        const token = randomUUID()
        while ((await redis.set('stock/lock', token, 'PX', 10_000, 'NX')) === null) await sleep(1)
        const stock = Number(await redis.get('stock'))
        await Promise.all([redis.set('stock', stock + 1), redis.unlock('stock/lock', token)])
      }
      // The callers of a process take turns, so that only one of them polls.
      let turn = Promise.resolve()
      return { call: () => (turn = turn.then(increment)) }
    },
  },
  cacheMiss: {
    title: 'cache miss',
    busyCalls: 6_000,
    async hearsay({ cluster, load, name }) {
      const users = (await load('cache/index.js')).cache(cluster, 'users', { load: user })
      return { call: (i) => users.get(`${name}/${i}`) }
    },
    // This has no stampede protection.
    redis: ({ redis, name }) => ({
      async call(i) {
        const key = `user/${name}/${i}`
        if ((await redis.get(key)) === null) await redis.set(key, JSON.stringify(user(key)), 'PX', 60_000)
      },
    }),
  },
  presence: {
    title: 'presence change',
    busyCalls: 15_000,
    async hearsay({ cluster, load, name }) {
      const online = (await load('presence/index.js')).presence(cluster, { graceMs: 0 })
      for (let room = 0; room < ROOMS; room++) online.watch(`room${room}`, () => {})
      const tabs = []
      const add = (i) => tabs.push(online.add(`room${i % ROOMS}`, `${name}/${i}`, { name: 'Ada' }))
      return { call: (i) => (tabs.length < 200 ? add(i) : tabs.shift().remove()) }
    },
    async redis(app) {
      const { redis, name } = app
      const rooms = Array.from({ length: ROOMS }, (_, room) => `room${room}`)
      await subscribe(app, rooms, () => {})
      const tabs = []
      function call(i) {
        const isOnline = tabs.length < 200
        if (isOnline) tabs.push(i)
        const tab = isOnline ? i : tabs.shift()
        const [room, id, meta] = [rooms[tab % ROOMS], `${name}/${tab}`, { name: 'Ada' }]
        const changed = isOnline ? redis.hset(room, id, JSON.stringify(meta)) : redis.hdel(room, id)
        return Promise.all([changed, redis.publish(room, JSON.stringify({ id, isOnline, meta }))])
      }
      return { call }
    },
  },
  fewCounters: counter(20),
  manyCounters: counter(10_000),
  sharedWatchers: watchers('`shared`', { shared: true }),
  watchers: watchers('a copy each', {}),
  update: {
    title: '`update`, or `INCR`',
    hearsay: ({ cluster, name }) => ({ call: () => cluster.state.update(`count/${name}`, (n = 0) => n + 1) }),
    redis: ({ redis, name }) => ({ call: () => redis.incr(`count/${name}`) }),
  },
  setAndSpread: {
    title: '`setAndSpread`, or `SET`',
    hearsay: ({ cluster, name }) => ({ call: (i) => cluster.state.setAndSpread(`last/${name}`, i) }),
    redis: ({ redis, name }) => ({ call: (i) => redis.set(`last/${name}`, i) }),
  },
  claim: {
    title: '`claim`, or `SET NX`',
    hearsay: ({ cluster, name }) => ({ call: (i) => cluster.claim(`${name}/${i}`) }),
    redis: ({ redis, name }) => ({ call: (i) => redis.set(`claim/${name}/${i}`, 1, 'PX', 60_000, 'NX') }),
  },
  cacheDelete: {
    title: 'cache delete',
    async hearsay({ cluster, load, name }) {
      const pages = (await load('cache/index.js')).cache(cluster, 'pages')
      return { call: (i) => pages.delete(`${name}/${i}`) }
    },
    redis: ({ redis, name }) => ({ call: (i) => redis.del(`page/${name}/${i}`) }),
  },
  fetchSockets: {
    title: 'Socket.IO `fetchSockets`',
    hearsay: async ({ cluster, load }) =>
      offerFetchSockets((await load('integrations/socket-io.js')).createAdapter(cluster)),
    redis: ({ connect }) =>
      offerFetchSockets(need('@socket.io/redis-adapter').createShardedAdapter(connect(), connect())),
  },
  write: {
    title: 'write of 100 bytes',
    hearsay: ({ cluster, name }) => ({
      call: (i) => cluster.state.set(`${name}/${i % 1_000}`, { i, text: TEXT }),
    }),
    redis: ({ redis, name }) => ({
      call: (i) => redis.set(`key/${name}/${i % 1_000}`, JSON.stringify({ i, text: TEXT })),
    }),
  },
}
