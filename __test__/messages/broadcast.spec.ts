import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { Cluster, type Lagged } from '../../ts/index.ts'
import { Flusher } from '../../ts/messages/flusher.ts'
import type { NativeCluster } from '../../ts/native.ts'
import { child } from '../support/child.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION, OUTLASTS_STALL_MS } from '../support/steady.ts'
import { until } from '../support/until.ts'

/** For waits that must succeed. On a loaded machine, the default timeout can pass first. */
const patient = { timeoutMs: 60_000 }

staggerTests()

test.serial('every member, including the sender, receives each broadcast once and in order', async (t) => {
  await using tc = await createSteadyCluster(3)
  const heard = tc.clusters.map(() => [] as string[])
  for (const [i, cluster] of tc.clusters.entries()) {
    cluster.subscribe('t', (payload, { from }) => heard[i]?.push(`${from}:${payload}`))
    cluster.subscribe('other', () => t.fail())
  }
  for (let n = 0; n < 50; n++) {
    t.is(tc.clusters[0]?.broadcast('t', n).backlogged, false)
    tc.clusters[1]?.broadcast('t', n)
  }
  await until(() => heard.every((list) => list.length >= 100))
  // A duplicate would arrive before a later broadcast from the same sender.
  let ends = 0
  for (const cluster of tc.clusters) cluster.subscribe('end', () => ends++)
  for (const cluster of tc.clusters.slice(0, 2)) cluster.broadcast('end')
  await until(() => ends === 6)
  for (const list of heard) {
    t.is(list.length, 100)
    for (const from of ['m0:', 'm1:']) {
      const mine = list.filter((text) => text.startsWith(from))
      t.deepEqual(
        mine,
        Array.from({ length: 50 }, (_, n) => `${from}${n}`),
      )
    }
  }
  t.is(tc.clusters[2]?.state.size, 0)
  t.is(tc.clusters[2]?.metrics().talk.broadcastsDelivered, 102)
})

test('each handler receives only the broadcasts sent while it is subscribed', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  await a.broadcast('t', 'before').reached(patient)
  const heard: string[] = []
  const offs = ['x', 'y'].map((name) => b.subscribe('t', (payload) => heard.push(`${name} ${payload}`)))
  await a.broadcast('t', 1).reached(patient)
  await until(() => heard.length === 2)
  offs[0]?.()
  offs[0]?.()
  await a.broadcast('t', 2).reached(patient)
  await until(() => heard.length === 3)
  offs[1]?.()
  await a.broadcast('t', 3).reached(patient)
  b.subscribe('t', (payload) => heard.push(`z ${payload}`))
  await a.broadcast('t', 4).reached(patient)
  await until(() => heard.length === 4)
  t.deepEqual(heard, ['x 1', 'y 1', 'y 2', 'z 4'])
})

test('reached() counts the members that received a broadcast, and resolves on timeout', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a] = tc.clusters as [Cluster]
  t.deepEqual(await a.broadcast('t', 1).reached(patient), { members: 3, of: 3 })
  tc.isolate(2)
  const sent = a.broadcast('t', 2)
  const began = performance.now()
  t.deepEqual(await sent.reached({ timeoutMs: OUTLASTS_STALL_MS }), { members: 2, of: 3 })
  t.true(performance.now() - began >= OUTLASTS_STALL_MS - 10)
  tc.heal()
  t.deepEqual(await sent.reached(patient), { members: 3, of: 3 })
  await using alone = await Cluster.start()
  t.deepEqual(await alone.broadcast('t', 1).reached(), { members: 1, of: 1 })
})

test('a partitioned member receives the missed broadcasts after the partition heals', async (t) => {
  await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
  const heard: unknown[] = []
  tc.clusters[2]?.subscribe('t', (payload) => heard.push(payload))
  tc.isolate(2)
  for (let n = 0; n < 10; n++) tc.clusters[0]?.broadcast('t', n)
  await until(() => tc.clusters[0]?.member('m2')?.liveness === 'dead')
  t.deepEqual(heard, [])
  tc.heal()
  await until(() => heard.length === 10)
  t.deepEqual(heard, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9])
})

test('a small broadcast does not overtake a 300 kB one', async (t) => {
  await using tc = await createSteadyCluster(3, { codec: 'bytes' })
  const heard: number[] = []
  tc.clusters[2]?.subscribe('t', (payload) => heard.push((payload as Uint8Array).length))
  tc.clusters[0]?.broadcast('t', new Uint8Array(300_000).fill(7))
  tc.clusters[0]?.broadcast('t', new Uint8Array(5))
  await until(() => heard.length === 2)
  t.deepEqual(heard, [300_000, 5])
})

test('broadcast() and subscribe() throw on invalid arguments and exceeded limits', async (t) => {
  await using cluster = await Cluster.start({ limits: { valueBytesMax: 100 } })
  const topic = { code: 'ERR_HEARSAY_TOPIC', message: /1\.\.256 bytes, got 257/ }
  t.throws(() => cluster.broadcast('t'.repeat(257), 1), topic)
  t.throws(() => cluster.subscribe('t'.repeat(257), () => {}), topic)
  t.throws(() => cluster.broadcast('', 1), { code: 'ERR_HEARSAY_TOPIC' })
  t.throws(() => cluster.broadcast('\ud800', 1), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.throws(() => cluster.subscribe('t', 1 as never), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.throws(() => cluster.broadcast('t', 'x'.repeat(99)), {
    code: 'ERR_HEARSAY_VALUE',
    message: /payload must have at most 100 bytes, got 101/,
  })
  const cycle: { self?: unknown } = {}
  cycle.self = cycle
  for (const bad of [() => 1, cycle, { deep: [undefined] }]) {
    t.throws(() => cluster.broadcast('t', bad), {
      code: 'ERR_HEARSAY_CODEC',
      message: /^the payload of 't' cannot be encoded/,
    })
  }
  t.is(cluster.metrics().talk.broadcastsSent, 0)
  await t.throwsAsync(cluster.broadcast('t', 1).reached({ timeout: 1 } as never), {
    message: 'unknown option reached.timeout; did you mean reached.timeoutMs?',
  })
})

test('an error thrown by a handler is rethrown after the other handlers have run', async (t) => {
  await using cluster = await Cluster.start()
  const heard: unknown[] = []
  cluster.subscribe('t', () => {
    throw new Error('from a handler')
  })
  cluster.subscribe('t', (payload) => heard.push(payload))
  const caught: string[] = []
  const listeners = process.listeners('uncaughtException')
  process.removeAllListeners('uncaughtException')
  process.on('uncaughtException', (error) => caught.push(error.message))
  try {
    cluster.broadcast('t', 1)
    await until(() => caught.length > 0)
  } finally {
    process.removeAllListeners('uncaughtException')
    for (const listener of listeners) process.on('uncaughtException', listener)
  }
  t.deepEqual(heard, [1])
  t.deepEqual(caught, ['from a handler'])
  t.is(cluster.size, 1)
})

test('a payload that cannot be decoded emits an error event', async (t) => {
  await using tc = await createSteadyCluster(2, (i) => ({ codec: i === 0 ? 'bytes' : 'json' }))
  const [a, b] = tc.clusters as [Cluster, Cluster]
  b.subscribe('t', () => t.fail())
  const failed = once(b, 'error')
  a.broadcast('t', Uint8Array.of(0xff))
  const [error] = await failed
  t.like(error, { code: 'ERR_HEARSAY_CODEC' })
  t.regex(error.message, /^the payload of 't' from m0 cannot be decoded/)
})

test.serial(
  'a subscriber that falls behind gets a lagged event with the number of missed broadcasts',
  async (t) => {
    await using tc = await createSteadyCluster(2, { bandwidth: { bytesPerSecondMax: 100_000_000 } })
    const [a, b] = tc.clusters as [Cluster, Cluster]
    let heard = 0
    const lags: Lagged[] = []
    b.on('lagged', (lagged) => lags.push(lagged))
    b.subscribe('t', () => heard++)
    a.subscribe('t', () => {})
    // Send synchronously, so that nothing is read meanwhile. Both ring buffers hold 8,192 items.
    const sent = 12_000
    for (let n = 0; n < sent; n++) a.broadcast('t', n)
    const count = (): number => lags.reduce((sum, { dropped }) => sum + dropped, 0)
    await until(() => heard + count() >= sent)
    t.is(heard + count(), sent)
    t.true(lags.every(({ source }) => source === 'broadcasts'))
  },
)

test('stop and abort reject a pending reached()', async (t) => {
  const tc = await createSteadyCluster(2, DEFAULT_DETECTION)
  const [a] = tc.clusters as [Cluster]
  tc.isolate(1)
  const sent = a.broadcast('t', 1)
  const controller = new AbortController()
  const aborted = sent.reached({ signal: controller.signal })
  controller.abort('enough')
  await t.throwsAsync(aborted, { name: 'AbortError' })
  await t.throwsAsync(sent.reached({ signal: AbortSignal.abort() }), { name: 'AbortError' })
  const pending = sent.reached({ timeoutMs: 60_000 })
  const rejected = t.throwsAsync(pending, { code: 'ERR_HEARSAY_STOPPED' })
  await tc.stopAll()
  await rejected
  t.throws(() => a.broadcast('t', 1), { code: 'ERR_HEARSAY_STOPPED' })
  t.throws(() => a.subscribe('t', () => {}), { code: 'ERR_HEARSAY_STOPPED' })
  await t.throwsAsync(sent.reached(), { code: 'ERR_HEARSAY_STOPPED' })
})

test.serial('drained() times out while a slow member has a backlog', async (t) => {
  await using tc = await createSteadyCluster(2, { codec: 'bytes' })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  b.subscribe('t', () => {})
  await a.broadcast('t', new Uint8Array(1)).reached(patient)
  tc.delay(2_000)
  let sent = a.broadcast('t', new Uint8Array(100_000))
  for (let i = 0; !sent.backlogged && i < 400; i++) {
    sent = a.broadcast('t', new Uint8Array(100_000))
    if (i % 10 === 0) await sleep(1)
  }
  t.true(sent.backlogged)
  await t.throwsAsync(sent.drained({ timeoutMs: 0 }), { code: 'ERR_HEARSAY_TIMEOUT' })
  tc.heal()
  await sent.drained({ timeoutMs: 60_000 })
})

test('under the permission model, messages arrive without a socket in JavaScript', async (t) => {
  const flag = process.allowedNodeEnvironmentFlags.has('--permission')
    ? '--permission'
    : '--experimental-permission'
  const { stdout, stderr } = await child(
    `
    import { createHook } from 'node:async_hooks'
    let sockets = 0
    createHook({ init: (_id, type) => void (sockets += type === 'TCPWRAP') }).enable()
    const a = await Cluster.start()
    const b = await Cluster.start({ seeds: [a.self.address] })
    await a.waitFor({ members: 2 })
    const heard = new Promise((resolve) => b.subscribe('chat', resolve))
    a.broadcast('chat', 'hello')
    console.log(await heard, sockets)
    await Promise.all([a.stop(), b.stop()])`,
    { nodeArguments: [flag, '--allow-addons', '--allow-fs-read=*'] },
  )
  t.is(stdout, 'hello 0\n', stderr)
})

/** Runs each function in a callback of its own, all in one turn of the event loop. */
function inOneTurn(callbacks: (() => unknown)[]): Promise<unknown[]> {
  return Promise.all(callbacks.map((run) => new Promise((resolve) => setImmediate(() => resolve(run())))))
}

const upTo = (count: number): number[] => Array.from({ length: count }, (_, n) => n)

test.serial('the broadcasts of many callbacks in one turn keep their order', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const heard: unknown[] = []
  b.subscribe('t', (n) => heard.push(n))
  await inOneTurn(upTo(1_000).map((n) => () => a.broadcast('t', n)))
  await until(() => heard.length === 1_000)
  t.deepEqual(heard, upTo(1_000))
})

test.serial('the later callbacks of a busy turn cork their writes until the turn ends', async (t) => {
  let calls = ''
  const native = { flushMessages: () => (calls += 'F'), flushCorked: () => (calls += 'c') }
  const flusher = new Flusher(() => native as unknown as NativeCluster)
  await inOneTurn(upTo(100).map(() => () => flusher.addMessage()))
  await inOneTurn([() => {}])
  t.is(calls, `${'F'.repeat(9)}${'c'.repeat(91)}F`)
})

test.serial('a direct message does not overtake the broadcasts of earlier callbacks', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const heard: unknown[] = []
  b.subscribe('t', (n) => heard.push(n))
  b.respond('r', (n) => heard.push(n))
  await Promise.all([a.request(b.self.name, 'r', 0, patient), a.broadcast('t', 0).reached(patient)])
  await until(() => heard.length === 2)
  heard.length = 0
  const send = (n: number) => (n % 5 === 4 ? a.request(b.self.name, 'r', n, patient) : a.broadcast('t', n))
  await inOneTurn(upTo(50).map((n) => () => send(n)))
  t.deepEqual(heard, upTo(50))
})

test.serial('a callback that outlasts the leave loses no broadcast silently', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  let [accepted, accounted] = [0, 0]
  a.subscribe('t', () => accounted++)
  a.on('lagged', ({ dropped }) => (accounted += dropped))
  // While a request is open, the leaving member may still broadcast.
  await new Promise((started) => {
    b.respond('work', () => new Promise(() => started(null)))
    a.request(b.self.name, 'work', null, patient).catch(() => {})
  })
  const announced = once(a, 'memberLeft')
  const leaving = b.leave({ timeoutMs: 1_000 })
  await announced
  const broadcastUntilStopped = () => {
    for (; ; accepted++) {
      b.broadcast('t', accepted)
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5)
    }
  }
  t.throws(broadcastUntilStopped, { code: 'ERR_HEARSAY_STOPPED' })
  await leaving
  await until(() => accounted >= accepted)
  t.is(accounted, accepted)
})

for (const [what, last] of Object.entries({
  'blocks the event loop': 'Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0)',
  'exits the process with an error': 'process.exit(1)',
  'gets SIGKILL': "process.kill(process.pid, 'SIGKILL')",
  'gets SIGTERM': "process.kill(process.pid, 'SIGTERM')",
  'stops the member': 'void sender.stop()',
})) {
  test(`broadcasts are delivered although a later callback of their turn ${what}`, async (t) => {
    await using receiver = await Cluster.start()
    const heard: unknown[] = []
    receiver.subscribe('t', (n) => heard.push(n))
    const ended = child(`
      const sender = await Cluster.start({ seeds: ['${receiver.self.address}'] })
      await sender.ready({ members: 2, timeoutMs: 60_000 })
      await sender.broadcast('t', process.pid).reached({ timeoutMs: 60_000 })
      for (let n = 0; n < 30; n++) setImmediate(() => sender.broadcast('t', n))
      setImmediate(() => ${last})
    `)
    await until(() => heard.length === 31)
    t.deepEqual(heard.slice(1), upTo(30))
    if (last.startsWith('Atomics')) process.kill(heard[0] as number, 'SIGKILL')
    await ended
  })
}
