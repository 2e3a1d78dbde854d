import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import test from 'ava'
import { createResumableStreamContext } from 'resumable-stream/generic'
import { Server } from 'socket.io'
import { io as connect } from 'socket.io-client'
import { Cluster } from '../../ts/index.ts'
import { resumableStream } from '../../ts/integrations/pubsub/resumable-stream.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'
import { MemberProcess } from '../support/member-process.mjs'
import { until } from '../support/until.ts'

test('a stream begins while the event loop of another server is blocked permanently', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  const other = await MemberProcess.forTest(
    t,
    new URL('../integrations/socket-io.process.ts', import.meta.url),
    {
      SEED: cluster.self.address,
    },
  )
  await cluster.waitFor({ members: 2, timeoutMs: 60_000 })
  await other.call('blockEventLoop')
  const streams = createResumableStreamContext({ waitUntil: null, ...resumableStream(cluster) })
  const make = (): ReadableStream<string> =>
    new ReadableStream({
      start(controller) {
        controller.enqueue('text')
        controller.close()
      },
    })
  let text = ''
  for await (const part of (await streams.resumableStream('s', make)) ?? []) text += part
  t.is(text, 'text')
})

test('clients of a server whose event loop is blocked for good can go on at another one', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  const http = createServer()
  const adapter = createAdapter(cluster, { requestsTimeout: 500 })
  const io = new Server(http, { adapter, connectionStateRecovery: {} })
  http.listen(0, '127.0.0.1')
  await once(http, 'listening')
  t.teardown(() => io.close())

  const other = await MemberProcess.forTest(
    t,
    new URL('../integrations/socket-io.process.ts', import.meta.url),
    {
      SEED: cluster.self.address,
      RECOVERY: '',
    },
  )
  await until(async () => (await io.of('/').adapter.serverCount()) === 2)
  const ports = [await other.call<number>('port'), (http.address() as AddressInfo).port]
  const [before, again] = ports.map((port) => {
    const options = { transports: ['websocket'], forceNew: true, autoConnect: false }
    const socket = connect(`http://127.0.0.1:${port}`, options)
    t.teardown(() => socket.disconnect())
    return socket
  }) as [ReturnType<typeof connect>, ReturnType<typeof connect>]
  const said = once(before as never, 'all')
  before.connect()
  await once(before as never, 'connect')
  await other.call('emit', 0)
  await said
  await other.call('blockEventLoop')

  // What a client sends that comes back.
  const { _pid, _lastOffset } = before as unknown as { _pid: string; _lastOffset: string }
  t.truthy(_lastOffset)
  Object.assign(again, { _pid, _lastOffset })
  again.connect()
  await once(again as never, 'connect')
  t.false(again.recovered)
})
