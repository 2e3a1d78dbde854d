import dns, { type LookupAllOptions } from 'node:dns'
import { EventEmitter, once } from 'node:events'
import { readFileSync } from 'node:fs'
import {
  Agent,
  createServer,
  get,
  type Server as HttpServer,
  type IncomingMessage,
  type ServerResponse,
} from 'node:http'
import http2 from 'node:http2'
import { createServer as createSecureServer, get as getSecurely } from 'node:https'
import {
  type AddressInfo,
  connect as connectTcp,
  createServer as createTcpServer,
  isIP,
  type LookupFunction,
  type Server as TcpServer,
} from 'node:net'
import { buffer } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import fastify from 'fastify'
import { Server } from 'socket.io'
import { io as connect } from 'socket.io-client'
import { WebSocket, WebSocketServer } from 'ws'
import { Cluster, type Held } from '../../ts/index.ts'
import { internalsOf } from '../../ts/internals.ts'
import { type ClosableServer, defaultDelayMs } from '../../ts/operation/shutdown.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { gate } from '../support/gate.ts'
import { staggerTests } from '../support/stagger.ts'
import {
  createSteadyCluster,
  extendLeases,
  OUTLASTS_STALL_MS,
  PATIENT,
  startSteadyMember,
} from '../support/steady.ts'
import { until } from '../support/until.ts'

extendLeases()
staggerTests()

test('shutdown() leaves the cluster even if server.close() throws', async (t) => {
  const cluster = await Cluster.start()
  const server = {
    close(): void {
      throw new Error('not running')
    },
  }
  await cluster.shutdown({ server, delayMs: 0 })
  t.throws(() => cluster.size, { code: 'ERR_HEARSAY_STOPPED' })
})

test('shutdown() fails readiness, keeps serving for delayMs, closes the server, then leaves', async (t) => {
  const cluster = await startSteadyMember()
  const other = await startSteadyMember({ seeds: [cluster.self.address] })
  const held: (() => void)[] = []
  const server = createServer((request, response) => {
    if (request.url === '/slow') held.push(() => response.end('x'))
    else response.end(String(cluster.health().ready))
  }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address() as AddressInfo
  const url = `http://127.0.0.1:${port}`
  const slow = fetch(`${url}/slow`)
  await until(() => held.length > 0)
  await t.throwsAsync(cluster.shutdown({ delay: 1 } as never), {
    message: /unknown option delay; did you mean delayMs/,
  })
  await t.throwsAsync(cluster.shutdown({ server: 8080 as never }), {
    message: /server must be a server with a close method/,
  })
  t.true(cluster.health().ready)

  const ended = cluster.shutdown({ server, delayMs: OUTLASTS_STALL_MS, ...PATIENT })
  t.false(cluster.health().ready)
  const during = await fetch(url)
  t.is(await during.text(), 'false')
  t.is(during.headers.get('connection'), 'close')
  await until(() => !server.listening)
  t.is(other.size, 2)
  t.is(cluster.size, 2)
  for (const answer of held) answer()
  t.is(await (await slow).text(), 'x')
  await ended
  await cluster.shutdown()
  await until(() => other.size <= 1)
  await other.stop()
})

test('shutdown() disconnects Socket.IO clients before the member leaves', async (t) => {
  const cluster = await Cluster.start()
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const io = new Server(server)
  const client = connect(`http://127.0.0.1:${(server.address() as AddressInfo).port}`, {
    transports: ['websocket'],
    reconnection: false,
  })
  await new Promise<void>((resolve) => void client.once('connect', resolve))
  let members = 0
  for (const socket of io.sockets.sockets.values()) {
    socket.once('disconnect', () => {
      members = cluster.size
    })
  }
  const gone = new Promise((resolve) => client.once('disconnect', resolve))
  // This would take a minute if it waited for the open connection.
  await cluster.shutdown({ server: [server, io], delayMs: 0, timeoutMs: 60_000 })
  await gone
  t.is(members, 1)
})

test('shutdown() closes connections that outlast timeoutMs', async (t) => {
  const cluster = await Cluster.start()
  const server = createServer((_request, response) => void response.write('begun')).listen(0, '127.0.0.1')
  await once(server, 'listening')
  const response = await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}`)
  await cluster.shutdown({ server: [server], delayMs: 0, timeoutMs: 50 })
  await t.throwsAsync(response.text())
  t.throws(() => cluster.state.get('k'))
})

/** More than the kernel buffers for a client that does not read. */
const DOWNLOAD = Buffer.alloc(16 << 20)

/** Requests `/download` on a keep-alive connection, and does not read the response. */
async function beginDownload(port: number, host = '127.0.0.1'): Promise<IncomingMessage> {
  const agent = new Agent({ keepAlive: true })
  return (await once(get({ host, port, path: '/download', agent }), 'response'))[0]
}

async function listenWithDownload(): Promise<HttpServer> {
  const server = createServer({ keepAliveTimeout: 600_000 }, ({ url }, response) =>
    response.end(url === '/download' ? DOWNLOAD : 'ok'),
  )
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return server
}

/** Each returns the option `server`, and the server that has the download. */
const downloadServers: Record<string, () => Promise<[ClosableServer, TcpServer]>> = {
  async 'a server of node:http'() {
    const server = await listenWithDownload()
    return [server, server]
  },
  async "Socket.IO's io"() {
    const server = await listenWithDownload()
    return [new Server(server), server]
  },
  async "Fastify's app"() {
    const app = fastify().get('/*', async ({ url }) => (url === '/download' ? DOWNLOAD : 'ok'))
    await app.listen({ port: 0, host: '127.0.0.1' })
    return [app, app.server]
  },
}

for (const [kind, listen] of Object.entries(downloadServers)) {
  test(`shutdown() of ${kind} sends the rest of a response, and closes idle connections meanwhile`, async (t) => {
    const cluster = await Cluster.start()
    const [server, listening] = await listen()
    const { port } = listening.address() as AddressInfo
    const idle = connectTcp(port, '127.0.0.1')
    idle.write('GET / HTTP/1.1\r\nHost: a\r\n\r\n')
    await once(idle, 'data')
    const download = await beginDownload(port)
    const ended = cluster.shutdown({ server, delayMs: 0, timeoutMs: 600_000 })
    await once(idle, 'close')
    t.is((await buffer(download)).length, DOWNLOAD.length)
    await ended
  })
}

test.serial(
  'shutdown() sends the rest of a response on the second address of Fastify on localhost',
  async (t) => {
    // Whatever the hosts file says. Loopback has a second IPv4 address only on Linux.
    const second = process.platform === 'linux' ? '127.0.0.2' : '::1'
    const { lookup } = dns
    t.teardown(() => Object.assign(dns, { lookup }))
    const all = ['127.0.0.1', second].map((address) => ({ address, family: isIP(address) }))
    Object.assign(dns, {
      lookup: (host: string, options: LookupAllOptions, done: Parameters<LookupFunction>[2]) =>
        host === 'localhost' ? done(null, all) : lookup(host, options, done),
    })
    const cluster = await Cluster.start()
    const app = fastify().get('/download', async () => DOWNLOAD)
    await app.listen({ port: 0 })
    const download = await beginDownload((app.server.address() as AddressInfo).port, second)
    const ended = cluster.shutdown({ server: app, delayMs: 0, timeoutMs: 600_000 })
    await once(app.server, 'close')
    t.is((await buffer(download)).length, DOWNLOAD.length)
    await ended
  },
)

test('shutdown() cuts a response that its client has not read by timeoutMs', async (t) => {
  const cluster = await Cluster.start()
  const server = await listenWithDownload()
  const download = await beginDownload((server.address() as AddressInfo).port)
  await cluster.shutdown({ server, delayMs: 0, timeoutMs: 50 })
  await t.throwsAsync(buffer(download), { code: 'ECONNRESET' })
})

test('shutdown() gives the rest of timeoutMs to a job under a lock, then to a running responder', async (t) => {
  await using group = await createPatientCluster(2)
  const [caller, worker] = group.running as [Cluster, Cluster]
  const [locked, requested, jobDone] = [gate(), gate(), gate()]
  const timeoutMs = 60_000
  // Each piece of work outlasts the default timeout of its phase of `leave`.
  worker.respond('render', () => {
    requested.open()
    return jobDone.opened.then(() => sleep(2_500, 'rendered'))
  })
  const order: string[] = []
  const job = worker.lock('job', async ({ signal }) => {
    locked.open()
    await once(signal, 'abort')
    await sleep(2_500)
    order.push('first holder')
    jobDone.open()
  })
  const answer = caller.request(worker.self.name, 'render', null, { timeoutMs })
  await Promise.all([locked.opened, requested.opened])
  const next = caller.lock('job', () => order.push('next holder'), { timeoutMs })
  await Promise.all([worker.shutdown({ delayMs: 0, timeoutMs }), job, next, answer])
  t.deepEqual(order, ['first holder', 'next holder'])
  t.is(await answer, 'rendered')
})

test('shutdown() aborts the signal of a lock without a function, and waits for its release', async (t) => {
  const cluster = await Cluster.start()
  const held = await cluster.lock('job')
  const ending = cluster.shutdown({ delayMs: 0, timeoutMs: 600_000 })
  await until(() => held.signal.aborted)
  await sleep(200)
  t.true(held.valid)
  await held.release()
  await ending
})

for (const form of ['function', 'handle']) {
  test(`the holder of a lock with a ${form} can make atomic updates during shutdown()`, async (t) => {
    await using group = await createSteadyCluster(2)
    const [other, worker] = group.running as [Cluster, Cluster]
    const locked = gate()
    const save = async (lock: Held) => {
      locked.open()
      await once(lock.signal, 'abort')
      await sleep(100)
      await worker.state.update('progress', () => 1, { lock, ...PATIENT })
    }
    const job =
      form === 'function'
        ? worker.lock('job', save, PATIENT)
        : worker.lock('job', PATIENT).then((lock) => save(lock).finally(() => lock.release()))
    await locked.opened
    await Promise.all([job, worker.shutdown({ delayMs: 0, timeoutMs: 600_000 })])
    t.is(other.state.get('progress'), 1)
  })
}

test('shutdown() rejects waiting and new lock calls while it waits for a holder', async (t) => {
  const cluster = await startSteadyMember()
  const held = await cluster.lock('job')
  const waiting = t.throwsAsync(cluster.lock('job', PATIENT), { code: 'ERR_HEARSAY_STOPPED' })
  const ending = cluster.shutdown({ delayMs: 0, timeoutMs: 600_000 })
  await waiting
  await t.throwsAsync(cluster.lock('other'), { code: 'ERR_HEARSAY_STOPPED' })
  t.true(held.valid)
  await held.release()
  await ending
})

test('shutdown() waits for no leader that runs until an update fails', async (t) => {
  const cluster = await startSteadyMember({ logger: {} })
  const leading = gate()
  cluster.lead('task', async (held) => {
    leading.open()
    while (held.valid) await cluster.state.update('round', () => Math.random())
  })
  await leading.opened
  const held = await cluster.lock('job')
  held.signal.addEventListener('abort', () => sleep(50).then(() => held.release()))
  await t.notThrowsAsync(cluster.shutdown({ delayMs: 0, timeoutMs: 600_000 }))
})

test('leave() gives up a lock that is never released, and names only that lock in the log', async (t) => {
  const warnings: object[] = []
  const cluster = await Cluster.start({ logger: { warn: (fields) => void warnings.push(fields) } })
  const kept = await cluster.namespace('jobs').lock('kept')
  const released = await cluster.lock('released')
  released.signal.addEventListener('abort', () => released.release())
  await cluster.leave({ timeoutMs: 50 })
  t.false(kept.valid)
  t.like(
    warnings.filter((fields) => 'locks' in fields),
    [{ locks: ['jobs/kept'], count: 1 }],
  )
})

test('a lock without a function still gets the timeout of leave() after servers have used up timeoutMs', async (t) => {
  const cluster = await Cluster.start()
  const held = await cluster.lock('job')
  const ending = cluster.shutdown({ server: { close() {} }, delayMs: 0, timeoutMs: 50 })
  await once(held.signal, 'abort')
  // Timers fire in the order of their deadlines, however busy the machine is.
  await sleep(100)
  t.true(held.valid)
  await held.release()
  await ending
})

test("a lock that is never released does not delay a leave beyond Docker's deadline", async (t) => {
  const cluster = await Cluster.start({ logger: {} })
  const held = await cluster.lock('singleton')
  internalsOf(cluster).dockerDeadline = performance.now() + 50
  await cluster.leave({ timeoutMs: 600_000 })
  t.false(held.valid)
})

test('shutdown() leaves although a job outlasts timeoutMs and the tags are full', async (t) => {
  const cluster = await Cluster.start({ tags: { a: 'x'.repeat(250), b: 'x'.repeat(250) } })
  await new Promise((locked) => void cluster.lock('job', () => new Promise(locked)))
  await cluster.shutdown({ delayMs: 0, timeoutMs: 50 })
  t.throws(() => cluster.size, { code: 'ERR_HEARSAY_STOPPED' })
})

test('a draining member gets load-balanced requests only if no other member can take them', async (t) => {
  await using group = await createSteadyCluster(2)
  const [staying, draining] = group.running as [Cluster, Cluster]
  const stopResponding = staying.respond('who', () => 'staying')
  draining.respond('who', () => 'draining')
  const closed = gate()
  const ended = draining.shutdown({ server: { close: () => closed.opened }, delayMs: 0, timeoutMs: 600_000 })
  const announced = gate()
  staying.on('memberUpdated', ({ tags }) => tags.role && tags['hearsay.draining'] && announced.open())
  await draining.updateTags({ role: 'replaced' })
  await announced.opened
  const ask = (): Promise<unknown> => staying.request({ tags: {} }, 'who', null, { timeoutMs: 60_000 })
  t.deepEqual(await Promise.all(Array.from({ length: 20 }, ask)), Array(20).fill('staying'))
  stopResponding()
  t.is(await ask(), 'draining')
  closed.open()
  await ended
})

test('shutdown() warns once if the tags have no room for the draining tag', async (t) => {
  const shutDownWith = async (tagBytes: number): Promise<string[]> => {
    const warnings: string[] = []
    const logger = { warn: (_fields: object, message: string) => void warnings.push(message) }
    const tags = { a: 'x'.repeat(250), b: 'x'.repeat(tagBytes - 256) }
    const cluster = await Cluster.start({ tags, logger })
    const closed = gate()
    const ended = cluster.shutdown({ server: { close: () => closed.opened }, delayMs: 0, timeoutMs: 600_000 })
    cluster.emit('memberUpdated', cluster.self)
    closed.open()
    await ended
    return warnings.filter((message) => message.includes('tags'))
  }
  t.deepEqual(await shutDownWith(490), [])
  t.deepEqual(await shutDownWith(491), ['the tags have no room for the draining tag'])
})

/** TLS with a pre-shared key, which needs no certificate. */
const SHARED = { ciphers: 'PSK', maxVersion: 'TLSv1.2' } as const
const psk = Buffer.alloc(32, 7)

for (const kind of ['http', 'https'] as const) {
  test(`shutdown() closes WebSockets over ${kind} after the last response and before the member leaves`, async (t) => {
    const cluster = await Cluster.start()
    const held: (() => void)[] = []
    const answer = (_request: unknown, response: ServerResponse): void =>
      void held.push(() => response.end('x'))
    const server =
      kind === 'http'
        ? createServer(answer)
        : createSecureServer({ ...SHARED, pskCallback: () => psk }, answer)
    server.listen(0, '127.0.0.1')
    await once(server, 'listening')
    const { port } = server.address() as AddressInfo
    const sockets = new WebSocketServer({ server })
    let members = 0
    sockets.on('connection', (socket) =>
      socket.on('close', () => {
        cluster.state.set('last', 'close')
        members = cluster.size
      }),
    )
    const tls = {
      ...SHARED,
      pskCallback: () => ({ psk, identity: 'a' }),
      checkServerIdentity: () => undefined,
    }
    const client = new WebSocket(`${kind === 'http' ? 'ws' : 'wss'}://127.0.0.1:${port}`, tls as object)
    await once(client, 'open')
    const asked = { ...tls, host: '127.0.0.1', port, agent: false as const }
    const slow = once((kind === 'http' ? get : getSecurely)(asked), 'response')
    await until(() => held.length > 0)
    // This would take a minute if it waited for the open connection.
    const ended = cluster.shutdown({ server, delayMs: 0, timeoutMs: 60_000 })
    await until(() => !server.listening)
    await sleep(500)
    t.is(client.readyState, WebSocket.OPEN)
    for (const end of held) end()
    t.is((await slow)[0].statusCode, 200)
    await Promise.all([once(client, 'close'), ended])
    t.is(members, 1)
  })
}

test('shutdown() closes the clients of a listed WebSocketServer with code 1001', async (t) => {
  const cluster = await Cluster.start()
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const sockets = new WebSocketServer({ server })
  const client = new WebSocket(`ws://127.0.0.1:${(server.address() as AddressInfo).port}`)
  await once(client, 'open')
  const closed = once(client, 'close')
  await cluster.shutdown({ server: [server, sockets], delayMs: 0, timeoutMs: 60_000 })
  t.is((await closed)[0], 1001)
})

test('shutdown() closes WebSockets even if another listed server waits for the HTTP server', async (t) => {
  const cluster = await Cluster.start()
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  new WebSocketServer({ server })
  const client = new WebSocket(`ws://127.0.0.1:${(server.address() as AddressInfo).port}`)
  await once(client, 'open')
  const closed = once(client, 'close')
  // Wait for the HTTP server, as Socket.IO's `io.close` and Fastify's `app.close` do. A deadlock would take a
  // minute.
  const framework = { close: (done: () => void) => void server.once('close', done) }
  await cluster.shutdown({ server: [framework, server], delayMs: 0, timeoutMs: 60_000 })
  await closed
  t.throws(() => cluster.size, { code: 'ERR_HEARSAY_STOPPED' })
})

for (const kind of ['h2c', 'TLS', 'TLS with HTTP/1'] as const) {
  test(`shutdown() sends GOAWAY and lets HTTP/2 requests finish over ${kind}`, async (t) => {
    const cluster = await Cluster.start()
    const server =
      kind === 'h2c'
        ? http2.createServer()
        : http2.createSecureServer({ ...SHARED, pskCallback: () => psk, allowHTTP1: kind !== 'TLS' })
    await once(server.listen(0, '127.0.0.1'), 'listening')
    const url = `${kind === 'h2c' ? 'http' : 'https'}://127.0.0.1:${(server.address() as AddressInfo).port}`
    const tls = {
      ...SHARED,
      pskCallback: () => ({ psk, identity: 'a' }),
      checkServerIdentity: () => undefined,
    }
    const [idle, busy] = [http2.connect(url, tls), http2.connect(url, tls)]
    await Promise.all([once(idle, 'remoteSettings'), once(busy, 'remoteSettings')])
    const notified = new Set()
    for (const session of [idle, busy]) session.on('goaway', () => notified.add(session))
    const body = busy.request().setEncoding('utf8').toArray()
    const [stream] = await once(server, 'stream')

    const ended = cluster.shutdown({ server, delayMs: 0, timeoutMs: 600_000 })
    await until(() => notified.size === 2)
    // Outlast several sweeps of idle connections.
    await sleep(500)
    stream.respond()
    stream.end('done')
    t.deepEqual(await body, ['done'])
    await ended
  })
}

/** Accepts connections and hands them to `server`, as a primary process does. Resolves with the port. */
async function handConnectionsTo(t: ExecutionContext, server: TcpServer): Promise<number> {
  const primary = createTcpServer((socket) => server.emit('connection', socket)).listen(0, '127.0.0.1')
  t.teardown(() => primary.close())
  await once(primary, 'listening')
  return (primary.address() as AddressInfo).port
}

for (const kind of ['http', 'http that also listens', 'https', 'h2c'] as const) {
  test(`shutdown() lets a request finish on a connection that was handed to a server of ${kind}`, async (t) => {
    const cluster = await Cluster.start()
    const server: TcpServer =
      kind === 'h2c'
        ? http2.createServer()
        : kind === 'https'
          ? createSecureServer({ ...SHARED, pskCallback: () => psk })
          : createServer()
    if (kind === 'http that also listens') await once(server.listen(0, '127.0.0.1'), 'listening')
    const port = await handConnectionsTo(t, server)
    const tls = {
      ...SHARED,
      pskCallback: () => ({ psk, identity: 'a' }),
      checkServerIdentity: () => undefined,
    }
    const body =
      kind === 'h2c'
        ? http2.connect(`http://127.0.0.1:${port}`).request().toArray()
        : once((kind === 'https' ? getSecurely : get)({ ...tls, host: '127.0.0.1', port }), 'response').then(
            ([response]) => response.toArray(),
          )
    const [, response] = await once(server, 'request')

    // The connection is kept alive after the response, and must not delay the shutdown until its timeout.
    const ended = cluster.shutdown({ server, delayMs: 0, timeoutMs: 600_000 })
    await once(server, 'close')
    // Outlast several sweeps of idle connections.
    await sleep(500)
    t.true(cluster.health().live)
    response.end('done')
    t.is((await body).join(''), 'done')
    await ended
  })
}

test('shutdown() closes handed connections that outlast timeoutMs, and handed WebSockets with code 1001', async (t) => {
  const cluster = await Cluster.start()
  const server = createServer((_request, response) => void response.write('begun'))
  const sockets = new WebSocketServer({ server })
  const port = await handConnectionsTo(t, server)
  const client = new WebSocket(`ws://127.0.0.1:${port}`)
  await once(client, 'open')
  const closed = once(client, 'close')
  const response = await fetch(`http://127.0.0.1:${port}`)
  await cluster.shutdown({ server: [server, sockets], delayMs: 0, timeoutMs: 500 })
  t.is((await closed)[0], 1001)
  await t.throwsAsync(response.text())
})

test.serial('shutdown() skips its default delay only in local development', async (t) => {
  const { env } = process
  t.teardown(() => {
    process.env = env
    process.stdout.isTTY = false
  })
  const delayWith = (variables: NodeJS.ProcessEnv, member: Cluster): number => {
    process.env = variables
    return defaultDelayMs(member)
  }
  await using local = await Cluster.start()
  await using reachable = await Cluster.start({ bind: '0.0.0.0:0', keys: [psk] })
  const watched = { WATCH_REPORT_DEPENDENCIES: '1' }
  t.is(delayWith({}, local), 5_000)
  for (const sign of [
    watched,
    { NODE_ENV: 'development' },
    { NODE_ENV: 'test' },
    { NODE_TEST_CONTEXT: 'child' },
    { npm_lifecycle_event: 'dev' },
    { NODE_RUN_SCRIPT_NAME: 'dev' },
  ])
    t.is(delayWith(sign, local), 0)
  process.stdout.isTTY = true
  t.is(delayWith({}, local), 0)
  for (const NODE_ENV of ['production', 'staging']) t.is(delayWith({ NODE_ENV }, local), 5_000)
  t.is(delayWith({ KUBERNETES_SERVICE_HOST: '127.0.0.1' }, local), 5_000)
  t.is(delayWith({ NODE_APP_INSTANCE: '0', NODE_ENV: 'development' }, local), 5_000)
  t.is(delayWith(watched, reachable), 5_000)
  const other = await Cluster.start({ seeds: [local.self.address] })
  await until(() => local.size === 2)
  t.is(delayWith(watched, local), 5_000)
  await other.leave()
  await until(() => local.size === 1)

  // Timers fire in the order of their deadlines, however busy the machine is.
  let hasClosed = false
  const close = async (): Promise<void> => {
    hasClosed = true
  }
  void local.shutdown({ server: { close } })
  await sleep(100)
  t.true(hasClosed)
})

test("the guide's Fastify listing runs the close hooks and finishes its event streams", async (t) => {
  const guide = readFileSync(new URL('../../docs/production/shutdown.md', import.meta.url), 'utf8')
  const listing = /## Fastify[\s\S]*?```js\n([\s\S]*?)```/.exec(guide)?.[1] ?? ''
  const cluster = await Cluster.start()
  const app = fastify()
  const hooks: string[] = []
  app.addHook('preClose', async () => void hooks.push('preClose'))
  app.addHook('onClose', async () => void hooks.push(`onClose with ${cluster.size} member`))
  const fakeProcess: EventEmitter = Object.assign(new EventEmitter(), {
    exit: () => hooks.push('exit'),
  })
  const body = listing.replace(/^import .*\n/gm, '')
  new Function('app', 'cluster', 'process', body)(app, cluster, fakeProcess)
  const response = await fetch(`${await app.listen({ port: 0, host: '127.0.0.1' })}/events`)
  for (const signal of ['SIGTERM', 'SIGTERM', 'SIGINT']) t.true(fakeProcess.emit(signal))
  await until(() => hooks.includes('exit'))
  await t.notThrowsAsync(response.text())
  t.deepEqual(hooks, ['preClose', 'onClose with 1 member', 'exit'])
})
