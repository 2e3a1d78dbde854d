import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import test, { type ExecutionContext } from 'ava'
import { Cluster } from '../../ts/index.ts'
import { until } from '../support/until.ts'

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

/** The address of a proxy that passes connections to these members in turn. `undefined` is a lost backend. */
async function startBalancer(t: ExecutionContext, backends: (Cluster | undefined)[]): Promise<string> {
  let turn = 0
  // Port checks send nothing, and so take no turn.
  const proxy = createServer((socket) => {
    socket.on('error', () => {})
    socket.once('data', (start) => {
      const backend = backends[turn++ % backends.length]
      if (backend === undefined) return void socket.destroy()
      const upstream = connect(Number(backend.self.address.split(':').at(-1)), '127.0.0.1')
      upstream.on('error', () => socket.destroy()).write(start)
      socket.pipe(upstream).pipe(socket)
    })
  })
  await once(proxy.unref().listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => proxy.close())
  return `127.0.0.1:${(proxy.address() as AddressInfo).port}`
}

test.serial(
  'behind a load balancer, a member with other keys is a key mismatch, and a lost backend is not',
  async (t) => {
    const keys = [Buffer.alloc(32, 1)]
    await using same = await Cluster.start({ keys, logger: {} })
    await using other = await Cluster.start({ keys: [Buffer.alloc(32, 2)], logger: {} })
    for (const [first, expected] of [
      [undefined, /a proxy listens there|over TCP/],
      [other, /does not accept this member/],
    ] as const) {
      const seeds = [await startBalancer(t, [first, same])]
      await using cluster = await Cluster.start({ seeds, keys, joinTimeoutMs: 10, logger: {} })
      // A probe times the proxy's close. If a stall misleads one, the member's next probe corrects it.
      const isDiagnosed = () => cluster.health().problems.some(({ message }) => expected.test(message))
      await t.notThrowsAsync(until(isDiagnosed, { everyMs: 50 }))
    }
  },
)
