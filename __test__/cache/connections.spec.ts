import test from 'ava'
import { cache } from '../../ts/cache/index.ts'
import { NameSnapshot } from '../../ts/cache/name-snapshot.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

const namesOf = (count: number, length: number): string[] =>
  Array.from({ length: count }, (_, i) => String(i).padStart(length, 'm'))

test('opening a cache does not connect the members, even if their names exceed a datagram', async (t) => {
  await using tc = await createSteadyCluster(1, { limits: { datagramBytesMax: 1_200 } })
  for (const name of namesOf(13, 120)) await tc.add({ name })
  const { clusters } = tc
  for (const cluster of clusters) await cluster.ready({ members: clusters.length, timeoutMs: 60_000 })
  for (const cluster of clusters) {
    // Below `minMembers`, a read contacts no owner.
    const users = cache(cluster, 'users', { minMembers: 100 })
    await users.get('waits for the handshakes')
  }
  const pairs = (clusters.length * (clusters.length - 1)) / 2
  const sum = (count: (metrics: ReturnType<(typeof clusters)[0]['metrics']>) => number): number =>
    clusters.reduce((total, cluster) => total + count(cluster.metrics()), 0)
  // Each member sends a handshake to all others, and an announcement to those that opened the cache before it.
  await until(() => sum(({ talk }) => talk.requestsReceived) >= 3 * pairs)
  // A member that stalls for a second is retried over a stream.
  const streams = sum(({ messages }) => messages.streamsOpen)
  t.true(streams < pairs / 2, `${streams} streams`)
})

test('packed names are restored exactly, however the two snapshots differ', (t) => {
  const names = namesOf(300, 20)
  const peers = [...names.filter((_, i) => i % 3 > 0), 'in no snapshot']
  const sender = new NameSnapshot(names)
  for (const others of [names, names.slice(5), [...names, 'new'], names.slice(0, 3), namesOf(300, 21)]) {
    const receiver = new NameSnapshot(others)
    t.deepEqual(receiver.unpack(sender.pack(peers, receiver.digests)).toSorted(), peers.toSorted())
  }
})

test('the peers of 1,000 members fit in a datagram while one member joins', (t) => {
  const names = namesOf(1_000, 23)
  const packed = new NameSnapshot(names.slice(1)).pack(names, new NameSnapshot(names).digests)
  t.true(JSON.stringify(packed).length < 900)
})

test('truncated bits are rejected', (t) => {
  const names = namesOf(100, 20)
  const snapshot = new NameSnapshot(names)
  const { bits = '' } = snapshot.pack(names, snapshot.digests)
  t.throws(() => snapshot.unpack({ names: [], bits: bits.slice(0, 8) }))
})
