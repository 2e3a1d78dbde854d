// `npm run test:system -- upgrade FOLDER [--members N]`: a rolling upgrade on loopback from the previous release, which is built in FOLDER,
// and a rolling rollback. One member after the other is replaced, and keeps its storage directory. At each step, members of both releases
// write, broadcast, request, lock and update. In between, all members change the release at once. Exits with 1 if anything is missing.

import { deepStrictEqual } from 'node:assert'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { parseArgs } from 'node:util'
import { setup } from '../../../scripts/build/setup.mjs'
import { until as wait } from '../../support/until.mjs'
import { tryBursts } from './bursts.mjs'
import { checkJobs } from './jobs.mjs'
import { checkKeys, checkWithoutKeys } from './keys.mjs'
import { checkRealtime } from './realtime.mjs'
import { checkStores } from './stores.mjs'
import { checkTombstones } from './tombstones.mjs'
import { checkTracing } from './tracing.mjs'
import { tryUpdates } from './updates.mjs'
import { checkSavedVotes } from './votes.mjs'

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { members: { type: 'string', default: '6' } },
})
const [folder] = positionals
const count = Number(values.members)
if (folder === undefined || !(count >= 2)) {
  console.error('usage: npm run test:system -- upgrade FOLDER [--members N, at least 2]')
  process.exit(2)
}
const WRITES = 20
const CLAIMS = 20
const AT_MOST_MS = 10_000
/** After this time a request has been repeated. */
const REPEATED_MS = 700
/** After more answers than this, a member is told which ones it may forget. */
const ASKED = 80

await setup()
const older = await import(pathToFileURL(join(resolve(folder), 'dist/index.js')).href)
const newer = await import('../../../dist/index.js')

const data = mkdtempSync(join(tmpdir(), 'hearsay-upgrade-'))
let lastToken = 0
/** Slow requests that have run. */
const ran = new Set()
let slowRequests = 0
/** @type {{ cluster: any, isNew: boolean, heard: Set<string> }[]} */
const members = []

async function start({ Cluster }, name, isNew, bind = '127.0.0.1:0') {
  const seeds = members.map(({ cluster }) => cluster.self.address)
  const cluster = await Cluster.start({
    name,
    cluster: 'upgrade',
    bind,
    seeds,
    storage: { path: join(data, name) },
  })
  const heard = new Set()
  cluster.subscribe('news', (payload) => heard.add(String(payload)))
  cluster.respond('version', () => (isNew ? 'new' : 'old'))
  cluster.respond('slow', async (asked) => {
    if (ran.has(asked)) throw new Error(`request ${asked} runs twice`)
    ran.add(asked)
    await sleep(REPEATED_MS)
    return asked
  })
  return { cluster, isNew, heard }
}

const until = (done, what) => wait(what, AT_MOST_MS, async () => done(), 1)

/** A request that is repeated before it is answered. */
async function askSlowly(asking, name) {
  const asked = ++slowRequests
  const answer = await asking.request(name, 'slow', asked, { timeoutMs: AT_MOST_MS })
  if (answer !== asked) throw new Error(`${name} answered ${answer} to request ${asked}`)
}

/** Members of both versions send to and ask each other: many quick requests, and slow ones. */
async function askEachOther(step) {
  const asked = []
  for (const { cluster: asking } of members) {
    for (const { cluster, isNew, heard } of members) {
      const text = `${step} from ${asking.self.name} alone`
      asked.push(asking.send(cluster.self.name, 'news', text).then(() => until(() => heard.has(text), text)))
      asked.push(askSlowly(asking, cluster.self.name))
      for (let n = 0; n < ASKED; n++) {
        const answer = asking.request(cluster.self.name, 'version', null).then((version) => {
          if (version !== (isNew ? 'new' : 'old')) throw new Error(`${cluster.self.name} answered ${version}`)
        })
        asked.push(answer)
      }
    }
  }
  await Promise.all(asked)
}

/** Tests namespaces, claims and locks on members of both releases. */
async function tryCoordination(step) {
  const all = members.map(({ cluster }) => cluster)
  const bytes = Uint8Array.of(0, 255, step)
  all[0].namespace('upgrade', { codec: 'bytes' }).state.set('bytes', bytes)
  const { state } = all.at(-1).namespace('upgrade', { codec: 'bytes' })
  await until(() => state.get('bytes')?.[2] === step, 'a value of a namespace')
  for (let i = 0; i < CLAIMS; i++) {
    const granted = await Promise.all(all.map((cluster) => cluster.claim(`step ${step}/${i}`)))
    if (granted.filter(Boolean).length !== 1) throw new Error(`a claim was granted to ${granted}`)
  }
  for (const cluster of all) {
    const token = await cluster.lock('upgrade', (held) => held.token)
    if (token <= lastToken) throw new Error(`a lock got token ${token} after ${lastToken}`)
    lastToken = token
  }
  for (const { cluster } of members) cluster.state.entries()
}

/** Lets all members write in turn. Returns the median and the longest time until all have a write. */
async function exchange(step) {
  await Promise.all(members.map(({ cluster }) => cluster.waitFor({ members: count, timeoutMs: AT_MOST_MS })))
  const times = []
  for (let i = 0; i < WRITES; i++) {
    const key = `step${step}/${i}`
    const began = performance.now()
    members[i % count].cluster.state.set(key, i)
    await until(() => members.every(({ cluster }) => cluster.state.get(key) === i), `${key} everywhere`)
    times.push(performance.now() - began)
  }
  for (const { cluster } of members) cluster.broadcast('news', `${step} from ${cluster.self.name}`)
  const broadcasts = members.map(({ cluster }) => `${step} from ${cluster.self.name}`)
  await until(() => members.every(({ heard }) => broadcasts.every((text) => heard.has(text))), 'broadcasts')
  for (const { cluster } of [members[0], members.at(-1)]) {
    const answers = []
    for await (const answer of cluster.query('version', null, { timeoutMs: 5_000 })) answers.push(answer)
    if (answers.length !== count) throw new Error(`${answers.length} of ${count} members answered a query`)
  }
  await askEachOther(step)
  await tryCoordination(step)
  await tryUpdates(members)
  await tryBursts(members, step)
  await until(() => new Set(members.map(({ cluster }) => cluster.root())).size === 1, 'equal roots')
  times.sort((a, b) => a - b)
  const isNew = members.filter((member) => member.isNew).length
  console.log(
    `${count - isNew} older, ${isNew} new: ${WRITES} writes, ${count} broadcasts, 2 queries complete; a write to all in ` +
      `${times[WRITES / 2].toFixed(1)} ms, the slowest in ${times.at(-1).toFixed(0)} ms`,
  )
}

/** Replaces a member by one of the other release. */
async function replace(i, isNew) {
  const leaving = members[i].cluster
  const { name } = leaving.self
  // A member that leaves answers what it has accepted.
  const running = ran.size + members.length - 1
  const asked = members
    .filter(({ cluster }) => cluster !== leaving)
    .map(({ cluster }) => askSlowly(cluster, name))
  await until(() => ran.size === running, `the requests to ${name}`)
  await Promise.all([leaving.leave({ timeoutMs: AT_MOST_MS }), ...asked])
  members.splice(i, 1)
  await leaving.stop()
  members.splice(i, 0, await start(isNew ? newer : older, name, isNew))
  await members[i].cluster.ready({ timeoutMs: 60_000 })
}

/** Stops all members and starts the other release, so that only the directories have the state. */
async function restartAll(isNew) {
  const stopped = members.splice(0).map(({ cluster }) => cluster)
  const [entries, selves] = [stopped[0].state.entries(), stopped.map((cluster) => cluster.self)]
  await Promise.all(stopped.map((cluster) => cluster.stop()))
  for (const { name, address } of selves) {
    members.push(await start(isNew ? newer : older, name, isNew, address))
    deepStrictEqual(members.at(-1).cluster.state.entries(), entries)
  }
  await Promise.all(members.map(({ cluster }) => cluster.ready({ members: count, timeoutMs: 60_000 })))
  await tryUpdates(members)
  console.log(
    `all members restarted as ${isNew ? 'new' : 'older'} ones with ${entries.length} keys, and updates continue`,
  )
}

let failed = false
try {
  await checkKeys(older, newer)
  await checkWithoutKeys(older, newer)
  for (let i = 0; i < count; i++) members.push(await start(older, `m${i}`, false))
  await exchange(0)
  for (let i = 0; i < count; i++) {
    await replace(i, true)
    await exchange(i + 1)
  }
  await restartAll(false)
  await restartAll(true)
  for (let i = 0; i < count; i++) {
    await replace(i, false)
    await exchange(count + i + 1)
  }
  await checkSavedVotes(folder, older, newer)
  await checkJobs(folder)
  await checkTracing(older, newer)
  await checkRealtime(folder)
  await checkStores(folder)
  await checkTombstones(folder)
} catch (error) {
  failed = true
  console.error(`FAILED: ${error.message}`)
}
await Promise.all(members.map(({ cluster }) => cluster.stop()))
rmSync(data, { recursive: true, force: true })
process.exit(failed ? 1 : 0)
