// One member in its own process, which its parent calls.
import { Cluster } from '../../dist/index.js'
import { faults } from '../../dist/testing.js'
import { answer } from './calls.mjs'

let cluster
let ring
/** Events of this member with their wall-clock times in ms, which can be compared between processes of one machine. */
let seen = { members: [], changes: [], healed: [] }
const heard = []

async function watch() {
  for await (const { key } of cluster.state.watch('')) seen.changes.push({ at: Date.now(), key })
}

answer({
  async start(options) {
    cluster = await Cluster.start(options)
    for (const type of ['memberSuspected', 'memberDied'])
      cluster.on(type, ({ name }) => seen.members.push({ at: Date.now(), type, name }))
    cluster.on('partitionHealed', (healed) => seen.healed.push(healed))
    watch().catch(() => {})
    return { address: cluster.self.address, pid: process.pid }
  },
  view: () => ({
    members: cluster.members({ liveness: 'all' }).map(({ name, liveness }) => ({ name, liveness })),
    size: cluster.size,
    address: cluster.self.address,
    addresses: cluster.members().map(({ name, address }) => `${name}@${address}`),
    root: cluster.root(),
    keys: cluster.state.size,
  }),
  phi: (name) => cluster.phi(name) ?? 0,
  set(entries) {
    const at = Date.now()
    for (const [key, value] of entries) cluster.state.set(key, value)
    return { at }
  },
  get: (keys) => keys.map((key) => cluster.state.get(key) ?? null),
  seen() {
    const result = seen
    seen = { members: [], changes: [], healed: [] }
    return result
  },
  async lock(key, options) {
    const held = await cluster.lock(key, options)
    held.signal.addEventListener('abort', () => held.release())
    return { token: held.token, at: Date.now() }
  },
  /** Returns how many of this many keys each member owns on the ring. */
  countOwners(keys) {
    ring ??= cluster.ring()
    const counts = {}
    for (let key = 0; key < keys; key++) {
      const owner = ring.owner(`key/${key}`)
      counts[owner] = (counts[owner] ?? 0) + 1
    }
    return counts
  },
  subscribe() {
    cluster.subscribe('news', (text) => heard.push(text))
  },
  broadcast(text) {
    cluster.broadcast('news', text)
  },
  heard: () => heard,
  metrics: () => cluster.metrics(),
  health: () => cluster.health(),
  cut: (addresses) => faults(cluster).cut(addresses),
  heal: () => faults(cluster).heal(),
  idle() {
    const { bytesSent, frameBytesSent, datagramsSent } = cluster.metrics().traffic
    return { at: Date.now(), bytes: bytesSent + frameBytesSent, datagrams: datagramsSent }
  },
  leave: () => cluster.leave(),
  stop: () => cluster?.stop(),
})

// As a service should, the member leaves, so that the others do not have to detect its end.
process.once('SIGTERM', async () => {
  await cluster?.leave().catch(() => {})
  process.exit(0)
})
