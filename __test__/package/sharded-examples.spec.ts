// The examples `replicated-store` and `rooms`. Each is copied out of the repository and compiled there.
import { execFile, spawn } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import test, { type ExecutionContext } from 'ava'
import type { Cluster } from '../../ts/index.js'
import type { TestCluster } from '../../ts/testing.js'
import { gate } from '../support/gate.js'
import { freeAddress, freePort } from '../support/ports.mjs'
import { unix } from '../support/signals.js'
import { until } from '../support/until.js'

const root = join(import.meta.dirname, '../..')
const copies = mkdtempSync(join(tmpdir(), 'hearsay-examples-'))
const node = (...args: string[]) => promisify(execFile)(process.execPath, args, { timeout: 290_000 })
const load = (...path: string[]) => import(pathToFileURL(join(...path)).href)
const { createTestCluster, faults } = await load(root, 'dist/testing.js')

test.before('both copies compile in strict mode', async () => {
  mkdirSync(join(copies, 'node_modules'))
  symlinkSync(root, join(copies, 'node_modules/hearsay'), 'junction')
  // The tests' TypeScript loader adds imports of @oxc-node to the files that it loads.
  for (const scope of ['node_modules/@types', 'node_modules/@oxc-node'])
    symlinkSync(join(root, scope), join(copies, scope), 'junction')
  for (const name of ['replicated-store', 'rooms']) {
    cpSync(join(root, 'examples', name), join(copies, name), { recursive: true })
    await node(join(root, 'node_modules/typescript7/bin/tsc'), '-p', join(copies, name))
  }
})
test.after.always(() => rmSync(copies, { recursive: true, force: true }))

/** Members of the built package, which the copies import too. */
async function startMembers(t: ExecutionContext, count: number): Promise<TestCluster> {
  const tc = await createTestCluster(count, { failureDetector: { patienceMs: 30_000 } })
  t.teardown(() => tc.stopAll())
  return tc
}

const keysUpTo = (length: number) => Array.from({ length }, (_, index) => `k${index}`)

/** Starts `before` stores that hold these keys, on the first of `after` members. */
async function startFilledStore(t: ExecutionContext, keys: string[], before: number, after: number) {
  const { startStore } = await load(copies, 'replicated-store/dist/store.js')
  const { clusters } = await startMembers(t, after)
  const stores = await Promise.all(clusters.slice(0, before).map((member) => startStore(member)))
  for (const cluster of clusters.slice(0, before)) {
    for (let at = 0; at < keys.length; at += 1_000) {
      const items = keys.slice(at, at + 1_000).map((key) => ({ key, value: key, time: 1, id: key }))
      await cluster.request(cluster.self.name, 'write', items, { timeoutMs: 60_000 })
    }
  }
  await until(() =>
    clusters.every((cluster) => cluster.members().filter(({ tags }) => tags.shards).length === before),
  )
  const grow = async () =>
    stores.push(...(await Promise.all(clusters.slice(before).map((member) => startStore(member)))))
  const countReplicas = () => stores.reduce((sum, store) => sum + store.items().length, 0)
  return { clusters, stores, grow, countReplicas }
}

test.serial(
  'the store finds all of 40,000 keys while it grows from three to six members, and moves batches',
  async (t) => {
    t.timeout(300_000)
    const keys = keysUpTo(40_000)
    const { clusters, stores, grow, countReplicas } = await startFilledStore(t, keys, 3, 6)
    let transferRequests = 0
    for (const cluster of clusters) {
      const request = cluster.request.bind(cluster)
      cluster.request = ((...args: Parameters<typeof request>) => {
        if (args[1] === 'write') transferRequests++
        return request(...args)
      }) as typeof request
    }
    await grow()
    const missed: string[] = []
    let reads = 0
    async function readSome() {
      const calls = Array.from({ length: 30 }, async () => {
        const key = keys[reads++ % keys.length] as string
        if ((await stores[reads % 6].get(key)) !== key) missed.push(key)
      })
      await Promise.all(calls)
    }
    const hasMoved = () =>
      stores.every((store) => store.items().length < keys.length) && countReplicas() === 3 * keys.length
    do for (let round = 0; round < 5; round++) await readSome()
    while (!hasMoved())
    t.log(`${reads} reads during ${transferRequests} transfer requests`)
    t.deepEqual(missed, [])
    t.true(transferRequests < keys.length / 20)
    const held = stores.flatMap((store) => store.items()).map(({ key }) => key)
    t.is(new Set(held).size, keys.length)
  },
)

test.serial(
  'the store keeps its keys when two empty members join the only one, and when it drains',
  async (t) => {
    const keys = keysUpTo(100)
    const { clusters, stores, grow } = await startFilledStore(t, keys, 1, 3)
    // The empty members answer first.
    const slow = faults(clusters[0])
    slow.delay(100)
    await grow()
    await until(() => clusters.every((cluster) => cluster.members({ tags: { role: 'store' } }).length === 3))
    const readAll = () => Promise.all(keys.map((key) => stores[2].get(key)))
    t.deepEqual(await readAll(), keys)
    slow.heal()
    await until(async () => (await stores[0].drain()) === 0)
    t.deepEqual(await readAll(), keys)
    t.is(await stores[2].get('unknown'), undefined)
  },
)

test('the store reports a missing key without waiting for a silent replica', async (t) => {
  const { clusters, stores } = await startFilledStore(t, keysUpTo(20), 3, 3)
  const [reader, , silent] = clusters as [Cluster, Cluster, Cluster]
  const request = reader.request.bind(reader)
  reader.request = ((...args: Parameters<typeof request>) =>
    args[0] === silent.self.name && args[1] === 'read' ? gate().opened : request(...args)) as typeof request
  const results: unknown[] = []
  // Reads wait for all replicas until those have compared their trees.
  await until(
    () => {
      if (results.length > 0) return true
      stores[0].get('unknown').then((value: unknown) => results.push(value), t.log)
      return false
    },
    { everyMs: 200 },
  )
  t.is(results[0], undefined)
  t.is(await stores[0].get('k1'), 'k1')
})

test('a drain of the store retries a transfer that fails after a long time', async (t) => {
  const keys = keysUpTo(20)
  const { clusters, stores, grow } = await startFilledStore(t, keys, 1, 2)
  const [leaving] = clusters as [Cluster]
  const request = leaving.request.bind(leaving)
  const outage = gate()
  leaving.request = () => outage.opened.then(() => Promise.reject(new Error('the transfer failed')))
  await grow()
  await until(() => leaving.members({ tags: { role: 'store' } }).length === 2)
  const drained = stores[0].drain()
  // Longer than the store's DRAIN_RETRY_FOR_MS.
  await sleep(10_500)
  leaving.request = request
  outage.open()
  t.is(await drained, 0)
  t.is(stores[1].items().length, keys.length)
})

test.serial('a rule that rejects a move runs once, and an idle room releases its lock', async (t) => {
  const { startRooms, MoveRejected } = await load(copies, 'rooms/dist/rooms.js')
  const [cluster] = (await startMembers(t, 1)).clusters
  let rejections = 0
  const checkMove = (_moves: string[], move: string) => {
    if (move === 'illegal') throw new Error(`rejection ${++rejections}`)
  }
  const rooms = await startRooms(cluster, checkMove, 200)
  await rooms.play('1', 'e4')
  await t.throwsAsync(rooms.play('1', 'illegal'), { instanceOf: MoveRejected, message: 'rejection 1' })
  await cluster?.lock('room/1', () => {}, { timeoutMs: 60_000 })
  t.deepEqual(await rooms.play('1', 'e5'), ['e4', 'e5'])

  await rooms.play('2', 'a'.repeat(600_000))
  await t.throwsAsync(rooms.play('2', 'b'.repeat(600_000)), { instanceOf: MoveRejected }, 'the room is full')
})

const EXAMPLES = {
  'replicated-store': {
    write: { method: 'PUT', query: 'key=tea&value=3' },
    read: { method: 'GET', query: 'key=tea' },
    expected: '3',
    afterDisruption: (servers: number) => `0 writes lost, each key on 3 of ${servers} servers`,
  },
  rooms: {
    write: { method: 'POST', query: 'room=1&move=e4' },
    read: { method: 'POST', query: 'room=1&move=e5' },
    expected: ['e4', 'e5'],
    afterDisruption: () => '0 moves lost, 0 applied twice',
  },
}
/** The health problems that servers print during a partition. */
const PROBLEMS = /^hearsay: .*\n/gm
const DISRUPTIONS = Object.entries({ join: 5, 'rolling restart': 5, partition: 5, kill: 4 })

// These tests mostly wait, so they run concurrently.
for (const [name, { write, read, expected, afterDisruption }] of Object.entries(EXAMPLES)) {
  test(`a copy of the example ${name} serves requests`, async (t) => {
    const seeds = [await freeAddress(), await freeAddress()]
    const ports = [await freePort(), await freePort()]
    for (const [index, port] of ports.entries()) {
      const env = { ...process.env, PORT: `${port}`, BIND: seeds[index], SEEDS: seeds.join(',') }
      const server = spawn(process.execPath, ['dist/server.js'], {
        cwd: join(copies, name),
        env,
        stdio: 'ignore',
      })
      t.teardown(() => void server.kill('SIGKILL'))
    }
    let response: Response | undefined
    for (const [index, { method, query }] of [write, read].entries()) {
      const send = async () => {
        response = await fetch(`http://127.0.0.1:${ports[index]}/?${query}`, { method }).catch(
          () => undefined,
        )
        return response?.ok
      }
      await until(send, { everyMs: 200 })
    }
    t.deepEqual(await response?.json(), expected)
  })

  unix(
    `the example ${name} loses nothing in a join, a rolling restart, a partition and a kill`,
    async (t) => {
      t.timeout(300_000)
      const { stdout, stderr } = await node(join(root, 'examples', name, 'main.mjs'))
      t.is(stderr.replace(PROBLEMS, ''), '')
      t.deepEqual(
        stdout.trim().split('\n'),
        DISRUPTIONS.map(([step, servers]) => `${step}: ${afterDisruption(servers)}`),
      )
    },
  )
}
