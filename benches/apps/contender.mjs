// The application process of one host in `bad-host.mjs`. It keeps taking one lock, under which it writes, and keeps
// running for one task. Arguments: `hearsay` or `etcd`, its IP address, those of all hosts, and hearsay's build.
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { answer } from '../../__test__/support/calls.mjs'
import { now } from '../processes.mjs'
import { startEtcdHost } from './etcd-host.mjs'

const HOLD_MS = 10
const LOCK_PAUSE_MS = 50
const LEAD_MS = 500
/** The import that a slow link takes half a minute to carry: 8 MB. */
const IMPORT = { keys: 80, bytes: 100_000 }

/**
 * @typedef {object} Coordination
 * @property {(work: () => Promise<unknown>) => Promise<unknown>} lock runs `work` under the lock
 * @property {(work: () => Promise<unknown>) => void} lead runs `work` whenever this host is elected
 * @property {(key: string, value: string) => unknown} set
 */

const [system, ip, allIps, root] = process.argv.slice(2)

/** @returns {Promise<Coordination>} */
async function startHearsay() {
  const { Cluster } = await import(pathToFileURL(join(root, 'dist/index.js')).href)
  const seeds = allIps.split(',').map((host) => `${host}:7946`)
  const cluster = await Cluster.start({ bind: `${ip}:7946`, seeds, keys: ['none'], logger: {} })
  return {
    lock: (work) => cluster.lock('lock', work),
    lead: (work) => cluster.lead('task', work),
    set: (key, value) => cluster.state.set(key, value),
  }
}

/** @type {Coordination} */
let coordination
/** When this host got each turn. @type {{ lock: number[], leader: number[] }} */
const turns = { lock: [], leader: [] }

/** @returns {Promise<unknown>} */
const takeLock = () =>
  coordination.lock(async () => {
    turns.lock.push(now())
    await coordination.set('last holder', ip)
    await sleep(HOLD_MS)
  })

process.on('SIGTERM', () => process.exit())

answer({
  async start() {
    coordination = system === 'etcd' ? await startEtcdHost(ip, allIps.split(',')) : await startHearsay()
  },

  /** Resolves after the first lock, and continues in the background. */
  async compete() {
    await takeLock()
    coordination.lead(async () => {
      turns.leader.push(now())
      await sleep(LEAD_MS)
    })
    void (async () => {
      // A failed call shows in the results as a missing turn.
      for (; ; await sleep(LOCK_PAUSE_MS)) await takeLock().catch(() => {})
    })()
  },

  async import() {
    const values = Array.from({ length: IMPORT.keys }, () =>
      randomBytes((IMPORT.bytes * 3) / 4).toString('base64'),
    )
    await coordination.lock(() =>
      Promise.all(values.map((value, i) => coordination.set(`import/${i}`, value))),
    )
  },

  turns: () => turns,
})
