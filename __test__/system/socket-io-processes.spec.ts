import test, { type ExecutionContext } from 'ava'
import { Server } from 'socket.io'
import { Cluster } from '../../ts/index.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'
import { MemberProcess } from '../support/member-process.mjs'
import { unix } from '../support/signals.ts'
import { until } from '../support/until.ts'

/** Starts a server here and one in a child process. Neither member declares the other dead during a test. */
async function start(t: ExecutionContext) {
  const cluster = await Cluster.start({ profile: 'local', failureDetector: { patienceMs: 60_000 } })
  const io = new Server({
    adapter: createAdapter(cluster, { heartbeatTimeout: 2_000, requestsTimeout: 60_000 }),
  })
  const { adapter } = io.of('/')
  t.teardown(async () => {
    await adapter.close()
    await cluster.leave()
  })
  const script = new URL('../integrations/socket-io.process.ts', import.meta.url)
  const other = await MemberProcess.forTest(t, script, { SEED: cluster.self.address })
  const untilCount = (count: number) => until(async () => (await adapter.serverCount()) === count)
  await untilCount(2)
  return { cluster, io, other, untilCount }
}

test('an idle server with a blocked event loop counts as gone until it resumes', async (t) => {
  const { cluster, io, other, untilCount } = await start(t)
  const blocked = other.call('blockEventLoop', 10_000)
  await untilCount(1)
  t.deepEqual(await io.serverSideEmitWithAck('hello', 'you'), [])
  await blocked
  await untilCount(2)
  t.deepEqual(await io.serverSideEmitWithAck('hello', 'you'), ['hello you'])
  t.is(cluster.metrics().detector.deaths, 0)
})

for (const isIdle of [true, false]) {
  unix(
    `a paused server counts as gone until it resumes, ${isIdle ? 'without' : 'with'} a request`,
    async (t) => {
      const { cluster, io, other, untilCount } = await start(t)
      other.child.kill('SIGSTOP')
      if (!isIdle) t.deepEqual(await io.serverSideEmitWithAck('hello', 'you'), [])
      await untilCount(1)
      other.child.kill('SIGCONT')
      await untilCount(2)
      t.deepEqual(await io.serverSideEmitWithAck('hello', 'you'), ['hello you'])
      t.is(cluster.metrics().detector.deaths, 0)
    },
  )
}
