import { readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import { placementOf } from '../../ts/coordination/roster/placement.ts'
import {
  isRosterRecord,
  type RosterRecord,
  withMember,
  withoutMember,
} from '../../ts/coordination/roster/record.ts'
import { Cluster, HashRing, type Roster } from '../../ts/index.ts'
import { binding } from '../../ts/native.ts'
import { hostOf, State } from '../../ts/state/state.ts'
import { SPACES } from '../../ts/state/watchers.ts'
import { gate } from '../support/gate.ts'
import { KEYS, ownerTable, Store, summaryOf, untilSettled, withStorage } from '../support/roster.ts'
import { slowClock } from '../support/slow-clock.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, PATIENT, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { settleVoters } from '../support/voters.ts'

staggerTests()

const nothing = () => {}
const rostersOf = (clusters: Cluster[]) => clusters.map((cluster) => cluster.roster('users'))
const problemOf = (cluster: Cluster, code: string) =>
  cluster.health().problems.find((one) => one.code === code)
const entry = (name: string, weight = 1) => ({ name, weight, zone: null, directory: 'd' })

test('a change takes effect only when every remaining member has filled', async (t) => {
  const options = withStorage(t)
  await using tc = await createSteadyCluster(3, (i) => ({ ...options(i), tags: { zone: `z${i}` } }))
  await settleVoters(tc.clusters)
  const [a, b, router] = rostersOf(tc.clusters) as [Roster, Roster, Roster]
  t.is(tc.clusters[0]?.roster('users'), a)
  t.deepEqual([a.version, a.owners('k', 3), a.members()], [0, [], []])
  const versions: number[] = []
  router.on('change', () => versions.push(router.version))
  const copied = gate()
  await a.join(() => copied.opened)
  t.deepEqual(a.owners('k', 3), ['m0'])
  const seen: string[][] = []
  await b.join(({ current, next }) => seen.push(current.owners('k', 3), next.owners('k', 3).sort()))
  await until(() => router.members()[1]?.filling === false)
  t.deepEqual(seen, [['m0'], ['m0', 'm1']])
  t.deepEqual(router.members(), [
    { name: 'm0', weight: 1, zone: 'z0', status: 'active', filling: true, live: true },
    { name: 'm1', weight: 1, zone: 'z1', status: 'joining', filling: false, live: true },
  ])
  t.deepEqual(router.owners('k', 3), ['m0'])
  const pending = router.version
  copied.open()
  await untilSettled([a, b, router], 'm0 m1')
  t.true(versions.length >= 2 && versions.every((version, at) => version > (versions[at - 1] ?? 0)))
  t.deepEqual(
    [pending, a.version, a.version + 1].map((version) => a.accepts(version)),
    [false, true, false],
  )
  t.false(router.accepts(router.version), 'a member that has not joined has no data')
  t.deepEqual(tc.clusters[0]?.roster('user').members(), [])
})

test('a new weight is a change, which moves keys only after they are copied', async (t) => {
  await using tc = await createSteadyCluster(4, withStorage(t))
  await settleVoters(tc.clusters)
  const stores = tc.clusters.map((cluster) => new Store(cluster))
  const [first] = stores as [Store]
  await Promise.all(stores.map(({ roster, fill }) => roster.join(fill)))
  for (const weight of [8, 0.1]) {
    await untilSettled(rostersOf(tc.clusters), 'm0 m1 m2 m3')
    const value = 1 / weight
    for (const key of KEYS) await first.write(key, value)
    const before = ownerTable(first.roster)
    await first.roster.join(first.fill, { weight })
    await untilSettled(rostersOf(tc.clusters), 'm0 m1 m2 m3')
    const expected = new HashRing([{ name: 'm0', weight }, { name: 'm1' }, { name: 'm2' }, { name: 'm3' }])
    t.deepEqual(ownerTable(first.roster), ownerTable(expected))
    t.notDeepEqual(ownerTable(first.roster), before)
    const copies = (key: string) =>
      expected.owners(key, 3).filter((name) => stores[Number(name[1])]?.disk.get(key) === value)
    t.deepEqual(
      KEYS.filter((key) => copies(key).length < 2),
      [],
    )
  }
})

test('a fill is retried and reported, is aborted by a newer change or a stop, and never overlaps', async (t) => {
  await using tc = await createSteadyCluster(3, withStorage(t))
  await settleVoters(tc.clusters)
  const [a, b, c] = rostersOf(tc.clusters) as [Roster, Roster, Roster]
  const member = tc.clusters[1] as Cluster
  await a.join(nothing)
  let isBroken = true
  const signals: AbortSignal[] = []
  const released = gate()
  await b.join(async ({ signal }) => {
    if (isBroken) throw new Error('disk full')
    signals.push(signal)
    await (signals.length === 1 ? released : gate()).opened
  })
  await until(() => problemOf(member, 'work-failing'))
  t.regex(problemOf(member, 'work-failing')?.message ?? '', /roster 'users' fails repeatedly: disk full/)
  isBroken = false
  await until(() => signals.length === 1)
  await c.join(nothing)
  await until(() => signals[0]?.aborted && a.members().filter(({ filling }) => filling).length === 1)
  t.is(signals.length, 1)
  t.is(problemOf(member, 'work-failing'), undefined)
  released.open()
  await until(() => signals.length === 2)
  t.is(summaryOf(a), 'm0 m1:joining m2:joining', 'the aborted fill does not count')
  await member.stop()
  t.true(signals[1]?.aborted)
  t.false(b.accepts(b.version))
})

test('a removed member serves until the change is complete, and is then rejected until forget', async (t) => {
  await using tc = await createSteadyCluster(3, withStorage(t))
  await settleVoters(tc.clusters)
  const [a, b] = rostersOf(tc.clusters) as [Roster, Roster]
  await a.join(nothing)
  await t.throwsAsync(a.remove('m0'), { code: 'ERR_HEARSAY_ARGUMENT', message: /last member/ })
  await t.throwsAsync(a.remove('m1'), { code: 'ERR_HEARSAY_UNKNOWN_MEMBER' })
  await b.join(nothing)
  await untilSettled([a, b], 'm0 m1')
  const copied = gate()
  await a.join(() => copied.opened)
  await a.remove('m1')
  await a.remove('m1')
  await t.throwsAsync(a.forget('m1'), { code: 'ERR_HEARSAY_ARGUMENT', message: /still in the roster/ })
  await b.join(nothing)
  t.is(summaryOf(b), 'm0 m1:leaving')
  t.true(b.accepts(a.version))
  copied.open()
  await untilSettled([a, b], 'm0')
  t.false(b.accepts(a.version))
  await t.throwsAsync(b.join(nothing), { code: 'ERR_HEARSAY_NAME_CONFLICT', message: /--forget/ })
  await a.forget('m1')
  await b.join(nothing)
  await untilSettled([a, b], 'm0 m1')
})

test('invalid arguments and options get typed errors', async (t) => {
  const options = withStorage(t)
  await using member = await startSteadyMember({ name: 'a', ...options('a') })
  const open = member.roster.bind(member) as (...args: unknown[]) => Roster
  const [ARGUMENT, OPTION] = [{ code: 'ERR_HEARSAY_ARGUMENT' }, { code: 'ERR_HEARSAY_OPTION' }]
  for (const name of [undefined, 1, '', 'a\0b', '\ud800', 'x'.repeat(129)])
    t.throws(() => open(name), ARGUMENT)
  t.throws(() => open('users', { replicas: 3 }), OPTION)
  const roster = open('users')
  await t.throwsAsync(roster.join({} as never), ARGUMENT)
  const invalid = [5, [], { timeoutMs: 0 }, { signal: 1 }, { wieght: 1 }, { members: 2 }, Promise.resolve({})]
  for (const wrong of [...invalid, ...[0, -1, 1_001, Number.NaN, '2'].map((weight) => ({ weight }))]) {
    await t.throwsAsync(roster.join(nothing, wrong as never), OPTION)
    await t.throwsAsync(roster.remove('a', wrong as never), OPTION)
    await t.throwsAsync(roster.forget('a', wrong as never), OPTION)
  }
  await t.throwsAsync(roster.join(nothing, { signal: AbortSignal.abort() }), { name: 'AbortError' })
  await t.throwsAsync(roster.remove(1 as never), ARGUMENT)
  await t.throwsAsync(roster.forget(1 as never), ARGUMENT)
  t.throws(() => roster.owners(1 as never, 3), ARGUMENT)
  t.throws(() => roster.owners('k', -1), ARGUMENT)
  t.throws(() => roster.accepts(undefined as never), ARGUMENT)
  await roster.forget('unknown')
  t.is(roster.version, 0)
  await roster.join(nothing, PATIENT)

  for (let count = 1; count < 256; count++) open(`roster ${count}`)
  t.throws(() => open('one more'), { code: 'ERR_HEARSAY_BUSY' })
  t.is(open('users'), roster)
  await member.stop()
  t.throws(() => open('users'), { code: 'ERR_HEARSAY_STOPPED' })
  await t.throwsAsync(roster.join(nothing), { code: 'ERR_HEARSAY_STOPPED' })
  t.deepEqual(roster.owners('k', 3), ['a'])

  for (const [missing, given] of Object.entries({ name: options('b'), storage: { name: 'c' } })) {
    await using other = await startSteadyMember(given)
    await t.throwsAsync(other.roster('users').join(nothing), {
      ...OPTION,
      message: new RegExp(`^${missing} `),
    })
  }
})

test('a full roster rejects a join, and remembers only the last 1,000 removals', (t) => {
  const many = (length: number, weight: number) => Array.from({ length }, (_, i) => entry(`m${i}`, weight))
  for (const current of [many(1_000, 1), many(10, 1_000)]) {
    const record = { version: 1, current, removed: [] }
    t.true(isRosterRecord(record))
    t.throws(() => withMember(record, entry('new'), 'users'), { code: 'ERR_HEARSAY_BUSY' })
    t.false(isRosterRecord({ ...record, current: [...current, entry('new')] }))
  }
  const removed = Array.from({ length: 1_000 }, (_, i) => `old${i}`)
  const after = withoutMember({ version: 1, current: many(2, 1), removed }, 'm0', 'users')
  t.deepEqual(after.removed, [...removed.slice(1), 'm0'])
})

test('a malformed stored roster is reported, and the last valid one stays in use', async (t) => {
  await using member = await startSteadyMember({ name: 'a', ...withStorage(t)('a') })
  const errors: unknown[] = []
  member.on('error', (error) => errors.push((error as { code?: string }).code))
  const roster = member.roster('users')
  await roster.join(nothing)
  const raw = new State({ ...hostOf(member.state), space: `${SPACES}hearsay/rosters\0`, codec: 'bytes' })
  const valid: RosterRecord = { version: 9e9, current: [entry('b')], removed: [] }
  const lists = [[], [null], [entry('')], [entry('b', 0)], [entry('b', 1e9)], [entry('b'), entry('b')], 'b']
  const values = [
    null,
    [],
    { ...valid, version: -1 },
    { ...valid, version: Number.MAX_SAFE_INTEGER },
    { ...valid, removed: 1 },
    { ...valid, current: [{ ...entry('b'), zone: '' }] },
    ...lists.flatMap((list) => [
      { ...valid, current: list },
      { ...valid, next: list },
    ]),
  ]
  raw.set('users\0a', Buffer.from('{}'))
  for (const [index, text] of ['{', ...values.map((value) => JSON.stringify(value))].entries()) {
    raw.set('users\0', Buffer.from(text))
    await until(() => errors.length > index)
    t.deepEqual(roster.owners('k', 3), ['a'], text)
    t.true(roster.accepts(roster.version))
    await t.throwsAsync(roster.join(nothing), { code: 'ERR_HEARSAY_CODEC' })
  }
  await t.throwsAsync(roster.remove('a'), { code: 'ERR_HEARSAY_CODEC' })
  t.deepEqual([...new Set(errors)], ['ERR_HEARSAY_CODEC'])
  raw.set('users\0', Buffer.from(JSON.stringify(valid)))
  await until(() => summaryOf(roster) === 'b')
})

test('a member whose ID file is damaged fills again, and keeps its place', async (t) => {
  const options = { name: 'a', ...withStorage(t)('a') }
  await using member = await startSteadyMember(options)
  const roster = member.roster('users')
  await roster.join(nothing)
  const path = options.storage?.path ?? ''
  const [file = ''] = readdirSync(path).filter((name) => name.startsWith('hearsay.roster-'))
  writeFileSync(join(path, file), '')
  const seen: string[][] = []
  await roster.join(({ current, next }) => seen.push(current.owners('k', 3), next.owners('k', 3)))
  await untilSettled([roster], 'a')
  t.deepEqual(seen, [[], ['a']])
})

test.serial(
  'a fill is reported if it ignores its signal or runs for minutes, and its member stays ready',
  async (t) => {
    await using cluster = await startSteadyMember({ ...withStorage(t)(0), name: 'm0' })
    const roster = cluster.roster('users')
    const calls = [gate(), gate()]
    let count = 0
    const fill = () => calls[count++]?.opened
    const stuck = () => problemOf(cluster, 'work-stuck')?.message
    for (const weight of [1, 2]) await roster.join(fill, { weight })
    await until(() => count === 1)
    const skipMinute = slowClock(t)
    skipMinute()
    t.is(stuck(), undefined)
    await roster.join(fill, { weight: 3 })
    t.is(stuck(), undefined)
    skipMinute()
    t.is(stuck(), "the fill of the roster 'users' still runs 30 s after its signal was aborted")
    calls[0]?.open()
    await until(() => count === 2)
    for (let minute = 0; minute < 5; minute++) {
      t.is(stuck(), undefined)
      skipMinute()
    }
    t.regex(stuck() ?? '', /has run for 5 minutes/)
    t.like(cluster.health(), { healthy: true, ready: true })
    calls[1]?.open()
    await untilSettled([roster], 'm0')
    t.is(stuck(), undefined)
  },
)

test.serial('a lookup calls the addon only for several zones, and finds the same owners without it', (t) => {
  const { prototype } = binding().NativeRing as unknown as {
    prototype: { owners(...args: unknown[]): unknown }
  }
  const { owners } = prototype
  let calls = 0
  prototype.owners = function (...args) {
    calls++
    return owners.apply(this, args)
  }
  t.teardown(() => {
    prototype.owners = owners
  })
  for (const zones of [[null], ['a'], ['a', null], ['a', 'b', 'c']]) {
    const entries = [1, 2, 0.5, 1, 3].map((weight, i) => ({
      ...entry(`m${i}`, weight),
      zone: zones[i % zones.length] ?? null,
    }))
    const nodes = entries.map(({ name, weight, zone }) => ({ name, weight, zone }))
    const expected = ownerTable(new HashRing(nodes, { zoneAware: true }))
    calls = 0
    t.deepEqual(ownerTable(placementOf(entries)), expected)
    t.is(calls, zones.length > 1 ? KEYS.length : 0)
  }
})

test('a change without a quorum names the roster, not its internal key', async (t) => {
  await using alone = await Cluster.start({ bootstrapExpect: 3, logger: {} })
  await t.throwsAsync(alone.roster('users').forget('m1', { timeoutMs: 1 }), {
    message: /^update of the roster 'users' failed: /,
  })
})
