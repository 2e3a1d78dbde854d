// The application's web server: sessions, a rate limit, and Socket.IO with presence and real clients.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { promisify } from 'node:util'
import type * as Sessions from '../../../../ts/integrations/express-session.ts'
import type * as RateLimit from '../../../../ts/integrations/rate-limit.ts'
import type * as Adapter from '../../../../ts/integrations/socket-io.ts'
import type * as Presence from '../../../../ts/presence/index.ts'
import { SESSION_MS } from '../features.ts'
import { type Call, now } from '../history.ts'
import { loadPackage } from './packages.ts'
import { draw, type Workload } from './workload.ts'

const ROOM = 'lobby'
/** All servers count the hits of one client for this long, and then those of the next. */
const CLIENT_MS = 8_000

/** Loads the packages. A run without a web server saves that time at each start of a process. */
export const loadWeb = () => ({
  ...(loadPackage('hearsay/express-session') as typeof Sessions),
  ...(loadPackage('hearsay/rate-limit') as typeof RateLimit),
  ...(loadPackage('hearsay/socket.io') as typeof Adapter),
  ...(loadPackage('hearsay/presence') as typeof Presence),
  Server: (loadPackage('socket.io') as typeof import('socket.io')).Server,
  connect: (loadPackage('socket.io-client') as typeof import('socket.io-client')).io,
})

type Web = ReturnType<typeof loadWeb>
/** Records what the server shows. `quiet` marks the last time, when no member writes. */
type Observe = (quiet?: boolean) => Promise<unknown>

function startSessions(work: Workload, { HearsaySessions }: Web): Observe {
  const { cluster, journal } = work
  const store = new HearsaySessions(cluster, { ttlMs: SESSION_MS })
  const ids = promisify(store.ids).bind(store)
  const set = promisify<string, object, void>(store.set).bind(store)
  const destroy = promisify<string, void>(store.destroy).bind(store)
  // A change does not wait for suspected members.
  const change = (op: string, key: string | undefined, act: (call: Call) => Promise<void>) =>
    journal.record({ op, ...(key && { key }) }, (call) => work.seeing(call, () => act(call), 'alive'))
  let known: string[] = []
  const list: Observe = (quiet) =>
    journal.record({ op: 'sessions', quiet }, async (call) => {
      known = (await ids()) ?? []
      call.items = known
    })
  work.loop(700, () => list())
  const logins: Call[] = []
  work.every(2_000, async () =>
    logins.push(await change('login', undefined, ({ id }) => set(id, { user: id }))),
  )
  // A slow request saves its session, which may have been logged out meanwhile.
  work.every(2_000, () => {
    const recent = logins.filter(({ start }) => now() - start < SESSION_MS / 3)
    const key = recent[draw(recent.length)]?.id
    return key && change('save', key, ({ id }) => set(key, { user: key, by: id }))
  })
  work.every(4_000, () => {
    const key = known[draw(known.length)]
    return key && change('logout', key, () => destroy(key))
  })
  return list
}

function startRateLimit(work: Workload, { HearsayStore }: Web): void {
  // The default prefix differs from that of release 0.1.
  const store = new HearsayStore(work.cluster, work.topology.older.length > 0 ? { prefix: '' } : {})
  store.init({ windowMs: 600_000, limit: 1_000 })
  const ring = work.cluster.ring()
  work.every(500, () => {
    const key = `client/${Math.floor(now() / CLIENT_MS)}`
    return work.journal.record({ op: 'hit', key }, async (call) => {
      call.from = work.cluster.member(ring.owner(store.prefix + key) as string)?.id as string
      call.n = (await store.increment(key)).totalHits
    })
  })
}

/** Each connection is one user of the presence list, named by its socket ID. */
async function startChat(
  work: Workload,
  { Server, connect, createAdapter, presence }: Web,
): Promise<Observe> {
  const { cluster, journal } = work
  const http = createServer().listen(0, '127.0.0.1')
  const io = new Server(http, { adapter: createAdapter(cluster) })
  const online = presence(cluster)
  io.on('connection', (socket) => {
    void socket.join(ROOM)
    const tab = online.add(ROOM, socket.id)
    socket.on('disconnect', () => tab.remove())
  })
  await once(http, 'listening')

  const open = () => {
    const url = `http://127.0.0.1:${(http.address() as AddressInfo).port}`
    const client = connect(url, { transports: ['websocket'], forceNew: true })
    let key = ''
    client.on('connect', () => {
      key = client.id as string
      journal.note({ op: 'io connected', key })
    })
    client.on('disconnect', () => journal.note({ op: 'io closed', key }))
    client.on('news', (from: string, n: number) => journal.note({ op: 'io got', key, from, n }))
    return client
  }
  open()
  let visitor: ReturnType<typeof open> | undefined
  work.loop(12_000, () => {
    visitor?.close()
    visitor = open()
  })

  let count = 0
  work.every(500, () => {
    const [tag, n] = [draw(2) === 0 ? 'room' : 'all', count++]
    return journal.record({ op: 'io emit', tag, n }, () =>
      (tag === 'room' ? io.to(ROOM) : io).emit('news', journal.run, n),
    )
  })
  work.loop(2_000, () =>
    journal.record({ op: 'io fetch' }, async (call) => {
      call.items = (await io.fetchSockets()).map(({ id }) => id)
    }),
  )

  const users = () => online.list(ROOM).map(({ id }) => id)
  const mirror = new Set(users())
  online.watch(ROOM, ({ joined, left }) => {
    for (const { id } of joined) mirror.add(id)
    for (const id of left) mirror.delete(id)
  })
  const list: Observe = async (quiet) => {
    journal.note({ op: 'online', quiet, items: users() })
    journal.note({ op: 'online', quiet, items: [...mirror], tag: 'watch' })
  }
  work.loop(1_500, () => list())
  return list
}

/** Starts the loops. The member must be ready. */
export async function startWeb(work: Workload, web: Web): Promise<Observe> {
  const sessions = startSessions(work, web)
  startRateLimit(work, web)
  const chat = await startChat(work, web)
  return (quiet) => Promise.all([sessions(quiet), chat(quiet)])
}
