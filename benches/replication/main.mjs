// `npm run bench:replication [-- KEYS]`: the replicated state beside Redis with two replicas, in one run. Default: 300,000 keys.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { ask, MemberProcess } from '../../__test__/support/member-process.mjs'
import { setup } from '../../scripts/build/setup.mjs'
import { need } from '../messaging/kinds/need.mjs'
import { startServer } from '../messaging/servers.mjs'
import { prepare } from '../peers/build.mjs'
import { usage } from '../processes.mjs'
import { BATCH, keyOf, VALUE } from './data.mjs'

const KEYS = Number(process.argv[2] ?? 300_000)
/** A member keeps a log of its last 14 s of changes, so memory is read when that has expired. */
const SETTLE_MS = 17_000
const scratch = mkdtempSync(join(tmpdir(), 'hearsay-replication-'))
process.on('exit', () => rmSync(scratch, { recursive: true, force: true }))

async function seconds(work) {
  const began = performance.now()
  await work()
  return (performance.now() - began) / 1_000
}

async function members(count) {
  const line = [process.execPath, fileURLToPath(new URL('./member.mjs', import.meta.url))]
  const all = Array.from({ length: count }, (_, i) => new MemberProcess(`m${i}`, line))
  await ask(all, 'loaded')
  return all
}

async function hearsay(options) {
  const all = await members(6)
  const [a, b, c, late, writer, reader] = all
  const seeds = [await a.call('start', options)]
  await ask([b, c], 'start', { ...options, seeds })
  const before = usage(b.child.pid).ownBytes
  const write = await seconds(() => Promise.all([a.call('write', KEYS), ask([b, c], 'has', KEYS)]))
  const bytesAtFirst = (usage(b.child.pid).ownBytes - before) / KEYS
  await sleep(SETTLE_MS)
  const bytes = (usage(b.child.pid).ownBytes - before) / KEYS
  const fill = (member, more) =>
    seconds(() => member.call('start', { ...options, ...more }).then(() => member.call('has', KEYS)))
  const copy = await fill(late, { seeds })
  await Promise.all([a, b, c, late].map((member) => member.kill()))
  const stored = { name: 'stored', storage: { path: mkdtempSync(join(scratch, 'hearsay-')) } }
  await writer.call('start', { ...options, ...stored })
  await writer.call('write', KEYS)
  await writer.call('stop')
  const load = await fill(reader, stored)
  await Promise.all(all.map((member) => member.kill()))
  return { write, copy, load, bytesAtFirst, bytes }
}

async function redis() {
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
  await Promise.all([has(b, 1), has(c, 1)])
  const before = usage(b.pid).ownBytes
  const write = await seconds(async () => {
    for (let first = 1; first <= KEYS; first += BATCH) {
      const batch = a.client.pipeline()
      for (let i = first; i < first + BATCH && i <= KEYS; i++) batch.set(keyOf(i), JSON.stringify(VALUE))
      await batch.exec()
    }
    await Promise.all([has(b, KEYS), has(c, KEYS)])
  })
  const bytes = (usage(b.pid).ownBytes - before) / KEYS
  const copy = await seconds(() => late.client.replicaof('127.0.0.1', a.port).then(() => has(late, KEYS)))
  await a.client.save()
  await Promise.all(all.map((server) => server.stop()))
  let again
  const load = await seconds(async () => {
    again = await start(directory)
    await has(again, KEYS)
  })
  await again.stop()
  return { write, copy, load, bytesAtFirst: bytes, bytes }
}

await setup()
const { redis: why } = await prepare(['redis'])
if (why !== undefined) throw new Error(why)
const columns = {
  hearsay: await hearsay({}),
  'bandwidth unlimited': await hearsay({ bandwidth: { bytesPerSecondMax: 2_000_000_000 } }),
  Redis: await redis(),
}
const ROWS = {
  write: 'write until three processes have all keys, s',
  copy: 'a new member gets the state, s',
  load: 'start from disk, s',
  bytesAtFirst: 'memory for each key after the last write, B',
  bytes: 'the same 17 s later, B',
}
const round = (number) => Number(number.toPrecision(3))
const rowOf = (name) => ({
  ...Object.fromEntries(Object.entries(columns).map(([kind, figures]) => [kind, round(figures[name])])),
  'hearsay / Redis': round(columns.hearsay[name] / columns.Redis[name]),
})
console.table(Object.fromEntries(Object.entries(ROWS).map(([name, title]) => [title, rowOf(name)])))

const [alone] = await members(1)
await alone.call('start', {})
const calls = Object.entries(await alone.call('calls', 200_000))
const compared = ([ours, floor]) => ({
  'hearsay, ns': round(ours),
  'Map with JSON, ns': round(floor),
  ratio: round(ours / floor),
})
console.table(Object.fromEntries(calls.map(([call, figures]) => [call, compared(figures)])))
await alone.kill()
