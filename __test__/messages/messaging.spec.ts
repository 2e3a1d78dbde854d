import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep, setImmediate as turn } from 'node:timers/promises'
import test from 'ava'
import { Cluster } from '../../ts/index.ts'
import { child } from '../support/child.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION } from '../support/steady.ts'
import { until } from '../support/until.ts'

const numbers = (from: number, to: number): number[] => Array.from({ length: to - from }, (_, n) => from + n)

/** Subscribes each member to `topic`, and returns the payloads that each receives. */
function listen(clusters: readonly Cluster[], topic = 't'): unknown[][] {
  return clusters.map((cluster) => {
    const heard: unknown[] = []
    cluster.subscribe(topic, (payload) => heard.push(payload))
    return heard
  })
}

staggerTests()

test('a synchronous burst reaches every member completely, including the sender', async (t) => {
  await using tc = await createSteadyCluster(3)
  const heard = listen(tc.clusters)
  for (const n of numbers(0, 10_000)) tc.clusters[0]?.broadcast('t', n)
  await until(() => heard.every((list) => list.length >= 10_000))
  for (const list of heard) t.deepEqual(list, numbers(0, 10_000))
})

test('a partitioned member receives a large backlog exactly once after the partition heals', async (t) => {
  await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
  const heard = listen(tc.clusters)
  let sent = 0
  const say = async (turns: number): Promise<void> => {
    for (let turn = 0; turn < turns; turn++) {
      for (let i = 0; i < 10; i++) tc.clusters[0]?.broadcast('t', sent++)
      await sleep(5)
    }
  }
  await say(20)
  tc.isolate(2)
  await say(100)
  t.true((heard[2]?.length ?? 0) < sent)
  tc.heal()
  await say(20)
  await until(() => heard.every((list) => list.length >= sent))
  for (const list of heard) t.deepEqual(list, numbers(0, sent))
})

test('a partitioned member receives broadcasts even after their sender has crashed', async (t) => {
  await using tc = await createSteadyCluster(4, DEFAULT_DETECTION)
  const heard = listen(tc.clusters)
  tc.isolate(3)
  for (const n of numbers(0, 100)) tc.clusters[0]?.broadcast('t', n)
  await until(() => heard.slice(0, 3).every((list) => list.length === 100))
  await tc.kill(0)
  t.deepEqual(heard[3], [])
  tc.heal()
  await until(() => heard[3]?.length === 100)
  await sleep(300)
  t.deepEqual(heard[3], numbers(0, 100))
})

test('a new subscription receives every later broadcast exactly once', async (t) => {
  await using tc = await createSteadyCluster(4)
  const [a, , , d] = tc.clusters as [Cluster, Cluster, Cluster, Cluster]
  let sent = 0
  for (let round = 0; round < 30; round++) {
    const heard: number[] = []
    const first = sent
    const off = d.subscribe('t', (payload) => heard.push(payload as number))
    for (let i = 0; i < 20; i++) {
      a.broadcast('t', sent++)
      a.broadcast('another', 0)
      if (i % 5 === 0) await sleep(1)
    }
    await until(() => heard.at(-1) === sent - 1)
    t.deepEqual(heard.slice(heard.indexOf(first)), numbers(first, sent), `round ${round}`)
    t.true(heard.length <= 20 + 20, 'nothing from long before')
    off()
    a.broadcast('t', sent++)
    await sleep(round % 3)
  }
})

test('a subscriber whose event loop is blocked during 32 MB of broadcasts receives them all in order', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  const [doneFile, count, bytes] = [join(directory, 'done'), 3_200, 10_000]
  const sender = await Cluster.start({ name: 'sender', codec: 'bytes' })
  t.teardown(() => sender.stop())
  const ended = child(`
    import { existsSync } from 'node:fs'
    const slow = await Cluster.start({ name: 'slow', codec: 'bytes', seeds: ['${sender.self.address}'] })
    slow.on('lagged', (lagged) => console.log('lagged', lagged))
    let next = 0
    slow.subscribe('t', (payload) => {
      const number = new DataView(payload.buffer, payload.byteOffset).getUint32(0)
      if (number !== next++) console.log('expected', next - 1, 'and got', number)
      const word = new Int32Array(new SharedArrayBuffer(4))
      while (!existsSync(${JSON.stringify(doneFile)})) Atomics.wait(word, 0, 0, 20)
      if (next === ${count}) slow.stop().then(() => console.log('whole'))
    })
    slow.state.set('ready', new Uint8Array(1))
  `)
  await until(() => sender.state.has('ready'))
  for (const n of numbers(0, count)) {
    const payload = new Uint8Array(bytes)
    new DataView(payload.buffer).setUint32(0, n)
    sender.broadcast('t', payload)
    if (n % 50 === 0) await sleep(1)
  }
  writeFileSync(doneFile, '')
  t.like(await ended, { stdout: 'whole\n', code: 0 })
})

test.serial(
  'backlogged is set while a member is far behind, and drained() resolves when it catches up',
  async (t) => {
    await using tc = await createSteadyCluster(2, { codec: 'bytes' })
    const [a, b] = tc.clusters as [Cluster, Cluster]
    let heard = 0
    b.subscribe('t', () => heard++)
    await a.broadcast('t', new Uint8Array(1)).drained()
    tc.delay(2_000)
    let sent = a.broadcast('t', new Uint8Array(100_000))
    let count = 2
    for (; !sent.backlogged && count < 400; count++) {
      sent = a.broadcast('t', new Uint8Array(100_000))
      if (count % 10 === 0) await sleep(1)
    }
    t.true(sent.backlogged)
    await t.throwsAsync(sent.drained({ signal: AbortSignal.abort() }), { name: 'AbortError' })
    const drained = sent.drained()
    tc.heal()
    await drained
    await until(() => heard === count)
  },
)

test('bandwidth.bytesPerSecondMax also throttles messages', async (t) => {
  await using tc = await createSteadyCluster(2, {
    codec: 'bytes',
    bandwidth: { bytesPerSecondMax: 400_000 },
  })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  let heard = 0
  b.subscribe('t', () => heard++)
  for (let i = 0; i < 10; i++) a.broadcast('t', new Uint8Array(100_000))
  await until(() => heard === 10)
  t.true((a.metrics().messages.throttled ?? 0) > 0)
})

/**
 * Lengths around the thresholds at which payloads are copied differently, and lengths that are sent in
 * chunks.
 */
const LENGTHS = [0, 1, 100, 4_095, 4_096, 10_000, 32_767, 32_768, 65_536, 300_000, 1_000_000]

/** Returns bytes that vary with the position and with `seed`. */
function payload(length: number, seed: number): Uint8Array {
  const bytes = new Uint8Array(length)
  for (let at = 0; at < length; at++) bytes[at] = (at * 31 + (at >> 8) + seed) & 0xff
  return bytes
}

for (const keys of [undefined, [Buffer.alloc(32, 1).toString('base64')]]) {
  test.serial(
    `payloads of all lengths arrive intact ${keys ? 'with' : 'without'} keys, and later ones do not overwrite them`,
    async (t) => {
      await using tc = await createSteadyCluster(2, { codec: 'bytes', ...(keys && { keys }) })
      const [one, two] = tc.clusters
      if (one === undefined || two === undefined) throw new Error('two members are missing')
      const heard: Uint8Array[] = []
      const asked: Uint8Array[] = []
      two.subscribe('t', (bytes) => heard.push(bytes as Uint8Array))
      two.respond('echo', (bytes) => {
        asked.push(bytes as Uint8Array)
        return bytes
      })
      const answers: Uint8Array[] = []
      for (let round = 0; round < 3; round++) {
        const waiting = LENGTHS.map((length, i) => {
          const bytes = payload(length, round * 100 + i)
          one.broadcast('t', bytes)
          return one.request(two.self.name, 'echo', bytes, { timeoutMs: 60_000 })
        })
        answers.push(...((await Promise.all(waiting)) as Uint8Array[]))
      }
      while (heard.length < 3 * LENGTHS.length) await turn()
      const expected = [0, 1, 2].flatMap((round) =>
        LENGTHS.map((length, i) => payload(length, round * 100 + i)),
      )
      const same = (found: Uint8Array[]): boolean[] =>
        expected.map((bytes, i) => Buffer.compare(bytes, found[i] ?? new Uint8Array(1)) === 0)
      const all = expected.map(() => true)
      t.deepEqual(same(heard), all, 'broadcasts')
      t.deepEqual(same(asked), all, 'requests')
      t.deepEqual(same(answers), all, 'answers')
      // Each payload needs its own buffer, because transferring it to a worker moves the whole buffer.
      const buffers = new Set([...heard, ...answers].map(({ buffer }) => buffer))
      t.is(buffers.size, heard.length + answers.length)
      t.true([...heard, ...answers].every(({ byteLength, buffer }) => byteLength === buffer.byteLength))
    },
  )
}
