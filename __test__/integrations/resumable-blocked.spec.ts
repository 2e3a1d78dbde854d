import test from 'ava'
import { createResumableStreamContext } from 'resumable-stream/generic'
import { Cluster } from '../../ts/index.js'
import { resumableStream } from '../../ts/integrations/pubsub/resumable-stream.js'
import { Process } from '../support/process.js'

test('a stream begins while the event loop of another server is blocked for good', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  const other = await Process.start(t, new URL('./socket-io.process.ts', import.meta.url), {
    SEED: cluster.self.address,
  })
  await cluster.waitFor({ members: 2, timeoutMs: 60_000 })
  await other.call('block')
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
