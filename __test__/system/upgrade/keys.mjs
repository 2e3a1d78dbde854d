// A mixed cluster with keys: members of each version join through the other one, and streams of both kinds work in both directions, also
// during and after a key rotation. Also the upgrade of a cluster without keys.

import { randomBytes } from 'node:crypto'
import { until } from '../../support/until.mjs'

/** @typedef {typeof import('../../../dist/index.js')} Library */
/** @typedef {{ cluster: import('../../../dist/index.js').Cluster, heard: Set<unknown> }} Member */

const timeoutMs = 30_000
/** Too large for a datagram, so only streams can carry it. */
const LARGE = 'x'.repeat(50_000)

/**
 * Every member writes a large value, broadcasts, takes a lock, and sends a request to every member.
 * @param {Member[]} members
 * @param {string} step
 */
async function exchange(members, step) {
  const others = members.length - 1
  const names = members.map(({ cluster }) => cluster.self.name)
  for (const { cluster } of members) await cluster.waitFor({ members: members.length, timeoutMs })
  for (const { cluster } of members) {
    cluster.state.set(`${step}/${cluster.self.name}`, LARGE)
    cluster.broadcast('news', `${step}/${cluster.self.name}`)
    if (others > 0) await cluster.state.spread(`${step}/${cluster.self.name}`, { others, timeoutMs })
    await cluster.lock('upgrade', () => {})
    for (const name of names) {
      const length = await cluster.request(name, 'length', LARGE, { timeoutMs })
      if (length !== LARGE.length) throw new Error(`${name} answered ${length} at '${step}'`)
    }
  }
  for (const { cluster, heard } of members) {
    const hasAll = async () =>
      names.every((name) => cluster.state.has(`${step}/${name}`) && heard.has(`${step}/${name}`))
    await until(`values and broadcasts of '${step}' at ${cluster.self.name}`, timeoutMs, hasAll, 5)
  }
}

/**
 * Throws if a step fails.
 * @param {Library} older
 * @param {Library} newer
 */
export async function checkKeys(older, newer) {
  const [oldKey, newKey] = [randomBytes(32), randomBytes(32)]
  /** @type {Member[]} */
  const members = []
  /** @type {(library: Library, name: string, keys: Uint8Array[]) => Promise<void>} */
  const join = async ({ Cluster }, name, keys) => {
    const seed = members.at(-1)?.cluster
    const cluster = await Cluster.start({ name, keys, seeds: seed ? [seed.self.address] : [] })
    const heard = new Set()
    members.push({ cluster, heard })
    cluster.subscribe('news', (text) => void heard.add(text))
    cluster.respond('length', (payload) => String(payload).length)
    await cluster.ready({ timeoutMs })
    if (seed && cluster.state.size !== seed.state.size)
      throw new Error(`${name} joined without the whole state`)
    await exchange(members, `${name} joined`)
  }
  try {
    await join(older, 'old-1', [oldKey])
    await join(newer, 'new-1', [oldKey])
    await join(older, 'old-2', [oldKey])
    await join(newer, 'new-2', [oldKey])
    for (const [round, keys] of [[oldKey, newKey], [newKey, oldKey], [newKey]].entries()) {
      for (const { cluster } of members) {
        await cluster.rotateKeys(keys)
        await exchange(members, `round ${round + 1} at ${cluster.self.name}`)
      }
    }
    for (const { cluster } of members.splice(0, 3)) await cluster.leave()
    await join(older, 'rolled-back', [newKey])
    console.log(
      'with keys: joins, values, broadcasts, locks and requests work both ways, also during a rotation',
    )
  } finally {
    await Promise.all(members.map(({ cluster }) => cluster.stop()))
  }
}

/**
 * Upgrades a cluster without keys on a network address. The members have no storage, so the state
 * survives only if each new member joins. Throws if a step fails.
 * @param {Library} older
 * @param {Library} newer
 */
export async function checkWithoutKeys(older, newer) {
  /** @type {Member[]} */
  const members = []
  const network = { bind: '0.0.0.0:0', advertise: '127.0.0.1', keys: ['none'], logger: {} }
  /** @type {(library: Library, name: string) => Promise<void>} */
  const join = async ({ Cluster }, name) => {
    const seeds = members.map(({ cluster }) => cluster.self.address)
    const cluster = await Cluster.start({ ...network, name, seeds })
    const heard = new Set()
    members.push({ cluster, heard })
    cluster.subscribe('news', (text) => void heard.add(text))
    cluster.respond('length', (payload) => String(payload).length)
    await cluster.ready({ timeoutMs })
    await exchange(members, `${name} joined`)
  }
  /** @type {(library: Library, name: string) => Promise<void>} */
  const replaceOldest = async (library, name) => {
    const before = members[0].cluster.state.keys()
    await members.shift()?.cluster.leave()
    await join(library, name)
    const lost = before.filter((key) => !members.at(-1)?.cluster.state.has(key))
    if (lost.length > 0) throw new Error(`${name} lacks ${lost.join(', ')}`)
  }
  try {
    for (const n of [1, 2, 3]) await join(older, `old-${n}`)
    for (const n of [1, 2, 3]) await replaceOldest(newer, `new-${n}`)
    for (const n of [1, 2, 3]) await replaceOldest(older, `rolled-back-${n}`)
    console.log('without keys: an upgrade and a rollback lose no value')
  } finally {
    await Promise.all(members.map(({ cluster }) => cluster.stop()))
  }
}
