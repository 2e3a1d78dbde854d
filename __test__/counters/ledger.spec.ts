import test from 'ava'
import { seeded } from '../support/seeded.ts'
import { staggerTests } from '../support/stagger.ts'
import { DAY, HOUR, type Member, World } from './model.ts'

const wait = () => ({})

/**
 * Simulates hourly additions and folds, with daily deployments, crashes during folds, restarts from old disks
 * and partitions.
 */
async function history(
  seed: number,
  days: number,
  cutHoursMax: number,
  read = (member: Member) => member.sum(),
) {
  const random = seeded(seed)
  const pick = () => world.members[Math.floor(random() * world.members.length)] as Member
  const world = new World()
  for (let i = 0; i < 5; i++) world.start()
  const seen = { added: 0, tooHigh: 0, rowsMax: 0, cuts: 0, crashes: 0 }
  let healsAt = 0
  world.beforeWrite = () => {
    if (random() < 0.03) throw new Error('crash')
  }
  for (let hour = 0; hour < days * 24; hour++, world.now += HOUR) {
    if (hour === healsAt) world.heal()
    if (hour > healsAt && random() < 0.03) {
      for (const member of world.members) world.sides.set(member, Math.floor(random() * 2))
      healsAt = hour + 1 + Math.floor(random() * cutHoursMax)
      seen.cuts++
    }
    for (const member of world.members) member.add(3)
    seen.added += 3 * world.members.length
    world.sync()
    // Both sides fold, which a quorum normally prevents.
    for (const member of [pick(), pick()]) await member.foldIfDue().catch(() => seen.crashes++)
    world.sync(() => random() < 0.5)
    for (const member of world.members) seen.tooHigh += Number(read(member) > seen.added)
    const replaced = hour % 24 === 0 ? [...world.members] : random() < 0.05 ? [pick()] : []
    for (const old of replaced) {
      world.start(random() < 0.5 ? old : undefined, world.sides.get(old))
      world.sync()
      world.kill(old)
    }
    seen.rowsMax = Math.max(seen.rowsMax, ...world.members.map(({ rows }) => rows.size))
  }
  world.heal()
  return { ...seen, sums: world.members.map(read) }
}

staggerTests()

test('a counter stays exact and bounded through a year of daily deployments and partitions of up to 12 hours', async (t) => {
  const { added, sums, tooHigh, rowsMax, cuts, crashes } = await history(1, 365, 12)
  t.log({ added, rowsMax, cuts, crashes })
  t.true(cuts > 100 && crashes > 50)
  t.deepEqual([tooHigh, new Set(sums)], [0, new Set([added])])
  t.true(rowsMax <= 70, `${rowsMax} entries and tombstones`)
})

test('no addition counts twice after partitions of up to 60 hours in which both sides fold', async (t) => {
  for (let seed = 1; seed <= 5; seed++) {
    const { added, sums, tooHigh } = await history(seed, 30, 60)
    t.deepEqual([tooHigh, new Set(sums).size], [0, 1], `seed ${seed}`)
    t.true((sums[0] ?? 0) <= added && (sums[0] ?? 0) > added / 2, `seed ${seed}`)
  }
})

test('the model detects a reader that ignores which periods the base covers', async (t) => {
  const naive = ({ rows }: Member) =>
    [...rows].reduce(
      (sum, [key, { value = 0 }]) => sum + (key === '\0' ? 0 : Number([value].flat().at(-1))),
      0,
    )
  t.true((await history(1, 10, 12, naive)).tooHigh > 0)
})

async function pass(world: World, member: Member, days: number): Promise<void> {
  for (let half = 0; half < days * 2; half++) {
    world.now += DAY / 2
    await member.foldIfDue()
    world.sync()
  }
}

test('a fold that crashes before any of its writes, or runs twice concurrently, changes no sum', async (t) => {
  for (let crashAt = 0; crashAt <= 6; crashAt++) {
    const world = new World()
    const [a, b, c] = [world.start(), world.start(), world.start()] as [Member, Member, Member]
    for (const member of world.members) member.add(5)
    world.sync()
    world.now += 2 * DAY
    let writes = 0
    world.beforeWrite = () => {
      if (writes++ === crashAt) throw new Error('crash')
    }
    const hasCrashed = await a.ledger.fold().then(
      () => false,
      () => true,
    )
    t.is(hasCrashed, crashAt < 5)
    world.kill(a)
    world.beforeWrite = () => {}
    t.deepEqual([b.sum(), c.sum()], [15, 15])
    await Promise.all([b.ledger.fold(), c.ledger.fold()])
    await pass(world, b, 2)
    t.deepEqual([b.sum(), c.sum(), [...c.rows.keys()].sort()], [15, 15, ['\0', 'views\0']])
  }
})

test('a writer whose clock is days ahead or jumps back loses nothing', async (t) => {
  const world = new World()
  const [writer, folding] = [world.start(), world.start()] as [Member, Member]
  for (const skewMs of [0, -5 * DAY, DAY, 0, -DAY]) {
    writer.skewMs = skewMs
    writer.add(1)
    const restarted = world.start(writer)
    restarted.skewMs = skewMs
    restarted.add(1)
    world.sync()
    await pass(world, folding, 2)
  }
  t.deepEqual(new Set(world.members.map((member) => member.sum())), new Set([10]))
})

test('a folding member whose clock is days ahead or behind loses no known addition', async (t) => {
  const world = new World()
  const [writer, folding] = [world.start(), world.start()] as [Member, Member]
  for (const skewMs of [3 * DAY, 0, -3 * DAY, DAY, 0]) {
    folding.skewMs = skewMs
    writer.add(1)
    writer.add(1, `new at ${world.now}`)
    world.sync()
    await pass(world, folding, 1)
  }
  t.deepEqual([...folding.ledger.keys()].map((key) => folding.sum(key)).sort(), [1, 1, 1, 1, 1, 5])
})

test('a deleted counter is removed, and a part that returns later does not count', async (t) => {
  const world = new World()
  const member = world.start()
  member.add(7)
  const oldRows = new Map(member.rows)
  await member.ledger.reset('views', wait)
  await pass(world, member, 4)
  t.deepEqual([...member.rows.keys()], ['\0'])
  for (const [key, row] of oldRows) member.rows.set(key, row)
  t.is(member.sum(), 0)
  member.add(2)
  await pass(world, member, 4)
  t.deepEqual([member.sum(), [...member.rows.keys()].sort()], [2, ['\0', 'views\0']])
})

test('with a TTL, daily counters last at least the TTL and at most two days longer', async (t) => {
  const world = new World(7 * DAY)
  const member = world.start()
  for (let day = 0; day < 60; day++) {
    member.add(1, `day ${day}`)
    member.add(1, 'always')
    await pass(world, member, 1)
    for (let age = 1; age <= Math.min(7, day + 1); age++) t.is(member.sum(`day ${day + 1 - age}`), 1)
    t.is(member.sum(`day ${day + 1 - 9}`), 0)
    t.true(member.rows.size <= 20)
  }
  t.is(member.sum('always'), 60)
})
