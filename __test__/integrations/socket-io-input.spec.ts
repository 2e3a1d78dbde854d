import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { promisify } from 'node:util'
import test, { type ExecutionContext } from 'ava'
import { Server, type Socket as ServerSocket } from 'socket.io'
import { io as connect, type Socket } from 'socket.io-client'
import type { Cluster } from '../../ts/index.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { installed } from '../support/installed.ts'
import { until } from '../support/until.ts'

const warnings: string[] = []
process.removeAllListeners('warning').on('warning', ({ message }) => warnings.push(message))

const urlOf = (io: Server): string => `http://127.0.0.1:${(io.httpServer.address() as AddressInfo).port}`

/** Starts two servers with connection state recovery, and waits until they know each other. */
async function servers(
  t: ExecutionContext,
  maxDisconnectionDuration: unknown = 120_000,
): Promise<[Server, Server]> {
  const tc = await createTestCluster(2)
  t.teardown(() => tc[Symbol.asyncDispose]())
  const start = async (cluster: Cluster): Promise<Server> => {
    const http = createServer().listen(0, '127.0.0.1')
    await once(http, 'listening')
    const adapter = createAdapter(cluster, { requestsTimeout: 20_000 })
    const io = new Server(http, { adapter, connectionStateRecovery: { maxDisconnectionDuration } as never })
    t.teardown(() => io.close())
    await until(async () => (await io.of('/').adapter.serverCount()) === 2)
    return io
  }
  return (await Promise.all(tc.clusters.map(start))) as [Server, Server]
}

async function client(t: ExecutionContext, io: Server): Promise<[Socket, ServerSocket]> {
  const socket = connect(urlOf(io), { transports: ['websocket'], forceNew: true, reconnection: false })
  t.teardown(() => socket.disconnect())
  await once(socket as never, 'connect')
  return [socket, io.sockets.sockets.get(socket.id ?? '') as ServerSocket]
}

/** Breaks a connection, calls `meanwhile`, and reconnects the client to a server. */
async function reconnect(
  [socket, served]: [Socket, ServerSocket],
  to: Server,
  meanwhile: () => unknown,
): Promise<void> {
  socket.io.engine.close()
  await once(served, 'disconnect')
  await meanwhile()
  Object.assign(socket.io, { uri: urlOf(to) })
  socket.io.opts.port = (to.httpServer.address() as AddressInfo).port
  await once(socket.connect() as never, 'connect')
}

const nested = (depth: number): unknown => JSON.parse('['.repeat(depth) + ']'.repeat(depth))

test('a socket that cannot be encoded does not fail fetchSockets for the others', async (t) => {
  const [a, b] = await servers(t)
  const auths = [
    { name: 'plain' },
    { deep: nested(30_000) },
    { wide: 'x'.repeat(1_100_000) },
    { name: 'cycle' },
  ]
  const ids: string[] = []
  for (const auth of auths) {
    const [, served] = await client(t, b)
    served.handshake.auth = auth
    served.data = { n: ids.push(served.id) }
    if (auth.name === 'cycle') served.data.self = served.data
  }
  const found = await a.fetchSockets()
  t.deepEqual(
    found.map(({ id, handshake, data }) => [id, handshake.auth, data, handshake.url]),
    [
      [ids[0], { name: 'plain' }, { n: 1 }],
      [ids[1], {}, { n: 2 }],
      [ids[2], {}, { n: 3 }],
      [ids[3], {}, {}],
    ].map((row) => [...row, found[0]?.handshake.url]),
  )
  t.true(warnings.some((text) => text.includes('without its auth or data')))
})

test('fetchSockets() succeeds for binary socket data at any nesting depth', async (t) => {
  const [a, b] = await servers(t)
  const [, served] = await client(t, b)
  for (let depth = 500; depth < 12_000; depth = Math.ceil(depth * 1.15)) {
    served.data = { bytes: Buffer.of(1), deep: nested(depth) }
    t.is((await a.fetchSockets()).length, 1)
  }
})

test('a broadcast that cannot be encoded is dropped with a warning, and later ones are recovered', async (t) => {
  const [a, b] = await servers(t)
  const both = await client(t, b)
  const received: unknown[] = []
  both[0].on('said', (what) => received.push(what))
  a.emit('said', 'first')
  await until(() => received.length >= 1)
  await reconnect(both, b, async () => {
    for (const what of [nested(30_000), 1n, 'last']) a.emit('said', what)
    await a.fetchSockets()
  })
  await until(() => received.length >= 2)
  t.deepEqual(received, ['first', 'last'])
  t.true(both[0].recovered)
  t.true(warnings.some((text) => text.includes('could not be encoded')))
})

test('a server that closes hands over the other sessions if one cannot be encoded', async (t) => {
  const [a, b] = await servers(t)
  const [odd, plain] = [await client(t, b), await client(t, b)]
  odd[1].data = { deep: nested(30_000) }
  b.emit('said')
  await once(plain[0] as never, 'said')
  await reconnect(plain, a, () => b.close())
  t.true(plain[0].recovered)
})

for (const duration of ['120000', Number.POSITIVE_INFINITY, null]) {
  test(`clients recover with maxDisconnectionDuration: ${typeof duration} ${duration}`, async (t) => {
    const [a, b] = await servers(t, duration)
    const both = await client(t, b)
    for (const [to, meanwhile] of [
      [a, () => b.close()],
      [a, () => a.emit('said')],
    ] as const) {
      both[1].emit('said')
      await once(both[0] as never, 'said')
      await reconnect(both, to, meanwhile)
      t.true(both[0].recovered)
      both[1] = to.sockets.sockets.get(both[0].id ?? '') as ServerSocket
    }
  })
}

test('an invalid emitOnly or maxDisconnectionDuration is rejected at startup', (t) => {
  const cluster = (): never => t.fail()
  const rejects = (name: string, start: () => unknown): unknown =>
    t.throws(start, { code: 'ERR_HEARSAY_OPTION', message: new RegExp(name) })
  for (const value of ['2m', -1, {}, Number.NaN] as never[]) {
    rejects('emitOnly', () => createAdapter(cluster, { emitOnly: value }))
    const connectionStateRecovery = { maxDisconnectionDuration: value }
    rejects(
      'maxDisconnectionDuration',
      () => new Server({ adapter: createAdapter(cluster), connectionStateRecovery }),
    )
  }
})

test('an emit-only process rejects a client', async (t) => {
  await using tc = await createTestCluster(1)
  const http = createServer().listen(0, '127.0.0.1')
  await once(http, 'listening')
  const io = new Server(http, { adapter: createAdapter(tc.clusters[0] as Cluster, { emitOnly: true }) })
  t.teardown(() => io.close())
  const socket = connect(`http://127.0.0.1:${(http.address() as AddressInfo).port}`, { forceNew: true })
  t.teardown(() => socket.disconnect())
  const outcome = await new Promise((resolve) =>
    socket.on('connect_error', resolve).on('connect', () => resolve('connected')),
  )
  t.regex(String(outcome), /remove emitOnly$/)
})

test.serial('at most 100,000 messages wait for a member that does not start', async (t) => {
  const io = new Server({ adapter: createAdapter(() => new Promise<never>(() => {})) })
  for (let n = 0; n < 100_000; n++) io.serverSideEmit('news')
  await t.throwsAsync(io.fetchSockets(), { code: 'ERR_HEARSAY_BUSY' })
})

test('the import names a socket.io-adapter that is too old to have the cluster classes', async (t) => {
  const { folder } = installed(t)
  const old = join(folder, 'node_modules/socket.io-adapter')
  mkdirSync(old)
  writeFileSync(join(old, 'package.json'), '{ "name": "socket.io-adapter", "version": "2.5.2" }')
  writeFileSync(join(old, 'index.js'), 'exports.Adapter = class {}')
  const script =
    "try { require('hearsay/socket.io') } catch ({ code, message }) { console.log(code, message) }"
  const { stdout } = await promisify(execFile)(process.execPath, ['--eval', script], { cwd: folder })
  t.regex(stdout, /^ERR_HEARSAY_VERSION .*socket\.io-adapter .* found 2\.5\.2/)
})

for (const [cause, provoke] of [
  ['a volatile event ends in a string', (served: ServerSocket) => served.volatile.emit('last', 'text')],
  ['a local event ends in a string', (served: ServerSocket) => served.nsp.local.emit('last', 'text')],
  [
    'its data is circular',
    (served: ServerSocket) => Object.assign(served.data, { self: served.data }) && served.emit('last'),
  ],
] as const) {
  test(`a client starts a new session if ${cause}`, async (t) => {
    const [a, b] = await servers(t)
    const both = await client(t, b)
    b.emit('said')
    await once(both[0] as never, 'said')
    provoke(both[1])
    await once(both[0] as never, 'last')
    await reconnect(both, a, () => {})
    t.false(both[0].recovered)
  })
}
