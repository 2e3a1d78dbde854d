import { once } from 'node:events'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import test from 'ava'
import { Cluster, type Problem } from '../../ts/index.js'

for (const [title, serve, said] of [
  ['a proxy with nobody behind it', (socket: Socket) => socket.destroy(), /connections close immediately/],
  [
    'a server of HTTP',
    (socket: Socket) => socket.once('data', () => socket.end('HTTP/1.1 400 Bad Request\r\n\r\n'.padEnd(64))),
    /another program or an incompatible version answers there/,
  ],
  [
    'a program that speaks first',
    (socket: Socket) => socket.write('220 mail'),
    /another program or an incompatible version answers there/,
  ],
] as const) {
  test(`a seed that is ${title} is not taken for a member with other keys`, async (t) => {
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
      const [found] = (await once(cluster, 'problem')) as [Problem]
      t.is(found.code, 'seed-silent')
      t.regex(found.message, said)
    }
  })
}
