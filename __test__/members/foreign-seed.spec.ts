import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import test from 'ava'
import { Cluster } from '../../ts/index.js'
import { until } from '../support/until.js'

for (const [title, serve, expected] of [
  ['a proxy without a backend', (socket: Socket) => socket.destroy(), /a proxy listens there/],
  [
    'a proxy that closes after the first bytes',
    (socket: Socket) => socket.once('data', () => socket.destroy()),
    /a proxy listens there/,
  ],
  [
    'an HTTP server',
    (socket: Socket) => socket.once('data', () => socket.end('HTTP/1.1 400 Bad Request\r\n\r\n'.padEnd(64))),
    /another program or an incompatible version answers there/,
  ],
  [
    'a program with a short answer',
    (socket: Socket) => socket.once('data', () => socket.write('-ERR\r\n')),
    /another program or an incompatible version answers there/,
  ],
  [
    'a program that speaks first',
    (socket: Socket) => socket.write('220 mail'),
    /another program or an incompatible version answers there/,
  ],
] as const) {
  test(`a seed that is ${title} is not reported as a key mismatch`, async (t) => {
    const server = createServer((socket) => serve(socket.on('error', () => {})))
    await once(server.listen(0, '127.0.0.1'), 'listening')
    t.teardown(() => server.close())
    const seeds = [`127.0.0.1:${(server.address() as AddressInfo).port}`]
    for (const keys of [undefined, [Buffer.alloc(32, 1)]]) {
      await using cluster = await Cluster.start({
        seeds,
        ...(keys && { keys }),
        joinTimeoutMs: 10,
        logger: {},
      })
      const found = () => cluster.health().problems.find(({ message }) => expected.test(message))
      await until(found, { everyMs: 50 })
      t.like(cluster.health().problems, [{ code: 'seed-silent' }])
    }
  })
}

test('a proxy that alternates between a lost backend and a member is not reported as a key mismatch', async (t) => {
  for (const keys of [undefined, [Buffer.alloc(32, 1)]]) {
    const options = { ...(keys && { keys }), joinTimeoutMs: 10, logger: {} }
    await using backend = await Cluster.start(options)
    let connections = 0
    const proxy = createServer((socket) => {
      socket.on('error', () => {})
      if (connections++ % 2 === 0) return void socket.once('data', () => socket.destroy())
      const upstream = connect(Number(backend.self.address.split(':').at(-1)), '127.0.0.1')
      socket.pipe(upstream.on('error', () => socket.destroy())).pipe(socket)
    })
    await once(proxy.listen(0, '127.0.0.1'), 'listening')
    t.teardown(() => proxy.close())
    const seeds = [`127.0.0.1:${(proxy.address() as AddressInfo).port}`]
    await using cluster = await Cluster.start({ ...options, seeds })
    const diagnosis = () => cluster.health().problems.find(({ message }) => /TCP|not accept/.test(message))
    await until(diagnosis, { everyMs: 50 })
    t.regex(diagnosis()?.message ?? '', /over TCP, but not/)
  }
})
