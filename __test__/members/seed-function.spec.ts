import '../support/virtual-time.ts'
import test from 'ava'
import { Joining } from '../../ts/members/joining.ts'
import { Loop } from '../support/virtual-time.ts'

const NO_LEAVES = { isLastMember: false, toleratesAbsentSeeds: false, mayHaveHadLeave: false }

const MINUTE_MS = 60_000

for (const size of [1, 2, 10, 1_000]) {
  test.serial(
    `${size} members without a live seed call the seed function two to four times a second`,
    async (t) => {
      const loop = new Loop(1)
      const calledAt = [loop.time]
      let hasLostSeeds = false
      const members = Array.from({ length: size }, (_, index) => {
        const joining: Joining = new Joining({
          begin: () => joining.ended(),
          refresh() {},
          census: () => ({ ...NO_LEAVES, isAlone: size === 1, hasLostSeeds, isFirstCaller: index === 0 }),
          check() {},
          size: () => size,
          failed() {},
          troubled() {},
          joinTimeoutMs: 1_000,
          seeds: [],
        })
        joining.follow(() => {
          calledAt.push(loop.time)
          return ['127.0.0.1:7946']
        })
        return joining
      })
      hasLostSeeds = true
      for (const member of members) member.departed()
      await loop.run(20 * MINUTE_MS)
      for (const member of members) member.end()
      const gaps = calledAt.map((at, i) => (calledAt[i + 1] ?? loop.time) - at)
      t.true(Math.max(...gaps) < 500, 'restarted seeds are found before they stop waiting')
      t.true(calledAt.length <= 4 * 20 * 60, `${calledAt.length} calls`)
    },
  )
}

test.serial(
  'a member whose far seeds may have exited calls the seed function immediately, then every 400 ms',
  async (t) => {
    const loop = new Loop(1)
    const calledAt: number[] = []
    const joining: Joining = new Joining({
      begin: () => joining.ended(),
      refresh() {},
      census: () => ({ ...NO_LEAVES, isAlone: false, hasLostSeeds: false, isFirstCaller: false }),
      check() {},
      size: () => 4,
      failed() {},
      troubled() {},
      joinTimeoutMs: 1_000,
      seeds: [],
    })
    joining.follow(() => {
      calledAt.push(loop.time)
      return ['127.0.0.1:7946']
    })
    await loop.run(1_000)
    const start = loop.time
    for (let request = 0; request < 8; request++) {
      joining.lookUpSoon()
      await loop.run(250)
    }
    await loop.run(5_000)
    joining.end()
    t.deepEqual(
      calledAt.map((at) => Math.round((at - start) / 100)),
      [0, 4, 8, 12, 16, 20],
    )
  },
)

test.serial(
  'an added seed is excused beside a live seed or after a scale-down, and excuses no other seed',
  async (t) => {
    new Loop(1)
    const census = { ...NO_LEAVES, isAlone: false, hasLostSeeds: false, isFirstCaller: false }
    const joining: Joining = new Joining({
      begin: () => joining.ended(),
      refresh() {},
      census: () => census,
      check() {},
      size: () => 3,
      failed() {},
      troubled() {},
      joinTimeoutMs: 1_000,
      seeds: [],
    })
    const [first, added, joined] = ['127.0.0.1:1', '127.0.0.1:2', '127.0.0.1:3']
    await joining.discover(() => [first])
    await joining.discover(() => [first, added])
    await joining.join([joined])
    const excused = () => [first, added, joined].filter((seed) => joining.isHarmlessFailure(seed))
    t.deepEqual(excused(), [])
    census.toleratesAbsentSeeds = true
    t.deepEqual(excused(), [added])
    census.mayHaveHadLeave = true
    t.deepEqual(excused(), [first, added, joined])
    census.hasLostSeeds = true
    t.deepEqual(excused(), [first, joined])

    joining.follow(() => [first, added])
    t.teardown(() => joining.end())
    joining.departed()
    t.deepEqual(excused(), [first, joined])
    census.isLastMember = true
    joining.departed()
    t.deepEqual(excused(), [first, added, joined])
    // A member that bootstrapped alone never counts its seeds as lost.
    census.hasLostSeeds = false
    await joining.discover(() => ['127.0.0.1:4'])
    t.false(joining.isHarmlessFailure('127.0.0.1:4'))
  },
)
