// A caller waits 1 s for a member that has left, unless that member announces an answer. The addon measures
// that time and the timeouts of calls, so these tests have to let them pass.
import { once } from 'node:events'
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { Cluster } from '../../ts/index.ts'
import { child } from '../support/child.ts'
import { gate } from '../support/gate.ts'
import { startBehind, startRecorder } from '../support/recorder.ts'
import { until } from '../support/until.ts'

const PAST_GRACE_MS = 2_000
const long = { timeoutMs: 60_000 }
const failureDetector = { patienceMs: 30_000 }

/** Starts a process that makes `call`, blocks its event loop until `resume()`, and prints the outcome. */
function startBlockedCaller(t: ExecutionContext, seed: string, call: string, options = {}) {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-leave-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  const flag = join(directory, 'resume')
  const ended = child(`
    import { existsSync, rmSync } from 'node:fs'
    import { setImmediate as turn } from 'node:timers/promises'
    const [flag, long, failureDetector] = ${JSON.stringify([flag, long, failureDetector])}
    const c = await Cluster.start({ seeds: ['${seed}'], failureDetector, ...${JSON.stringify(options)} })
    await c.ready({ members: 2, ...long })
    const outcome = ${call}.catch((error) => error.message)
    await turn()
    while (!existsSync(flag)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20)
    for (let n = 0; n < 5; n++) await turn()
    rmSync(flag)
    console.log(await outcome)
    await c.stop()`)
  const resume = (): Promise<void> => {
    writeFileSync(flag, '')
    return until(() => !existsSync(flag))
  }
  return { resume, ended }
}

for (const when of ['before', 'after']) {
  test(`a blocked caller gets the answer that a leaving member gives ${when} the caller resumes`, async (t) => {
    await using server = await Cluster.start({ name: 'server', failureDetector })
    const [asked, work] = [gate(), gate()]
    server.respond('work', async () => {
      asked.open()
      await work.opened
      return 'done'
    })
    const caller = startBlockedCaller(t, server.self.address, `c.request('server', 'work', null, long)`)
    t.is(await Promise.race([asked.opened, caller.ended]), undefined)
    const leaving = server.leave(long)
    if (when === 'before') work.open()
    await sleep(PAST_GRACE_MS)
    await caller.resume()
    work.open()
    t.like(await caller.ended, { stdout: 'done\n', code: 0 })
    await leaving
  })
}

test('a blocked sender gets the acknowledgement of a member that has left meanwhile', async (t) => {
  await using server = await Cluster.start({ name: 'server', failureDetector })
  const received = new Promise((resolve) => server.subscribe('mail', resolve))
  const call = `c.send('server', 'mail', 1, long).then(() => 'done')`
  const caller = startBlockedCaller(t, server.self.address, call)
  t.is(await Promise.race([received, caller.ended]), 1)
  await server.leave(long)
  await sleep(PAST_GRACE_MS)
  await caller.resume()
  t.like(await caller.ended, { stdout: 'done\n', code: 0 })
})

for (const [name, call] of Object.entries({
  request: `c.request('server', 'work', payload, options)`,
  query: `c.query('work', payload, options).next().then(({ value }) => value.error?.message ?? value.value)`,
  send: `c.send('server', 'work', payload, options).then(() => 'done')`,
})) {
  test(`a caller that is blocked past the timeout of ${name}() gets the answer that had arrived`, async (t) => {
    // At this rate, 20 kB are first retried after 9 s. A retry would bypass the caller's event loop.
    const bandwidth = { bytesPerSecondMax: 10_000, messageBytesPerSecondMax: 1e9 }
    const timeoutMs = 7_000
    await using server = await Cluster.start({ name: 'server', failureDetector, bandwidth })
    const asked = gate()
    server.respond('connect', () => null)
    server.subscribe('work', () => asked.open())
    server.respond('work', () => {
      asked.open()
      return 'done'.padEnd(20_000)
    })
    const connect = `await c.request('server', 'connect', null, long)`
    const outcome = `((payload, options) => ${call})('x'.repeat(20_000), { timeoutMs: ${timeoutMs} })`
    const caller = startBlockedCaller(
      t,
      server.self.address,
      `(${connect}, ${outcome}).then((text) => text.trim())`,
      { bandwidth },
    )
    t.is(await Promise.race([asked.opened, caller.ended]), undefined)
    await sleep(timeoutMs + 500)
    await caller.resume()
    t.like(await caller.ended, { stdout: 'done\n', code: 0 })
  })
}

// Serial, because the recorder forwards datagrams on this event loop.
test.serial(
  'a leaving member announces and gives its answer while its stream to the caller is stalled',
  async (t) => {
    await using server = await Cluster.start({ name: 'server', failureDetector })
    using recorder = await startRecorder()
    const [started, port] = await startBehind(recorder.address, { failureDetector })
    await using caller = started
    recorder.target = port
    await caller.join([server.self.address], long)
    await caller.ready({ members: 2, ...long })
    recorder.holdsStreams = true
    const left = once(caller, 'memberLeft')
    server.respond('work', () => left.then(() => sleep(PAST_GRACE_MS, 'done')))
    const answer = caller.request('server', 'work', null, long)
    await until(() => server.metrics().talk.mailReceived > 0)
    const leaving = server.leave(long)
    t.is(await answer, 'done')
    recorder.holdsStreams = false
    await leaving
  },
)
