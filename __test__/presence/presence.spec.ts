import { randomBytes } from 'node:crypto'
import test from 'ava'
import { Clock } from '../../ts/common/clock.ts'
import { type Changes, type Presence, presence } from '../../ts/presence/index.ts'
import { ClusterPresence } from '../../ts/presence/presence.ts'
import { Rooms, ServerPresence } from '../../ts/presence/rooms.ts'
import { read, type UpdateBatch } from '../../ts/presence/wire.ts'
import { createTestCluster, type TestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, PATIENT } from '../support/steady.ts'
import { until as poll } from '../support/until.ts'

const GRACE_MS = 300

/** Opens presence on each member, and waits until all have synced. */
async function online({ clusters }: TestCluster, graceMs = GRACE_MS): Promise<Presence<string>[]> {
  const all = clusters.map((cluster) => presence<string>(cluster, { graceMs }))
  await Promise.all(all.map(({ ready }) => ready))
  return all
}

/** Waits until `look` returns `wanted`, and asserts it. */
async function until<T>(t: import('ava').ExecutionContext, look: () => T, wanted: T): Promise<void> {
  // After a timeout, the assertion shows the difference.
  await poll(() => JSON.stringify(look()) === JSON.stringify(wanted)).catch(() => {})
  t.deepEqual(look(), wanted)
}

staggerTests()

test('a person is listed once per room, regardless of the number of tabs and servers', async (t) => {
  await using tc = await createSteadyCluster(3)
  const all = await online(tc)
  const [first, second, third] = all as [Presence<string>, Presence<string>, Presence<string>]
  const reported: Changes<string>[] = []
  third.watch('lobby', (changes) => reported.push(changes))
  const tab = first.add('lobby', 'ada', 'at home')
  const other = first.add('lobby', 'ada')
  t.deepEqual(first.list('lobby'), [{ id: 'ada', meta: 'at home', tabs: 2 }])
  await until(t, () => third.list('lobby'), [{ id: 'ada', meta: 'at home', tabs: 2 }])
  const away = second.add('lobby', 'ada', 'on the train')
  for (const one of all)
    await until(t, () => one.get('lobby', 'ada'), { id: 'ada', meta: 'on the train', tabs: 3 })
  t.is(third.count('lobby'), 1)
  tab.remove()
  tab.remove()
  tab.update('gone')
  other.update('at work')
  for (const one of all)
    await until(t, () => one.get('lobby', 'ada'), { id: 'ada', meta: 'at work', tabs: 2 })
  other.remove()
  away.remove()
  for (const one of all) await until(t, () => one.list('lobby'), [])
  await until(t, () => reported.flatMap(({ joined, left }) => [...joined.map(({ id }) => id), ...left]), [
    'ada',
    'ada',
  ])
  t.deepEqual([reported[0]?.joined[0]?.id, reported.at(-1)?.left], ['ada', ['ada']])
})

test('a person whose server leaves is reported as left once, and can rejoin', async (t) => {
  await using tc = await createSteadyCluster(2)
  const all = await online(tc)
  const [first, second] = all as [Presence<string>, Presence<string>]
  const reported: string[] = []
  second.watch('lobby', ({ joined, left }) => {
    reported.push(...joined.map(({ id }) => `${id} joined`), ...left.map((id) => `${id} left`))
  })
  const tab = first.add('lobby', 'ada')
  await until(t, () => reported, ['ada joined'])
  await tc.clusters[0]?.leave()
  await until(t, () => reported, ['ada joined', 'ada left'])
  second.add('lobby', 'ada')
  await until(t, () => reported, ['ada joined', 'ada left', 'ada joined'])
  // An application may close its sockets after the cluster has stopped.
  tab.remove()
  first.add('lobby', 'eve').remove()
})

test('a person without tabs stays listed for the grace period, and a return is not reported as a join', (t) => {
  const rooms = new Rooms<string>(1_000)
  rooms.watch('lobby', () => {})
  const put = (now: number, at: string, tabs: number): void => {
    rooms.put(now, 'lobby', 'ada', new ServerPresence(at, tabs, tabs, `${at} ${tabs}`))
  }
  const reported = (): unknown[] => rooms.takeChanges().map(({ changes }) => changes)
  put(0, 'a', 1)
  const ada = { id: 'ada', meta: 'a 1', tabs: 1 }
  t.deepEqual(reported(), [{ joined: [ada], updated: [], left: [] }])
  put(100, 'a', 0)
  t.deepEqual([rooms.get('lobby', 'ada'), rooms.nextAt, reported()], [{ ...ada, tabs: 0 }, 1_100, []])
  put(1_000, 'b', 1)
  rooms.expire(1_200)
  t.deepEqual([rooms.count('lobby'), rooms.nextAt], [1, undefined])
  t.deepEqual(reported(), [{ joined: [], updated: [{ id: 'ada', meta: 'b 1', tabs: 1 }], left: [] }])
  rooms.drop(2_000, 'b')
  rooms.expire(2_999)
  t.is(rooms.count('lobby'), 1)
  rooms.expire(3_000)
  t.deepEqual([rooms.list('lobby'), reported()], [[], [{ joined: [], updated: [], left: ['ada'] }]])
})

test('a new member syncs all people, even if some members have not opened presence', async (t) => {
  await using tc = await createSteadyCluster(2)
  const first = presence(tc.clusters[0] as never)
  await first.ready
  for (let i = 0; i < 2_000; i++) first.add(`room ${i % 10}`, `person ${i}`, { name: `Person ${i}` })
  const cluster = await tc.add()
  const third = presence(cluster)
  await third.ready
  t.is(third.count('room 3'), 200)
  t.deepEqual(third.get('room 3', 'person 3'), { id: 'person 3', meta: { name: 'Person 3' }, tabs: 1 })
})

test("a person's meta stays after the tab that set it closes, while other tabs remain", async (t) => {
  await using tc = await createSteadyCluster(2)
  const all = await online(tc, PATIENT.timeoutMs)
  const [first, second] = all as [Presence<string>, Presence<string>]
  const giver = first.add('lobby', 'ada', 'Ada')
  await until(t, () => second.get('lobby', 'ada')?.meta, 'Ada')
  const other = second.add('lobby', 'ada')
  giver.remove()
  for (const one of all) await until(t, () => one.get('lobby', 'ada'), { id: 'ada', meta: 'Ada', tabs: 1 })
  other.remove()
  first.add('lobby', 'ada')
  for (const one of all) await until(t, () => one.get('lobby', 'ada'), { id: 'ada', meta: 'Ada', tabs: 1 })
})

test('a listener removed by another listener is not called', async (t) => {
  await using tc = await createTestCluster(1)
  const [one] = (await online(tc)) as [Presence<string>]
  const reported: string[] = []
  one.watch('lobby', () => {
    reported.push('first')
    end()
  })
  const end = one.watch('lobby', () => reported.push('second'))
  one.watch('lobby', () => reported.push('third'))
  one.add('lobby', 'ada')
  await until(t, () => reported, ['first', 'third'])
  t.throws(() => one.watch('lobby', undefined as never), { code: 'ERR_HEARSAY_ARGUMENT' })
})

test('a paged sync misses no person, even if a stale request arrives in between', (t) => {
  let answer: (asked: Uint8Array, sender: { from: string }) => Uint8Array = () => Buffer.of()
  const me = { name: 'a', id: 'a1' }
  const cluster = {
    self: me,
    members: () => [me],
    member: () => me,
    ready: async () => {},
    on: () => cluster,
  }
  const space = {
    respond: (_: string, handler: typeof answer) => {
      answer = handler
    },
    subscribe: () => {},
    broadcast: () => {},
  }
  const one = new ClusterPresence(cluster as never, space as never, new Clock(), GRACE_MS, undefined, 100)
  const people = Array.from({ length: 50 }, (_, i) => `person ${i}`)
  for (const id of people) one.add('lobby', id)
  const ask = (question: string): UpdateBatch =>
    read(answer(Buffer.from(question), { from: 'b' })) as UpdateBatch
  t.deepEqual(ask('old'), { run: 'a1', said: [], more: true }, 'the datagram has no entries')
  const heard = new Set<string | undefined>()
  for (let part = 0, more = true; more; part++) {
    const reported = ask('new')
    for (const [, id] of reported.said) heard.add(id)
    more = reported.more
    if (part === 2) ask('old')
  }
  t.deepEqual([...heard], people)
})

test('presence rejects a valueBytesMax that its messages could exceed, and works at the minimum', async (t) => {
  await using small = await createTestCluster(1, { limits: { valueBytesMax: 65_535 } })
  await t.throwsAsync(online(small), {
    code: 'ERR_HEARSAY_OPTION',
    message: /^limits.valueBytesMax must be at least 65536/,
  })
  await using tc = await createSteadyCluster(2, { limits: { valueBytesMax: 65_536 } })
  const [one, other] = (await online(tc)) as [Presence<string>, Presence<string>]
  // Use random names, because messages are compressed.
  for (let i = 0; i < 1_000; i++) one.add('lobby', randomBytes(100).toString('hex'))
  await poll(() => other.count('lobby') === 1_000)
})

test('invalid input is rejected with the reason', async (t) => {
  await using tc = await createTestCluster(1)
  const all = await online(tc)
  const [cluster] = tc.clusters
  const [one] = all
  if (cluster === undefined || one === undefined) return t.fail()
  t.is(presence(cluster), one)
  t.throws(() => presence(cluster, { graceMs: 1 }), {
    code: 'ERR_HEARSAY_ARGUMENT',
    message: /graceMs of 300/,
  })
  t.throws(() => presence(cluster, { grace: 1 } as never), { code: 'ERR_HEARSAY_OPTION' })
  t.throws(() => presence({} as never), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.throws(() => one.add('', 'ada'), {
    code: 'ERR_HEARSAY_ARGUMENT',
    message: /^a room must be a string of 1\.\.256 bytes/,
  })
  t.throws(() => one.add('lobby', 7 as never), { code: 'ERR_HEARSAY_ARGUMENT', message: /^an id .*got 7/ })
  t.throws(() => one.add('lobby', 'é'.repeat(129)), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.throws(() => one.add('lobby', 'ada', new Map() as never), { code: 'ERR_HEARSAY_CODEC' })
  t.throws(() => one.add('lobby', 'ada', 'x'.repeat(999)), {
    code: 'ERR_HEARSAY_VALUE',
    message: /1001 bytes/,
  })
  t.is(one.count('lobby'), 0)
  const wrong = 42 as never
  for (const read of [
    () => one.list(wrong),
    () => one.count(wrong),
    () => one.get(wrong, 'ada'),
    () => one.get('lobby', wrong),
  ])
    t.throws(read, { code: 'ERR_HEARSAY_ARGUMENT', message: /got 42$/ })
})
