import { once } from 'node:events'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import test from 'ava'
import { Cluster } from '../../ts/index.ts'
import { until } from '../support/until.ts'

const closeAfter = (ms: number) => (socket: Socket) => setTimeout(() => socket.destroy(), ms).unref()

const proxies = {
  'after the first bytes': (socket: Socket) => socket.once('data', () => socket.destroy()),
  'after 300 ms': closeAfter(300),
  'after 5 s': closeAfter(5_000),
}

for (const [when, serve] of Object.entries(proxies)) {
  for (const options of [{}, { keys: [Buffer.alloc(32, 1)] }]) {
    const member = `a first member ${'keys' in options ? 'with' : 'without'} keys`
    test(`${member} becomes ready for traffic behind a proxy that closes ${when}`, async (t) => {
      t.timeout(240_000)
      const proxy = createServer((socket) => serve(socket.on('error', () => {}))).listen(0, '127.0.0.1')
      t.teardown(() => proxy.close())
      await once(proxy, 'listening')
      const seeds = [`127.0.0.1:${(proxy.address() as AddressInfo).port}`]
      await using cluster = await Cluster.start({ seeds, ...options, logger: {} })
      await until(() => cluster.health().ready, { everyMs: 200, timeoutMs: 180_000 })
      const { problems } = cluster.health()
      t.deepEqual(
        problems.map(({ code }) => code),
        ['seed-silent'],
      )
      t.regex(problems[0]?.message ?? '', /a proxy listens there/)
      await t.throwsAsync(cluster.ready({ timeoutMs: 0 }), { code: 'ERR_HEARSAY_TIMEOUT' })
    })
  }
}
