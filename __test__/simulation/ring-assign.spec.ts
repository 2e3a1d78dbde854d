// Seeded property tests of `assign`, and its behaviour at large sizes. The test vectors are in
// coordination/ring.spec.ts.
import test from 'ava'
import { assignKeys } from '../../ts/coordination/ring/assign.ts'
import { RingLookup } from '../../ts/coordination/ring/table.ts'
import { HashRing, type RingMember } from '../../ts/index.ts'
import { seeded, seeds } from '../support/seeded.ts'

const { first, count } = seeds(200)
const SEEDS = Array.from({ length: count }, (_, i) => first + i)

const listOf = (length: number, prefix: string) => Array.from({ length }, (_, i) => `${prefix}${i}`)
const membersOf = (names: string[]) => names.map((name) => ({ name }))

/** Draws a ring and its keys. Weights are in thousandths, so that the checker can compute exact shares. */
function draw(seed: number) {
  const random = seeded(seed)
  const below = (limit: number) => Math.floor(random() * limit)
  const thousandths = [
    () => 1_000,
    () => 100,
    () => 1_000 * (1 + below(4)),
    () => 100 * (1 + below(9)),
    () => Math.ceil(10 ** (random() * 5)),
  ][below(5)] as () => number
  const members = listOf(1 + below(24), `${seed}/m`).map((name) => ({ name, weight: thousandths() / 1_000 }))
  const options = { virtualNodes: [1, 3, 20][below(3)], zoneAware: random() < 0.2 }
  const keyCount = [below(members.length), members.length * below(20), below(600)][below(3)] as number
  const shuffled = <T>(items: T[]) =>
    items
      .map((item) => ({ item, place: random() }))
      .sort((a, b) => a.place - b.place)
      .map(({ item }) => item)
  return { members, options, keys: listOf(keyCount, `${seed}/é`), shuffled }
}

/** Describes each key that is missing, and each member whose keys differ from its share by one or more. */
function faultsOf(assigned: Map<string, string>, members: RingMember[], keys: string[]): string[] {
  const faults = keys.filter((key) => !assigned.has(key)).map((key) => `${key} is missing`)
  if (assigned.size !== keys.length) faults.push(`${assigned.size} keys instead of ${keys.length}`)
  const loads = new Map<string, number>()
  for (const name of assigned.values()) loads.set(name, (loads.get(name) ?? 0) + 1)
  const thousandths = ({ weight = 1 }: RingMember) => Math.round(weight * 1_000)
  const total = members.reduce((sum, member) => sum + thousandths(member), 0)
  for (const member of members) {
    const [load, scaledShare] = [loads.get(member.name) ?? 0, keys.length * thousandths(member)]
    if (Math.abs(load * total - scaledShare) >= total)
      faults.push(`${member.name} has ${load} keys for a share of ${scaledShare / total}`)
    loads.delete(member.name)
  }
  return [...faults, ...[...loads.keys()].map((name) => `'${name}' is no member`)]
}

test('each member gets its share by weight, rounded up or down', (t) => {
  for (const seed of SEEDS) {
    const { members, options, keys } = draw(seed)
    t.deepEqual(faultsOf(new HashRing(members, options).assign(keys), members, keys), [], `seed ${seed}`)
  }
})

test('a whole share is exact, although decimal weights have rounding errors', (t) => {
  const members = [0.1, 0.2, 0.3, 0.6].map((weight, i) => ({ name: `m${i}`, weight }))
  const ring = new HashRing(members)
  for (let keyCount = 0; keyCount < 120; keyCount++) {
    const keys = listOf(keyCount, 'key:')
    t.deepEqual(faultsOf(ring.assign(keys), members, keys), [], `${keyCount} keys`)
  }
})

test('the result does not depend on the order of keys or members, on duplicates or on earlier members', (t) => {
  for (const seed of SEEDS) {
    const { members, options, keys, shuffled } = draw(seed)
    const earlier = membersOf(listOf(3, 'earlier'))
    const other = new HashRing(shuffled([...earlier, ...members.map(({ name }) => ({ name }))]), options)
    other.assign(keys)
    for (const { name } of shuffled([...earlier, ...members.slice(1)])) other.remove(name)
    for (const member of shuffled(members)) other.add(member)
    const repeated = shuffled([...keys, ...keys.slice(keys.length / 2), ...keys.slice(-1)])
    t.is(
      JSON.stringify([...other.assign(repeated.values())]),
      JSON.stringify([...new HashRing(members, options).assign(keys)]),
      `seed ${seed}`,
    )
  }
})

for (const [keyCount, memberCount] of [
  [12, 4],
  [64, 8],
  [256, 16],
  [1_000, 30],
] as const) {
  test(`a join or leave moves at most twice the minimum on average: ${keyCount} keys, ${memberCount} members`, (t) => {
    // The bound is on a mean, so it needs this many trials whichever seeds are selected.
    const trials = Math.max(count, 200)
    let [joins, leaves] = [0, 0]
    for (let seed = first; seed < first + trials; seed++) {
      const keys = listOf(keyCount, `${seed}/key:`)
      const ring = new HashRing(membersOf(listOf(memberCount, `${seed}/m`)))
      const before = ring.assign(keys)
      const moved = () => [...ring.assign(keys)].filter(([key, name]) => before.get(key) !== name).length
      ring.add({ name: `${seed}/joiner` })
      joins += moved() / (keyCount / (memberCount + 1)) / trials
      ring.remove(`${seed}/joiner`)
      ring.remove(`${seed}/m0`)
      leaves += moved() / (keyCount / memberCount) / trials
    }
    t.log(`join ${joins.toFixed(2)}, leave ${leaves.toFixed(2)}`)
    t.true(joins <= 2, `${joins}`)
    t.true(leaves <= 2, `${leaves}`)
  })
}

test('1,000 members get their shares, also with very uneven weights and with fewer keys than members', (t) => {
  for (const weightOf of [
    () => 1,
    (i: number) => (i === 0 ? 1_000 : 0.001),
    (i: number) => (i + 1) / 1_000,
  ]) {
    const members = listOf(1_000, 'm').map((name, i) => ({ name, weight: weightOf(i) }))
    const ring = new HashRing(members)
    for (const keyCount of [1, 999, 1_000, 1_001, 20_000]) {
      const keys = listOf(keyCount, 'key:')
      t.deepEqual(faultsOf(ring.assign(keys), members, keys), [], `${keyCount} keys`)
    }
  }
})

test('the work grows with the sum of keys and points, also if all keys start at one point', (t) => {
  const [keys, names, pointCount] = [listOf(10_000, 'key:'), listOf(1_000, 'm'), 20_000]
  let reads = 0
  // Each member's points are adjacent, so the last keys must pass almost all points.
  const owners = new Proxy(
    Uint32Array.from({ length: pointCount }, (_, point) => (point * names.length) / pointCount),
    {
      get(target, property) {
        if (property !== 'length') reads++
        return Reflect.get(target, property)
      },
    },
  )
  const points = new Uint32Array(pointCount).fill(0xffff_ffff)
  const lookup = new RingLookup({ high: points, low: points, starts: new Uint32Array(2), owners, names })
  const assigned = assignKeys(keys, lookup, new Map(names.map((name) => [name, 1])))
  t.deepEqual(faultsOf(assigned, membersOf(names), keys), [])
  t.true(reads < 15 * keys.length + pointCount, `${reads}`)
})

test('assign takes 2,000,000 keys, and rejects one more', (t) => {
  const ring = new HashRing(membersOf(['a', 'b']))
  const keys = new Array<string>(2_000_000).fill('repeated')
  keys[keys.length - 1] = 'last'
  t.deepEqual(ring.assign(keys), ring.assign(['repeated', 'last']))
  keys.push('repeated')
  t.throws(() => ring.assign(keys), { code: 'ERR_HEARSAY_ARGUMENT', message: /at most 2000000 keys/ })
})
