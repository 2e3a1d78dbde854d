// Compares the stand-alone tools of hearsay with packages from npm. For each case the contestants run in turns in this process. Their
// processor time is measured, so that other work of the machine counts little.
import { createHash } from 'node:crypto'
import { createRequire } from 'node:module'
import { pathToFileURL } from 'node:url'
import { HashRing, MerkleTree, PhiAccrualDetector } from '../../dist/index.js'

const require = createRequire(new URL('./node/package.json', import.meta.url))
const BATCH_MS = 40
/** A call that takes longer is measured once. */
const SLOW_MS = 5_000

const cpuMs = () => {
  const { user, system } = process.cpuUsage()
  return (user + system) / 1_000
}

/** Nanoseconds of one call, for each contestant: one figure per turn. */
async function race(contestants, turns) {
  const times = Object.fromEntries(Object.keys(contestants).map((name) => [name, []]))
  const sizes = {}
  const slow = new Set()
  for (let turn = -1; turn < turns; turn++) {
    for (const [name, { act, isAsync, calls = 1 }] of Object.entries(contestants)) {
      if (slow.has(name)) continue
      // Before the first turn it compiles the code, and finds out how many calls a batch needs.
      let size = sizes[name] ?? 1
      for (;;) {
        const from = cpuMs()
        if (isAsync) for (let i = 0; i < size; i++) await act()
        else for (let i = 0; i < size; i++) act()
        const took = cpuMs() - from
        if (took / size > SLOW_MS) slow.add(name)
        if (turn >= 0 || slow.has(name)) times[name].push((took * 1e6) / size / calls)
        if (turn >= 0 || took >= BATCH_MS) break
        size = Math.ceil(size * Math.min(10, Math.max(2, BATCH_MS / Math.max(took, 0.1))))
      }
      sizes[name] = size
    }
  }
  return times
}

/** A detector as packages on npm have it: an exponential model that computes the mean anew at each call. */
class PlainDetector {
  intervals = []
  last = 0
  heartbeat(now) {
    if (this.last !== 0) this.intervals.push(now - this.last)
    if (this.intervals.length > 100) this.intervals.shift()
    this.last = now
  }
  phi(now) {
    const mean = this.intervals.reduce((sum, interval) => sum + interval, 0) / this.intervals.length
    return (now - this.last) / (mean * Math.LN10)
  }
}

function phi() {
  const fill = (make) => {
    const detectors = Array.from({ length: 1_000 }, make)
    for (let now = 1_000; now <= 200_000; now += 1_000) for (const each of detectors) each.heartbeat(now)
    return detectors
  }
  const options = { windowSize: 100 }
  const normal = fill(() => new PhiAccrualDetector(options))
  const exponential = fill(() => new PhiAccrualDetector({ ...options, model: 'exponential' }))
  const plain = fill(() => new PlainDetector())
  const into = new Float64Array(normal.length)
  let n = 0
  const one = (detectors) => () => detectors[n++ % 1_000].phi(200_000 + (n % 2_000))
  const peer = { act: one(plain) }
  const readPlain = () => {
    const now = 200_000 + (n++ % 2_000)
    for (let i = 0; i < plain.length; i++) into[i] = plain[i].phi(now)
  }
  const batch = (detectors) => ({
    hearsay: { act: () => PhiAccrualDetector.phiAll(detectors, 200_000 + (n++ % 2_000), into), calls: 1_000 },
    'plain JavaScript': { act: readPlain, calls: 1_000 },
  })
  let beats = 200
  const beat = (detectors) => () => detectors[beats++ % 1_000].heartbeat(beats * 1_000)
  return {
    'phi, exponential model': {
      hearsay: { act: one(exponential) },
      'plain JavaScript': peer,
    },
    'phi, normal model': { hearsay: { act: one(normal) }, 'plain JavaScript': peer },
    'phi in a batch of 1,000 detectors, exponential model': batch(exponential),
    'phi in a batch of 1,000 detectors, normal model': batch(normal),
    // This case must be the last one, because it advances the time of the detectors.
    'record a heartbeat': { hearsay: { act: beat(normal) }, 'plain JavaScript': { act: beat(plain) } },
  }
}

async function merkle(count) {
  const { MerkleTree: Static } = require('merkletreejs')
  const { Tree } = await import(pathToFileURL(require.resolve('@canvas-js/okra-memory')).href)
  const keys = Array.from({ length: count }, (_, i) => `key/${String(i).padStart(8, '0')}`)
  const encoded = keys.map((key) => Buffer.from(key))
  const sha256 = (data) => createHash('sha256').update(data).digest()
  const ours = () => {
    const tree = new MerkleTree()
    for (const key of keys) tree.set(key, 'value')
    tree.root()
    return tree
  }
  const okra = async () => {
    const tree = new Tree()
    await tree.write(async (txn) => {
      for (const key of encoded) await txn.set(key, Buffer.from('value'))
      await txn.getRoot()
    })
    return tree
  }
  const [tree, peer] = [ours(), await okra()]
  let n = 0
  // `n` is also the value, and never repeats: writing the same value again would change no hash.
  const next = () => (++n * 7_919) % count
  const size = count.toLocaleString('en')
  return {
    [`build a Merkle tree of ${size} keys, per key`]: {
      hearsay: { act: ours, calls: count },
      merkletreejs: {
        act: () =>
          new Static(
            keys.map((key) => sha256(`${key}value`)),
            sha256,
          ).getRoot(),
        calls: count,
      },
      okra: { act: okra, isAsync: true, calls: count },
    },
    [`change one of ${size} keys and compute the root`]: {
      hearsay: {
        act: () => {
          tree.set(keys[next()], String(n))
          tree.root()
        },
      },
      okra: {
        act: () =>
          peer.write(async (txn) => {
            await txn.set(encoded[next()], Buffer.from(String(n)))
            await txn.getRoot()
          }),
        isAsync: true,
      },
    },
  }
}

function ring() {
  const Peer = require('hashring')
  const [VIRTUAL_NODES, KEYS] = [100, 1 << 17]
  const names = Array.from({ length: 100 }, (_, i) => `10.0.0.${i}:7946`)
  const ours = new HashRing(
    names.map((name) => ({ name })),
    { virtualNodes: VIRTUAL_NODES },
  )
  // This library has `vnode count` x `replicas` points for each name, so both have the same number. It caches its last 5,000 keys.
  const peer = new Peer(names, 'md5', { 'vnode count': VIRTUAL_NODES / 4, replicas: 4 })
  const keys = Array.from({ length: KEYS }, (_, i) => `user:${i * 7_919}`)
  let n = 0
  const next = () => keys[n++ % KEYS]
  return {
    'find the owner of a key in a ring of 100 members': {
      hearsay: { act: () => ours.owner(next()) },
      hashring: { act: () => peer.get(next()) },
    },
    'find three owners of a key': {
      hearsay: { act: () => ours.owners(next(), 3) },
      hashring: { act: () => peer.range(next(), 3) },
    },
  }
}

/**
 * All cases, as rows of a table.
 *
 * @param {{ turns: number, keys: number, skipped: Record<string, string> }} plan
 */
export async function measure({ turns, keys, skipped }) {
  const has = (name) => skipped[name] === undefined
  const cases = { ...phi() }
  if (has('merkletreejs') && has('okra')) Object.assign(cases, await merkle(keys))
  if (has('hashring')) Object.assign(cases, ring())
  const rows = []
  for (const [title, contestants] of Object.entries(cases)) {
    rows.push({ title, unit: 'ns', runs: await race(contestants, turns) })
  }
  return rows
}
