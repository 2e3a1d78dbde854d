// Clients read and write while servers come and go. Run it: node examples/replicated-store/main.mjs
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { compile } from '../disruptions.mjs'
import { start, until } from '../processes.mjs'

const KEYS = Array.from({ length: 200 }, (_, index) => `k${index}`)
const CLIENTS = 4
/** The reads that must succeed before and after each fault. */
const READS_MIN = 100

const script = await compile('replicated-store')
const data = mkdtempSync(join(tmpdir(), 'hearsay-store-'))
process.on('exit', () => {
  for (const directory of [data, new URL('.', script)]) rmSync(directory, { recursive: true, force: true })
})

/** The running servers, by name. */
const servers = new Map()
/** The last acknowledged value of each key. Values only increase. */
const acknowledged = new Map()
let lastValue = 0

async function add(name) {
  Object.assign(process.env, { SERVER_NAME: name, DATA_DIR: data, PORT: '0', SHUTDOWN_DELAY_MS: '0' })
  servers.set(name, await start(script, ...[...servers.values()].map(({ seed }) => seed)))
}

/** Takes a server out of service, and returns it. */
function take(name) {
  const server = servers.get(name)
  servers.delete(name)
  return server
}

const getAll = (path) =>
  Promise.all([...servers.values()].map(async ({ url }) => (await fetch(url + path)).json()))

/** Returns whether the server acknowledged the write. */
async function write({ url }, key) {
  const value = ++lastValue
  const response = await fetch(`${url}/?key=${key}&value=${value}`, { method: 'PUT' }).catch(() => undefined)
  await response?.text().catch(() => {})
  if (response?.ok) acknowledged.set(key, value)
  return response?.ok === true
}

/** Returns `'fresh'`, `'missed'` if the answer lacks an acknowledged write, or `'failed'` if there is none. */
async function read({ url }, key) {
  const expected = acknowledged.get(key)
  try {
    const response = await fetch(`${url}/?key=${key}`)
    const value = Number(await response.json())
    return response.status === 503 ? 'failed' : value >= expected ? 'fresh' : 'missed'
  } catch {
    return 'failed'
  }
}

/** Waits until all servers have one roster that lists exactly these servers, and returns its version. */
async function settle() {
  const isSettled = (all) =>
    all.every(
      ({ version, isChanging, members }) =>
        version === all[0].version &&
        !isChanging &&
        members.length === servers.size &&
        members.every(({ live }) => live),
    )
  return (await until(() => getAll('/roster'), isSettled))[0].version
}

/** Waits until each key has three equal replicas, and returns the names of the servers that have each key. */
async function awaitRepair() {
  const copies = (all, key) => all.flatMap((items) => items[key]?.id ?? [])
  const isRepaired = (all) =>
    KEYS.every((key) => copies(all, key).length === 3 && new Set(copies(all, key)).size === 1)
  const all = await until(() => getAll('/replicas'), isRepaired)
  return KEYS.map((key) => `${[...servers.keys()].filter((_, at) => key in all[at]).sort()}`)
}

/** Runs an action while clients read and write, and then reads every key. Returns a summary. */
async function underLoad(action) {
  const reads = { fresh: 0, missed: 0, failed: 0 }
  const pick = (turn) => [...servers.values()][turn % servers.size]
  let isRunning = true
  // Each key has one writer, so that a later value is also a later write.
  const clients = Array.from({ length: CLIENTS }, async (_, client) => {
    for (let turn = 0; isRunning; turn++) {
      const key = KEYS[(turn * CLIENTS + client) % KEYS.length]
      if (turn % 3 === 0) await write(pick(turn), key)
      reads[await read(pick(turn + 1), key)]++
      await sleep(25)
    }
  })
  const progress = (from = reads.fresh) =>
    until(
      async () => reads.fresh,
      (count) => count >= from + READS_MIN,
    )
  await progress()
  await action()
  await settle()
  await progress()
  isRunning = false
  await Promise.all(clients)
  return checkAll(reads.missed)
}

async function checkAll(missedBefore = 0) {
  const [server] = servers.values()
  let missed = missedBefore
  for (const key of KEYS)
    if (
      (await until(
        () => read(server, key),
        (got) => got !== 'failed',
      )) === 'missed'
    )
      missed++
  await awaitRepair()
  return `${missed} reads missed, each key on 3 of ${servers.size} servers`
}

async function rollingRestart() {
  const [version, before] = [await settle(), await awaitRepair()]
  const summary = await underLoad(async () => {
    for (const name of [...servers.keys()]) {
      await take(name).stop()
      await add(name)
    }
  })
  const moved = (await awaitRepair()).filter((holders, at) => holders !== before[at]).length
  return `${summary}, ${moved} keys moved, roster ${(await settle()) === version ? 'unchanged' : 'changed'}`
}

async function partition() {
  const all = [...servers.values()]
  const [minority, majority] = [all.slice(0, 2), all.slice(2)]
  await Promise.all(minority.map((server) => server.cut(majority.map(({ seed }) => seed))))
  const liveCounts = async () =>
    (await getAll('/roster')).map(({ members }) => members.filter(({ live }) => live).length)
  await until(liveCounts, (counts) => counts.join() === '2,2,3,3,3')
  const sides = [0, 0, 0]
  for (const key of KEYS)
    sides[Number(await write(minority[0], key)) + Number(await write(majority[0], key))]++
  await Promise.all(minority.map((server) => server.cut([])))
  await settle()
  if (sides[1] + sides[2] === 0) throw new Error('no side accepted a write')
  return `${await checkAll()}, ${sides[2]} keys writable on both sides`
}

async function loseDisk(name) {
  await take(name).kill()
  rmSync(join(data, name), { recursive: true })
  await add(name)
}

/** Removes a server from the roster, and waits until the others have its data. */
async function remove(name) {
  const [{ url }] = servers.values()
  const roster = async (method) => (await fetch(`${url}/roster?name=${name}`, { method })).json()
  await until(
    () => roster('DELETE'),
    ({ members }) => members !== undefined,
  )
  await until(
    () => roster('GET'),
    ({ isChanging }) => !isChanging,
  )
}

async function crashAll() {
  const names = [...servers.keys()]
  await Promise.all(names.map((name) => take(name).kill()))
  for (const name of names) await add(name)
  await settle()
  return checkAll()
}

for (const name of ['a', 'b', 'c']) await add(name)
await settle()
for (const key of KEYS) await until(() => write(servers.get('a'), key), Boolean)

console.log('joins:', await underLoad(() => add('d').then(() => add('e'))))
console.log('rolling restart:', await rollingRestart())
console.log('partition:', await partition())
console.log('lost disk:', await underLoad(() => loseDisk('c')))
console.log('removal:', await underLoad(() => remove('e').then(() => take('e').stop())))
console.log(
  'lost server:',
  await underLoad(() =>
    take('d')
      .kill()
      .then(() => remove('d')),
  ),
)
console.log('crash of all:', await crashAll())
await Promise.all([...servers.values()].map((server) => server.kill()))
