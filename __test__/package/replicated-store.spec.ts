// The example `replicated-store`. It is copied out of the repository and compiled there.
import { execFile, spawn } from 'node:child_process'
import { appendFileSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import test, { type ExecutionContext } from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { scratch } from '../support/backups.ts'
import { copyExample, load, root } from '../support/example-copy.ts'
import { gate } from '../support/gate.ts'
import { freeAddress, freePort } from '../support/ports.mjs'
import { untilSettled } from '../support/roster.ts'
import { unix } from '../support/signals.ts'
import { until } from '../support/until.ts'

const { createTestCluster } = await load(root, 'dist/testing.js')
const copy = copyExample('replicated-store')

const item = (key: string, time = 1) => ({ key, value: key, time, id: `${key}/${time}` })
const keysUpTo = (length: number) => Array.from({ length }, (_, index) => `k${index}`)

/** Starts `after` members of the built package. The first `before` run a store, and each has all keys on its disk. */
async function startFilledStore(t: ExecutionContext, keys: string[], before: number, after: number) {
  const { startStore } = await load(copy, 'dist/store.js')
  const { Shard, shardOf } = await load(copy, 'dist/shard.js')
  const directory = scratch(t)
  const path = (index: number) => join(directory, `${index}`)
  const options = (index: number) => ({
    failureDetector: { patienceMs: 30_000 },
    storage: { path: path(index) },
  })
  const tc = await createTestCluster(after, options)
  t.teardown(() => tc.stopAll())
  const clusters: Cluster[] = tc.clusters
  const shards = new Map<number, string[]>()
  for (const key of keys) shards.getOrInsertComputed(shardOf(key), () => []).push(key)
  const seed = (index: number) =>
    shards.forEach(
      (own, id) => void new Shard(join(path(index), `${id}.jsonl`)).merge(own.map((key) => item(key))),
    )
  async function start(cluster: Cluster) {
    const store = await startStore(cluster, path(clusters.indexOf(cluster)))
    t.teardown(store.close)
    return store
  }
  for (let index = 0; index < before; index++) seed(index)
  const stores = await Promise.all(clusters.slice(0, before).map(start))
  const settled = () =>
    untilSettled(
      stores.map(({ roster }) => roster),
      stores.map((_, i) => `m${i}`).join(' '),
    )
  await settled()
  const grow = async () => stores.push(...(await Promise.all(clusters.slice(before).map(start))))
  const countReplicas = () => stores.reduce((sum, store) => sum + store.items().length, 0)
  return { clusters, stores, seed, grow, settled, countReplicas }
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

test.serial('rows that only a joining member has reach their owners before it deletes them', async (t) => {
  const keys = keysUpTo(100)
  const { stores, seed, grow, settled, countReplicas } = await startFilledStore(t, keys, 0, 4)
  seed(3)
  await grow()
  await settled()
  await until(() => countReplicas() === 3 * keys.length && stores[3].items().length < keys.length)
  t.deepEqual(await Promise.all(keys.map((key) => stores[0].get(key))), keys)
})

test.serial('the last owner of a key copies the write that it has missed', async (t) => {
  const { clusters, stores } = await startFilledStore(t, [], 3, 3)
  // Without repairs, only `fill` can copy the write.
  for (const store of stores) store.close()
  const [writer] = clusters as [Cluster]
  const request = writer.request.bind(writer)
  writer.request = ((...args: Parameters<typeof request>) =>
    args[0] === 'm2' ? gate().opened : request(...args)) as typeof request
  await stores[0].set('tea', '3')
  writer.request = request
  t.deepEqual(stores[2].items(), [])
  const { roster } = stores[2]
  await Promise.all([roster.remove('m0'), roster.remove('m1')])
  await untilSettled([roster], 'm2')
  t.is(await stores[2].get('tea'), '3')
})

test.serial('the store reports a missing key without waiting for a silent replica', async (t) => {
  const { clusters, stores } = await startFilledStore(t, keysUpTo(20), 3, 3)
  const [reader, , silent] = clusters as [Cluster, Cluster, Cluster]
  const request = reader.request.bind(reader)
  reader.request = ((...args: Parameters<typeof request>) =>
    args[0] === silent.self.name && args[1] === 'read' ? gate().opened : request(...args)) as typeof request
  t.is(await stores[0].get('unknown'), undefined)
  t.is(await stores[0].get('k1'), 'k1')
})

test.serial("a shard's file survives an incomplete write, and is compacted", async (t) => {
  const { Shard } = await load(copy, 'dist/shard.js')
  const file = join(scratch(t), 'shard.jsonl')
  new Shard(file).merge([item('a')])
  appendFileSync(file, '\n{"key":"torn","val')
  const shard = new Shard(file)
  shard.merge([item('b')])
  t.deepEqual([...new Shard(file).items.keys()], ['a', 'b'])
  for (let time = 2; time <= 300; time++) shard.merge([item('a', time)])
  t.true(readFileSync(file, 'utf8').split('\n').length < 110)
  t.deepEqual([...new Shard(file).items.values()], [item('a', 300), item('b')])
})

test('a copy of the replicated store serves requests', async (t) => {
  const seeds = [await freeAddress(), await freeAddress()]
  const ports = [await freePort(), await freePort()]
  for (const [index, port] of ports.entries()) {
    const own = { SERVER_NAME: `s${index}`, PORT: `${port}`, BIND: seeds[index], SEEDS: seeds.join(',') }
    const server = spawn(process.execPath, ['dist/server.js'], {
      cwd: copy,
      env: { ...process.env, ...own },
      stdio: 'ignore',
    })
    t.teardown(() => void server.kill('SIGKILL'))
  }
  let response: Response | undefined
  for (const [index, method] of ['PUT', 'GET'].entries()) {
    const send = async () => {
      response = await fetch(`http://127.0.0.1:${ports[index]}/?key=tea&value=3`, { method }).catch(
        () => undefined,
      )
      return response?.ok
    }
    await until(send, { everyMs: 200 })
  }
  t.is(await response?.json(), '3')
})

unix(
  'the replicated store misses no read through joins, restarts, a partition, a lost disk and removals',
  async (t) => {
    t.timeout(600_000)
    const main = join(root, 'examples/replicated-store/main.mjs')
    const { stdout, stderr } = await promisify(execFile)(process.execPath, [main], { timeout: 590_000 })
    // Servers print their health problems during a partition.
    t.is(stderr.replace(/^hearsay: .*\n/gm, ''), '')
    const intact = (servers: number) => `0 reads missed, each key on 3 of ${servers} servers`
    t.deepEqual(stdout.trim().split('\n'), [
      `joins: ${intact(5)}`,
      `rolling restart: ${intact(5)}, 0 keys moved, roster unchanged`,
      `partition: ${intact(5)}, 0 keys writable on both sides`,
      `lost disk: ${intact(5)}`,
      `removal: ${intact(4)}`,
      `lost server: ${intact(3)}`,
      `crash of all: ${intact(3)}`,
    ])
  },
)
