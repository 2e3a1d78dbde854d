import { createHash } from 'node:crypto'
import { once } from 'node:events'
import test from 'ava'
import type { NativeEvent } from '../../ts/addon/packed.ts'
import { Rings } from '../../ts/coordination/ring/index.ts'
import { RingLookup } from '../../ts/coordination/ring/table.ts'
import { type Cluster, type ClusterRing, HashRing, type Member, type RingChange } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { child } from '../support/child.ts'
import { gate } from '../support/gate.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'

const fast = {
  failureDetector: { heartbeatIntervalMs: 200, patienceMs: 500, minStdDevMs: 20 },
  antiEntropy: { settleMs: 1_000, confirmMs: 100 },
}
const names = (count: number, prefix = 'n') =>
  Array.from({ length: count }, (_, i) => ({ name: `${prefix}${i}` }))
const keys = (count: number) => Array.from({ length: count }, (_, i) => `user:${i}`)
const owners = (ring: { owner(key: string): string | undefined }) => keys(2_000).map((key) => ring.owner(key))

staggerTests()

test('lookups in JavaScript match those of the core, for keys of any length and script', (t) => {
  for (const [count, virtualNodes] of [
    [1, 1],
    [2, 1],
    [7, 3],
    [50, 100],
  ] as const) {
    const members = names(count)
    const here = new HashRing(members, { virtualNodes })
    // A zone-aware ring looks up its owners in the addon.
    const wide = new HashRing(members, { virtualNodes, zoneAware: true })
    const alphabet = ['a', '0', 'é', '漢', '😀', '\0', '\ud800']
    let compared = 0
    for (let length = 0; length < 60; length++) {
      for (const letter of alphabet) {
        const key = `${length}`.slice(0, length) + letter.repeat(length)
        const three = here.owners(key, 3).join()
        if (here.owner(key) !== wide.owners(key, 1)[0] || three !== wide.owners(key, 3).join()) t.fail(key)
        compared++
      }
    }
    for (const key of ['k'.repeat(335), 'k'.repeat(336), 'k'.repeat(5_000), 'ü'.repeat(5_000)]) {
      t.is(here.owner(key), wide.owners(key, 1)[0], `${key[0]} x ${key.length}`)
    }
    t.is(compared, 60 * alphabet.length)
  }
})

test('shares deviate by 1/sqrt(V), and a join moves keys only to the new member', (t) => {
  const [count, virtualNodes, rounds] = [100, 100, 12]
  const all = keys(100_000)
  let [deviation, moved] = [0, 0]
  for (let round = 0; round < rounds; round++) {
    const ring = new HashRing(names(count, `${round}/`), { virtualNodes })
    const held = new Map<string, number>()
    const before = all.map((key) => ring.owner(key) ?? '')
    for (const name of before) held.set(name, (held.get(name) ?? 0) + 1)
    const mean = all.length / count
    const squares = [...held.values()].map((keys) => (keys / mean - 1) ** 2)
    // Subtract the sampling variance, 1/mean.
    deviation += Math.sqrt(squares.reduce((sum, x) => sum + x, 0) / count - 1 / mean) / rounds
    t.true(ring.add({ name: 'joiner' }))
    let between = 0
    for (const [i, key] of all.entries()) {
      const after = ring.owner(key)
      if (after === before[i]) continue
      moved++
      if (after !== 'joiner') between++
    }
    t.is(between, 0)
    t.true(ring.remove('joiner'))
    t.true(all.every((key, i) => ring.owner(key) === before[i]))
  }
  const want = 1 / Math.sqrt(virtualNodes)
  const part = moved / all.length / rounds
  t.log(`sd ${deviation.toFixed(4)}, 1/sqrt(V) ${want}; moved ${part.toFixed(5)}, 1/(N+1) ${1 / (count + 1)}`)
  t.true(Math.abs(deviation / want - 1) < 0.05, `${deviation}`)
  t.true(Math.abs(part * (count + 1) - 1) < 0.1, `${part}`)
})

test('the version depends only on the members, and weights and zones affect ownership', (t) => {
  const a = new HashRing([{ name: 'a' }, { name: 'b', weight: 2 }, { name: 'c' }])
  const b = new HashRing([{ name: 'c' }, { name: 'x' }, { name: 'a' }])
  t.not(a.version, b.version)
  t.true(b.remove('x'))
  t.true(b.add({ name: 'b', weight: 2 }))
  t.is(a.version, b.version)
  t.false(b.add({ name: 'b', weight: 2 }))
  t.false(b.remove('x'))
  t.is(b.size, 3)
  t.deepEqual(owners(a), owners(b))
  const share = owners(a).filter((name) => name === 'b').length / 2_000
  t.true(share > 0.35 && share < 0.65, `${share}`)
  const zones = { a: 'x', b: 'x', c: 'x', d: 'y' }
  const spread = new HashRing(
    Object.entries(zones).map(([name, zone]) => ({ name, zone })),
    { zoneAware: true },
  )
  for (const key of keys(200)) {
    const two = spread.owners(key, 2)
    t.true(two.includes('d'), `${two}`)
    t.is(two[0], spread.owner(key))
    t.is(new Set(spread.owners(key, 9)).size, 4)
  }
  const empty = new HashRing()
  t.deepEqual([empty.owner('k'), empty.owners('k', 3), empty.size], [undefined, [], 0])
})

test('invalid arguments throw a specific error and leave the ring unchanged', (t) => {
  const option = { code: 'ERR_HEARSAY_OPTION' }
  const argument = { code: 'ERR_HEARSAY_ARGUMENT' }
  t.throws(() => new HashRing([], { virtualNodes: 0 }), { ...option, message: /^virtualNodes must be/ })
  t.throws(() => new HashRing([], { vnodes: 1 } as never), {
    ...option,
    message: /did you mean virtualNodes/,
  })
  t.throws(() => new HashRing(['a'] as never), { ...option, message: /^members\[0\]/ })
  t.throws(() => new HashRing(5 as never), argument)
  t.throws(() => new HashRing([{ name: 'a', weight: 1e9 }]), argument)
  const ring = new HashRing([{ name: 'a' }])
  const { version } = ring
  for (const weight of [0, -1, Number.NaN, Number.POSITIVE_INFINITY]) {
    t.throws(() => ring.add({ name: 'b', weight }), { ...option, message: /^member\.weight/ })
  }
  t.throws(() => ring.add({ name: '' }), option)
  t.throws(() => ring.add({} as never), option)
  t.throws(() => ring.add({ name: 'b', wieght: 2 } as never), option)
  t.throws(() => ring.owner(1 as never), argument)
  t.throws(() => ring.owners('k', -1), argument)
  t.throws(() => ring.owners('k', undefined as never), argument)
  t.throws(() => ring.remove(1 as never), argument)
  t.deepEqual([ring.version, ring.size, ring.has('b')], [version, 1, false])
})

// Members of different releases must agree, so these results must never change.
test('assign matches its test vectors', (t) => {
  const namesFor = (ring: HashRing, list: string[]) => {
    const assigned = ring.assign(list)
    return list.map((key) => assigned.get(key)).join('')
  }
  const plain = new HashRing([{ name: 'a' }, { name: 'b' }, { name: 'c' }, { name: 'd' }])
  const weighted = new HashRing([{ name: 'a', weight: 0.5 }, { name: 'b' }, { name: 'c', weight: 2.25 }])
  t.is(namesFor(plain, keys(3)), 'cad')
  t.is(namesFor(plain, keys(14)), 'aadacbbcbcdddc')
  t.is(namesFor(weighted, keys(20)), 'ccbccbccbcbbaccccbca')
  t.is(namesFor(plain, ['', 'é', '漢', '😀', '\0', 'k'.repeat(5_000)]), 'acbcda')

  const digest = (ring: HashRing) =>
    createHash('sha256')
      .update(namesFor(ring, keys(2_000)))
      .digest('hex')
      .slice(0, 16)
  const uneven = names(30).map(({ name }, i) => ({ name, weight: (i * i * i + 1) / 1_000 }))
  t.is(digest(new HashRing(names(30))), 'ef25d66cc127c0af')
  t.is(digest(new HashRing(names(30), { virtualNodes: 1 })), 'b7accd98d42f1b7b')
  t.is(digest(new HashRing(uneven, { virtualNodes: 10 })), 'ded6c1a828d07707')
})

test('assign orders keys with equal hashes by their text', (t) => {
  // Every lone surrogate is hashed as U+FFFD.
  const [x, y, z] = ['\ud800', '\ud801', '\ufffd']
  const ring = new HashRing(names(3), { virtualNodes: 1 })
  const expected = ring.owners(x, 3).map((name, i) => [[x, y, z][i], name])
  t.deepEqual([...ring.assign([x, y, z])], expected)
  t.deepEqual([...ring.assign([z, x, y, z, x])], expected)
})

test('assign handles empty input, extreme weights, ill-formed names and a ring that its keys change', (t) => {
  t.deepEqual(new HashRing().assign(keys(3)), new Map())
  t.deepEqual(new HashRing(names(2)).assign([]), new Map())
  const assignees = (ring: HashRing, list: Iterable<string>) => [...ring.assign(list).values()].sort()
  const tiny = names(2).map(({ name }) => ({ name, weight: Number.MIN_VALUE }))
  t.deepEqual(assignees(new HashRing(tiny), keys(4)), ['n0', 'n0', 'n1', 'n1'])
  t.deepEqual(assignees(new HashRing([...tiny, { name: 'x' }]), keys(3)), ['x', 'x', 'x'])
  const ring = new HashRing([{ name: 'a' }, { name: '\ud800' }])
  t.deepEqual(assignees(ring, keys(2)), ['a', '\ufffd'])
  function* removing() {
    yield* keys(2)
    ring.remove('\ud800')
  }
  t.deepEqual(assignees(ring, removing()), ['a', 'a'])
})

test('assign rejects anything but a finite iterable of strings, also on an empty ring', (t) => {
  const code = 'ERR_HEARSAY_ARGUMENT'
  for (const ring of [new HashRing(), new HashRing(names(2))]) {
    const asyncKeys = (async function* () {})()
    for (const list of ['key', Object('key'), undefined, null, 64, {}, Promise.resolve(['a']), asyncKeys])
      t.throws(() => ring.assign(list), { code, message: /^keys must be an array or another iterable/ })
    for (const key of [1, undefined, null, ['b']])
      t.throws(() => ring.assign(['a', key] as never), { code, message: /^keys\[1\] must be a string/ })
  }
  let isClosed = false
  function* endless() {
    try {
      for (;;) yield 'key'
    } finally {
      isClosed = true
    }
  }
  t.throws(() => new HashRing(names(2)).assign(endless()), { code, message: /at most 2000000 keys/ })
  t.true(isClosed)
})

test('cluster.ring() applies filter and weightTag, and follows the membership until it is closed', async (t) => {
  await using tc = await createTestCluster(4, (i) => ({
    ...fast,
    tags: { role: i === 3 ? 'api' : 'db', w: i === 0 ? '3' : 'heavy', zone: `z${i}` },
  }))
  const [a, b, , d] = tc.clusters as [Cluster, Cluster, Cluster, Cluster]
  await tc.converged(PATIENT)
  t.throws(() => a.ring({ vnodes: 1 } as never), {
    code: 'ERR_HEARSAY_OPTION',
    message: /^unknown option ring\.vnodes/,
  })
  const options = { virtualNodes: 50, filter: { tags: { role: 'db' } }, weightTag: 'w' }
  const [ring, other, whole] = [a.ring(options), b.ring(options), a.ring()]
  t.deepEqual([ring.size, other.size, whole.size], [3, 3, 4])
  t.is(ring.version, other.version)
  t.deepEqual(owners(ring), owners(other))
  const alone = new HashRing([{ name: 'm0', weight: 3 }, { name: 'm1' }, { name: 'm2' }], {
    virtualNodes: 50,
  })
  t.is(ring.version, alone.version, 'the ring of the names themselves')
  t.false(owners(ring).includes('m3'))
  const loads = (of: ClusterRing) =>
    ['m0', 'm1', 'm2', 'm3'].map(
      (name) => [...of.assign(keys(210)).values()].filter((to) => to === name).length,
    )
  t.deepEqual(loads(ring), [126, 42, 42, 0])
  for (const same of [other, alone]) t.deepEqual(ring.assign(keys(210)), same.assign(keys(210)))
  t.deepEqual(a.ring({ filter: { tags: { role: 'none' } } }).assign(keys(3)), new Map())
  t.throws(() => ring.assign('key'), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.deepEqual(owners(new HashRing(a.members())), owners(whole))
  t.is(new HashRing(a.members(), { zoneAware: true }).version, a.ring({ zoneAware: true }).version)

  const changes: RingChange[] = []
  ring.on('change', (change) => changes.push(change))
  const next = () => once(ring, 'change') as Promise<[RingChange]>
  let change = next()
  const elsewhere = once(other, 'change') as Promise<[RingChange]>
  await d.updateTags({ role: 'db' })
  t.like((await change)[0], { added: ['m3'], removed: [], version: ring.version })
  t.is((await elsewhere)[0].version, ring.version)
  // A zone change does not affect a ring that is not zone-aware.
  const seen = once(a, 'memberUpdated')
  await d.updateTags({ role: 'db', zone: 'elsewhere' })
  await seen
  t.is(changes.length, 1)
  change = next()
  await d.updateTags({ role: 'db', w: '2' })
  t.like((await change)[0], { added: [], removed: [], version: ring.version })
  t.deepEqual(loads(ring), [90, 30, 30, 60])
  change = next()
  await d.leave()
  t.like((await change)[0], { added: [], removed: ['m3'], version: alone.version })
  // The next change of the other ring may still be the new weight.
  while (other.size > 3) await once(other, 'change')
  t.is(other.version, alone.version)
  t.is(changes.length, 3)
  t.deepEqual(loads(ring), [126, 42, 42, 0])

  // The ring is updated before event listeners run.
  const joined = once(a, 'memberJoined').then(() => whole.size)
  ring.close()
  ring.close()
  await tc.add({ name: 'late', tags: { role: 'db' } })
  t.is(await joined, 4)
  t.is(changes.length, 3)
  t.is(ring.owner('user:1'), alone.owner('user:1'), 'as it was when it was closed')
  await a.stop()
  t.is(whole.size, 4)
  t.is(typeof whole.owner('user:1'), 'string')
  t.throws(() => a.ring(), { code: 'ERR_HEARSAY_STOPPED' })
})

test('a suspicion leaves the ring unchanged, and a partition removes and restores each member once', async (t) => {
  await using tc = await createTestCluster(5, fast)
  await tc.converged(PATIENT)
  const rings = tc.clusters.map((cluster) => cluster.ring({ virtualNodes: 20 }))
  const changes = rings.map((ring) => {
    const list: RingChange[] = []
    ring.on('change', (change) => list.push(change))
    return list
  })
  const whole = rings[0]?.version ?? ''
  t.is(new Set(rings.map(({ version }) => version)).size, 1)
  const before = owners(rings[0] as ClusterRing)

  const divided = Promise.all(
    // `cluster.size` can drop before the event that updates the ring is delivered.
    rings.map(async (ring, i) => {
      while (ring.size > (i < 2 ? 2 : 3)) await once(ring, 'change')
    }),
  )
  const first = tc.clusters[0] as Cluster
  // After a stall, a death can arrive in the same batch of events as the first suspicion.
  const suspected = once(first, 'memberSuspected').then(() => rings[0]?.version === whole || first.size < 5)
  tc.partition([0, 1], [2, 3, 4])
  t.true(await suspected, 'a suspect stays on the ring')
  await divided
  t.is(rings[0]?.version, rings[1]?.version)
  t.is(rings[2]?.version, rings[4]?.version)
  t.not(rings[0]?.version, rings[2]?.version)

  tc.heal()
  await tc.converged({ timeoutMs: 60_000 })
  for (const [i, ring] of rings.entries()) {
    // `converged` updates the ring, but its event can arrive later.
    while (changes[i]?.at(-1)?.version !== whole) await once(ring, 'change')
    t.deepEqual(owners(ring), before)
    const away = i < 2 ? ['m2', 'm3', 'm4'] : ['m0', 'm1']
    const list = changes[i] ?? []
    // Each unreachable member is removed once and added once, and no event is empty or repeated.
    t.deepEqual(list.flatMap(({ removed }) => removed).sort(), away, `m${i}`)
    t.deepEqual(list.flatMap(({ added }) => added).sort(), away, `m${i}`)
    t.true(list.every(({ added, removed }) => added.length + removed.length > 0))
    t.is(
      new Set([whole, ...list.map(({ version }) => version)]).size,
      new Set(list.map((c) => c.version)).size,
    )
    t.is(list.at(-1)?.version, whole)
  }
})

test('a restart that overtakes failure detection is a death and a join, also on the ring', async (t) => {
  await using tc = await createTestCluster(2, { failureDetector: { lines: false, patienceMs: 60_000 } })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [ring, old] = [a.ring(), b.self.id]
  const [changes, events]: [unknown[], string[]] = [[], []]
  ring.on('change', ({ added, removed }) => changes.push([added, removed, ring.owners('k', 2).sort()]))
  a.on('memberDied', ({ id, liveness }) => events.push(`${liveness} ${id}`))
  a.on('memberJoined', ({ id }) => events.push(`joined ${id}`))
  const { id } = (await tc.restart(1)).self
  await until(() => events.includes(`joined ${id}`))
  t.deepEqual(events, [`dead ${old}`, `joined ${id}`])
  t.deepEqual(changes, [
    [[], ['m1'], ['m0']],
    [['m1'], [], ['m0', 'm1']],
  ])
})

test("a refresh does not hide a peer's restart, and a member's own new ID is not a restart", (t) => {
  const member = (name: string, id: string) => ({ name, id, tags: {} }) as Member
  let members = [member('self', '1'), member('peer', '2')]
  const rings = new Rings({ self: member('self', '1'), members: () => members }, ({ message }) =>
    t.fail(message),
  )
  const changes: string[] = []
  rings.open().on('change', ({ added, removed }) => {
    changes.push(`+${added} -${removed}`)
    rings.refresh()
  })
  members = [member('self', '3'), member('peer', '4')]
  rings.refresh()
  rings.follow([{ type: 'lagged' } as NativeEvent], [])
  t.deepEqual(changes, ['+ -peer', '+peer -'])
})

/** The names on each kind of ring, in a cluster whose members have these tags. */
function ringsOf(tagsByName: Record<string, Record<string, string>>) {
  const members = Object.entries(tagsByName).map(([name, tags]) => ({ name, id: name, tags }) as Member)
  const rings = new Rings({ self: members[0] as Member, members: () => members }, (error) => {
    throw error
  })
  const namesOn = (ring: ClusterRing) => `${ring.shares().map(([name]) => name)}`
  return {
    plain: namesOn(rings.open()),
    emptyFilter: namesOn(rings.open({ filter: { tags: {} } })),
    filtered: namesOn(rings.open({ filter: { tags: { role: 'db' } } })),
    internal: namesOn(rings.openUnfiltered()),
  }
}

test('only a filtered ring drops a draining member, and not if all of its members drain', (t) => {
  const [db, draining] = [{ role: 'db' }, { role: 'db', 'hearsay.draining': 'true' }]
  t.deepEqual(ringsOf({ a: db, b: draining }), {
    plain: 'a,b',
    emptyFilter: 'a,b',
    filtered: 'a',
    internal: 'a,b',
  })
  t.is(ringsOf({ a: draining, b: draining, c: { role: 'api' } }).filtered, 'a,b')
})

test('a plain ring omits the members of the command, and the ring of claims and limits keeps them', (t) => {
  const [agent, lock] = [{ role: 'db', 'hearsay.command': 'agent' }, { 'hearsay.command': 'lock' }]
  t.deepEqual(ringsOf({ app: {}, agent, lock }), {
    plain: 'app',
    emptyFilter: 'app',
    filtered: 'agent',
    internal: 'agent,app,lock',
  })
  t.is(ringsOf({ agent, lock }).plain, 'agent')
})

test('shutdown() takes a member off the filtered rings of all members before it leaves', async (t) => {
  const filter = { tags: { role: 'db' } }
  await using tc = await createSteadyCluster(2, filter)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  using ring = a.ring({ filter })
  const own = b.ring({ filter })
  const changed = once(ring, 'change')
  const drained = gate()
  const stopped = b.shutdown({
    delayMs: 0,
    ...PATIENT,
    server: { close: (done) => drained.opened.then(() => done()) },
  })
  t.like((await changed)[0], { added: [], removed: ['m1'], version: own.version })
  t.is(a.size, 2)
  drained.open()
  await stopped
})

test("updateTags() changes the member's own ring immediately, and the event follows", async (t) => {
  const filter = { tags: { role: 'db' } }
  await using tc = await createTestCluster(1, filter)
  const [a] = tc.clusters as [Cluster]
  const ring = a.ring({ filter })
  await a.updateTags({})
  t.deepEqual([ring.size, ring.owner('k')], [0, undefined])
  t.deepEqual(await once(ring, 'change'), [{ added: [], removed: ['m0'], version: ring.version }])
})

test('a lookup of more owners than there are nodes stops at the last node', (t) => {
  let pointsRead = 0
  const points = Uint32Array.from({ length: 300 }, (_, point) => point % 3)
  const owners = new Proxy(points, {
    get(target, property) {
      if (property !== 'length') pointsRead++
      return Reflect.get(target, property)
    },
  })
  const table = { high: points, low: points, starts: new Uint32Array(2), owners, names: ['a', 'b', 'c'] }
  t.deepEqual(new RingLookup(table).owners('key', 16), ['a', 'b', 'c'])
  t.is(pointsRead, 3)
})

test('the shares of a ring are the fractions of keys that its nodes own', (t) => {
  t.deepEqual(new HashRing().shares(), [])
  t.deepEqual(new HashRing(names(1), { virtualNodes: 1 }).shares(), [['n0', 1]])
  const ring = new HashRing([...names(4), { name: 'heavy', weight: 3 }], { virtualNodes: 5 })
  ring.remove('n1')
  const found = keys(20_000).map((key) => ring.owner(key))
  t.deepEqual(
    ring.shares().map(([name]) => name),
    ['heavy', 'n0', 'n2', 'n3'],
  )
  for (const [name, share] of ring.shares())
    t.true(Math.abs(found.filter((owner) => owner === name).length / found.length - share) < 0.015, name)
})

test('an invalid weight counts as 1, with one warning for each tag', async (t) => {
  const { stdout, stderr } = await child(`
    const cluster = await Cluster.start({ name: 'a', tags: { zero: '0', valid: '2.5', empty: '' } })
    for (const weightTag of ['zero', 'zero', 'valid', 'empty', 'missing', 'constructor'])
      console.log(cluster.ring({ weightTag }).version === cluster.ring().version)
    await cluster.stop()`)
  t.is(stdout, 'true\ntrue\nfalse\ntrue\ntrue\ntrue\n')
  t.deepEqual(stderr.match(/the tag .* is 1/g), [
    "the tag 'zero' of member 'a' is '0', so its weight on the ring is 1",
  ])
})
