// Runs the workload of main.mjs on hearsay and on Redis. Both return the same figures.

import { mkdtempSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { ask, MemberProcess, nodeCommand } from '../../__test__/support/member-process.mjs'
import { temporary } from '../../scripts/build/tools.mjs'
import { Fleet } from '../fleet.mjs'
import { need } from '../messaging/kinds/need.mjs'
import { sum, usage } from '../processes.mjs'
import { startServer } from '../servers.mjs'
import { BATCH, keyOf, VALUE } from './data.mjs'

/** A member keeps a log of its last 14 s of changes, so memory is read again when that has expired. */
const SETTLE_MS = 17_000
const MEMBER = nodeCommand(new URL('member.mjs', import.meta.url))
const scratch = temporary('replication')

async function elapsedSeconds(work) {
  const began = performance.now()
  await work()
  return (performance.now() - began) / 1_000
}

/** Times `write`, and measures the CPU time of the processes `pids` per key. `bytesNow` returns the replica's memory growth per key. */
async function measureWrite(keys, pids, replicaPid, write) {
  const cpuMs = () => sum(pids.map((pid) => usage(pid).cpuMs))
  const [cpuBefore, bytesBefore] = [cpuMs(), usage(replicaPid).ownBytes]
  const writeSeconds = await elapsedSeconds(write)
  const bytesNow = () => (usage(replicaPid).ownBytes - bytesBefore) / keys
  return [{ writeSeconds, cpuUs: ((cpuMs() - cpuBefore) * 1_000) / keys, bytesAtFirst: bytesNow() }, bytesNow]
}

async function members(count) {
  const fleet = new Fleet()
  for (let i = 0; i < count; i++) fleet.add(new MemberProcess(`m${i}`, MEMBER))
  await fleet.all('loaded')
  return fleet.processes
}

export async function hearsay(keys, options) {
  const all = await members(6)
  const [a, b, c, late, writer, reader] = all
  const seeds = [await a.call('start', options)]
  await ask([b, c], 'start', { ...options, seeds })
  const pids = [a, b, c].map(({ child }) => child.pid)
  const [written, bytesNow] = await measureWrite(keys, pids, b.child.pid, () =>
    Promise.all([a.call('write', keys), ask([b, c], 'has', keys)]),
  )
  // Nothing is timed while the replicas settle, so a separate member prepares the storage directory meanwhile.
  const stored = { name: 'stored', storage: { path: mkdtempSync(join(scratch, 'hearsay-')) } }
  const store = async () => {
    await writer.call('start', { ...options, ...stored })
    await writer.call('write', keys)
    await writer.call('flushAndStop')
    await writer.kill()
  }
  const [bytes] = await Promise.all([sleep(SETTLE_MS).then(bytesNow), store()])
  const fill = (member, more) =>
    elapsedSeconds(() => member.call('start', { ...options, ...more }).then(() => member.call('has', keys)))
  const copySeconds = await fill(late, { seeds })
  await Promise.all([a, b, c, late].map((member) => member.kill()))
  const loadSeconds = await fill(reader, stored)
  await reader.kill()
  return { ...written, copySeconds, loadSeconds, bytes }
}

/**
 * @param {number} keys
 * @param {'MSET' | 'SET'} command one `MSET` for each batch, or a pipeline with one `SET` for each key
 */
export async function redis(keys, command) {
  const Redis = need('ioredis')
  const start = async (directory) => {
    const server = await startServer('redis', directory)
    const client = new Redis({ port: server.port, host: '127.0.0.1', maxLoadingRetryTime: 5 })
    await client.config('SET', 'repl-diskless-sync-delay', 0)
    return { ...server, client, stop: () => client.quit().then(server.stop) }
  }
  const has = async ({ client }, count) => {
    while ((await client.dbsize().catch(() => 0)) < count) await sleep(5)
  }
  const directory = mkdtempSync(join(scratch, 'redis-'))
  const all = [await start(directory), await start(), await start(), await start()]
  const [a, b, c, late] = all
  for (const { client } of [b, c]) await client.replicaof('127.0.0.1', a.port)
  await a.client.set(keyOf(1), '')
  // A replica receives new writes only after it has acknowledged its first copy.
  await a.client.wait(2, 0)
  // This process is the Redis client, so its CPU time counts, as that of hearsay's writer does.
  const [written] = await measureWrite(keys, [process.pid, a.pid, b.pid, c.pid], b.pid, async () => {
    let previous
    for (let first = 1; first <= keys; first += BATCH) {
      const pairs = []
      const pipeline = command === 'SET' ? a.client.pipeline() : undefined
      for (let i = first; i < first + BATCH && i <= keys; i++) {
        if (pipeline) pipeline.set(keyOf(i), JSON.stringify(VALUE))
        else pairs.push(keyOf(i), JSON.stringify(VALUE))
      }
      // The client builds the next batch while the server applies this one.
      const sent = pipeline ? pipeline.exec() : a.client.mset(pairs)
      await previous
      previous = sent
    }
    await previous
    await Promise.all([has(b, keys), has(c, keys)])
  })
  const copySeconds = await elapsedSeconds(() =>
    late.client.replicaof('127.0.0.1', a.port).then(() => has(late, keys)),
  )
  while (/rdb_bgsave_in_progress:1/.test(await a.client.info('persistence'))) await sleep(5)
  await a.client.save()
  await Promise.all(all.map((server) => server.stop()))
  let again
  const loadSeconds = await elapsedSeconds(async () => {
    again = await start(directory)
    await has(again, keys)
  })
  await again.stop()
  return { ...written, copySeconds, loadSeconds, bytes: written.bytesAtFirst }
}

/** CPU time of `set` and `get` in nanoseconds, on a member without peers and on a `Map` with JSON. */
export async function calls(keys) {
  const [alone] = await members(1)
  await alone.call('start', {})
  const figures = await alone.call('calls', keys)
  await alone.kill()
  return figures
}
