// Tests, in virtual time, claims that are granted but not yet in the state when a member crashes or leaves.
import test from 'ava'
import { type Member, World } from '../simulation/claim-model.ts'

/** Creates a world with `members` members, which discover each other within a second. */
function worldOf(members: number, seed = 1): World {
  const world = new World(seed)
  for (let n = 0; n < members; n++) world.start()
  return world
}

const at = (world: World, index: number): Member => world.members[index] as Member

/** Makes `members` grant 'job' to the member `name`, and returns the ID of the attempt. */
function grant(members: readonly Member[], name: string, ttlMs: number): string {
  const id = `${name} run.0/1`
  for (const { claims } of members) void claims.answer({ ask: 'grant', key: 'job', id, ttlMs })
  return id
}

test('the claim of a crashed member expires after its TTL, even if it was handed over', async (t) => {
  // Cover receivers that already know the claim, and receivers that do not.
  for (const knowing of [3, 1]) {
    const world = worldOf(3)
    world.at(1_000, () => grant(world.members.slice(0, knowing), 'crashed', 10_000))
    world.at(8_000, () => world.end(0, false))
    world.at(10_500, () => world.claim(at(world, 1), 'job'))
    world.at(11_200, () => world.claim(at(world, 2), 'job'))
    await world.run()
    t.deepEqual([world.falses.get('job'), world.trues.get('job')], [1, ['m2']], `${knowing}`)
  }
})

test('a leaving member hands over a claim that it has just granted', async (t) => {
  const world = worldOf(4)
  world.at(1_000, () => {
    grant([at(world, 0)], 'crashed', 60_000)
    world.end(0, false)
  })
  world.at(2_000, () => world.claim(at(world, 1), 'job'))
  await world.run()
  t.deepEqual([world.falses.get('job'), world.trues.get('job')], [1, undefined])
})

test('the claim of a member that has left is kept only until its write could have arrived', async (t) => {
  for (const hasWritten of [true, false]) {
    const world = worldOf(4)
    world.at(1_000, () => {
      const id = grant(world.members.slice(1), 'm0', 60_000)
      for (const other of world.members.slice(1)) other.forget(at(world, 0), 'left')
      at(world, 0).isRunning = false
      if (hasWritten) world.at(1_000, () => at(world, 0).write('job', id, 60_000))
      world.claim(at(world, 1), 'job')
    })
    await world.run()
    t.deepEqual(world.trues.get('job'), hasWritten ? undefined : ['m1'])
    t.true(world.longest < 4_000, `${world.longest} ms`)
  }
})

test('a leaving member withdraws its claim from the extra members that minMembers required', async (t) => {
  for (let seed = 1; seed <= 100; seed++) {
    const world = worldOf(8, seed)
    world.at(1_000, () => world.claim(at(world, 7), 'job', { minMembers: 7 }))
    world.at(1_040 + world.upTo(70), () => {
      world.end(7, false)
      world.at(350, () => world.start('m7'))
    })
    world.at(5_000, () => world.claim(at(world, 0), 'job', { minMembers: 7 }))
    await world.run()
    t.is(world.trues.get('job')?.length, 1, `seed ${seed}`)
  }
})

test('a member does not decide alone while its ring lags behind its member list', async (t) => {
  const world = worldOf(3)
  world.at(1_000, () => {
    const member = Object.assign(at(world, 0), { owners: () => ['m0'], oldest: () => 'm0' })
    world.claim(member, 'job', { minMembers: 2, timeoutMs: 250 })
  })
  await world.run()
  t.is(world.trues.size, 0)
})
