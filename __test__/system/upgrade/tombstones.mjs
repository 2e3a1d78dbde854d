// Short tombstones and storage directories between an older member and a new one.
import { deepStrictEqual } from 'node:assert'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import { ROOT } from '../../../scripts/build/tools.mjs'
import { until } from '../../support/until.mjs'

/** Longer than the retention of a session of one second. */
const RETENTION_MS = 5_000

async function start(directory, options) {
  const load = (file) => import(pathToFileURL(join(resolve(directory), 'dist', file)).href)
  const cluster = await (await load('index.js')).Cluster.start({ bind: '127.0.0.1:0', ...options })
  const store = new (await load('integrations/express-session.js')).HearsaySessions(cluster)
  const [get, set] = ['get', 'set'].map((call) => promisify(store[call]).bind(store))
  const login = (id, ms) => set(id, { cookie: { expires: new Date(Date.now() + ms) }, user: id })
  return { cluster, get, login }
}

function settle(members, tombstones) {
  const found = () => members.map(({ cluster }) => `${cluster.metrics().store.tombstones} ${cluster.root()}`)
  const isDone = () => found().every((of) => of === `${tombstones} ${members[0].cluster.root()}`)
  return until(
    `equal roots with ${tombstones} tombstones`,
    60_000,
    async () => isDone() || found().join(', '),
  )
}

/** Throws unless both versions agree on expired sessions, and a new member takes over the older one's directory. */
export async function checkTombstones(directory) {
  const storage = { path: mkdtempSync(join(tmpdir(), 'hearsay-tombstones-')) }
  const members = [await start(ROOT, {})]
  try {
    const [newer] = members
    const older = await start(directory, { name: 'older', seeds: [newer.cluster.self.address], storage })
    members.push(older)
    await Promise.all(members.map(({ cluster }) => cluster.ready({ members: 2 })))
    for (let n = 0; n < 10; n++) await newer.login(`short ${n}`, 1_000)
    await older.login('of the older one', 1_000)
    await newer.login('long', 600_000)
    await sleep(RETENTION_MS)
    await settle(members, 0)
    deepStrictEqual((await older.get('long'))?.user, 'long')

    await older.cluster.leave()
    const upgraded = await start(ROOT, { name: 'older', storage })
    members.push(upgraded)
    deepStrictEqual([(await upgraded.get('long'))?.user, await upgraded.get('short 0')], ['long', null])
    await settle([upgraded], 0)
  } finally {
    await Promise.all(members.map(({ cluster }) => cluster.stop()))
    rmSync(storage.path, { recursive: true })
  }
  console.log('both versions drop the tombstones of expired sessions, and the older directory opens')
}
