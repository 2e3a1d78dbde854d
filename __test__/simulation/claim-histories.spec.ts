import test from 'ava'
import { seeds } from '../support/seeded.ts'
import { LockModel } from './claim-lock-model.ts'
import { type Faults, history, KEYS, Member, meeting, World } from './claim-model.ts'
import { NETWORKS, Regions } from './regions.ts'

const { first: FROM, count: SEEDS } = seeds(12)

const all = (): boolean => true
/** The others claim as members of release 0.1 do: with the vote alone, like `minMembers: 1`. */
const half = ({ order }: Member): boolean => order % 2 === 0

const HISTORIES: [string, Faults][] = [
  ['members join, leave, crash and start again', { joins: true }],
  ['members stand still', { pauses: true }],
  ['event loops are blocked', { blocks: true }],
  ['members join, leave and crash, and event loops are blocked', { joins: true, blocks: true }],
  ['members join, leave, crash and stand still', { joins: true, pauses: true }],
  ['most must agree and members stand still or are cut off', { pauses: true, cuts: true, minMembers: 3 }],
  ['claims need the quorum and the network splits', { splits: true, needsQuorum: all }],
  [
    'claims need the quorum and members stand still, are blocked or are split',
    { splits: true, pauses: true, blocks: true, needsQuorum: all },
  ],
  ['claims need the quorum and members join, leave and crash', { joins: true, needsQuorum: all }],
  ['half of the members need the quorum and members are replaced', { joins: true, needsQuorum: half }],
]
for (const [where, regionsOf] of NETWORKS) {
  for (const [what, faults] of HISTORIES) {
    // Serial, so that each timeout covers only the CPU time of its own test.
    test.serial(`a key is granted once while ${what}${where}`, async (t) => {
      t.timeout(SEEDS * 2_000 + 60_000)
      let crashed = 0
      for (let seed = FROM; seed < FROM + SEEDS; seed++) {
        const world = await history(seed, faults, regionsOf(seed))
        t.deepEqual(world.failed, [], `seed ${seed}`)
        // Members can fail one after another, and excluding each takes nine more round trips than on a LAN.
        // A claim that needs the quorum also waits until a split heals, or the holder of its lock resumes.
        const limitMs = 25_000 + 30 * world.regions.farthestMs + (faults.splits ? 30_000 : 0)
        t.true(world.longest < limitMs, `seed ${seed}: a claim took ${world.longest} ms`)
        for (const key of KEYS) {
          const trues = world.trues.get(key) ?? []
          // What a member claimed when it crashed may have been granted to it.
          if (trues.length === 0 && world.lost.has(key)) crashed++
          else t.is(trues.length, 1, `seed ${seed}: ${trues.join(' and ') || 'nobody'} got '${key}'`)
        }
      }
      t.true(crashed < SEEDS, `${crashed} keys were lost with a member that crashed`)
    })
  }

  test(`a key is granted once while members that started apart meet${where}`, async (t) => {
    t.timeout(SEEDS * 2_000 + 60_000)
    for (let seed = FROM; seed < FROM + SEEDS; seed++) {
      const world = await meeting(seed, regionsOf(seed))
      t.deepEqual(world.failed, [], `seed ${seed}`)
      for (const key of KEYS) t.is(world.trues.get(key)?.length, 1, `seed ${seed}: '${key}'`)
    }
  })
}

/** Counts the keys with several winners in the histories of twelve seeds. */
async function repeatedKeys(faults: Faults): Promise<number> {
  let repeated = 0
  for (let seed = 1; seed <= 12; seed++) {
    const { trues } = await history(seed, faults)
    repeated += [...trues.values()].filter((winners) => winners.length > 1).length
  }
  return repeated
}

test.serial('without the quorum, splits grant keys twice', async (t) => {
  t.timeout(120_000)
  t.true((await repeatedKeys({ splits: true })) > 0)
})

test.serial('under the lock alone, without the voters, splits grant keys twice', async (t) => {
  t.timeout(120_000)
  const { votersSeenBy } = LockModel.prototype
  t.teardown(() => Object.assign(LockModel.prototype, { votersSeenBy }))
  LockModel.prototype.votersSeenBy = ({ name }) => [{ name, status: 'alive', coordinator: true }]
  t.true((await repeatedKeys({ splits: true, needsQuorum: all })) > 0)
})

/** Returns a world of members that have met, and whose reports are prompt. */
function settled(seed: number, count: number): World {
  const world = new World(seed)
  world.staleReportMs = 20
  for (let n = 0; n < count; n++) world.start()
  return world
}

test('new claims do not wait for a member that has been blocked for 2 s', async (t) => {
  for (const count of [2, 3, 6]) {
    for (let blocked = 0; blocked < count; blocked++) {
      const world = settled(blocked + 1, count)
      world.at(5_000, () => world.block(world.members[blocked], 20_000))
      world.at(7_000, () => {
        for (const member of world.members)
          for (let n = 0; n < 8; n++) world.claim(member, `${member.name} ${n}`)
      })
      await world.run()
      t.is(world.trues.size, 8 * (count - 1))
      t.true(world.longest < 600, `${count} members: a claim took ${world.longest} ms`)
    }
  }
})

test('a claim that needs the quorum does not wait for blocked voters', async (t) => {
  for (const [count, blocked] of [
    [2, [0]],
    [2, [1]],
    [3, [0]],
    [3, [0, 1]],
  ] as const) {
    const world = settled(count, count)
    world.needsQuorum = all
    world.at(1_000, () => world.claim(world.members[0] as Member, 'first'))
    for (const index of blocked) world.at(5_000, () => world.block(world.members[index], 20_000))
    world.at(7_000, () => {
      for (const member of world.members) world.claim(member, 'job')
    })
    await world.run(15_000)
    t.is(world.trues.get('job')?.length, 1, `${blocked} of ${count}`)
  }
})

test('a caller that gives up while its claim replicates to a blocked voter still wins', async (t) => {
  const world = settled(1, 2)
  const [coordinator, other] = world.members as [Member, Member]
  world.needsQuorum = all
  world.at(1_000, () => world.claim(coordinator, 'first'))
  world.at(5_000, () => world.block(coordinator, 20_000))
  const controller = new AbortController()
  world.at(9_000, () => world.claim(other, 'job', { signal: controller.signal }))
  const { write } = other
  other.write = (...entry) => {
    write(...entry)
    if (entry[0] === 'job') controller.abort()
  }
  await world.run()
  t.deepEqual(world.trues.get('job'), [other.name])
})

test('a report of a blocked coordinator gives the other side of a split no quorum', async (t) => {
  const world = settled(1, 2)
  const [coordinator, other] = world.members as [Member, Member]
  world.needsQuorum = all
  world.at(1_000, () => world.claim(coordinator, 'first'))
  world.at(5_000, () => world.block(coordinator, 4_000))
  world.at(8_000, () => world.claim(other, 'job'))
  const { write } = other
  other.write = (...entry) => {
    if (entry[0] === 'job') world.split([other], 20_000)
    write(...entry)
  }
  world.at(10_000, () => world.claim(coordinator, 'job'))
  await world.run()
  t.deepEqual(world.trues.get('job'), [coordinator.name])
})

test('claims are decided while every member is blocked nearly all the time', async (t) => {
  for (const count of [3, 6]) {
    const world = settled(count, count)
    for (const member of world.members) {
      for (let at = 5_000 + world.upTo(2_000); at < 100_000; at += 2_000)
        world.at(at, () => world.block(member, 1_950))
      world.at(10_000, () => member.turn(() => world.claim(member, member.name)))
    }
    await world.run()
    t.deepEqual([world.failed, world.trues.size], [[], count])
  }
})

test('a key is granted once although all its usual voters resume in the middle of a claim', async (t) => {
  for (let seed = 1; seed <= 5; seed++) {
    const world = settled(seed, 7)
    const [oldest, running] = world.members as [Member, Member]
    const keys = Array.from({ length: 50 }, (_, n) => `job ${n}`)
    let key = ''
    world.at(5_000, () => {
      const fits = (owners: string[]): boolean => owners.includes('m0') && !owners.includes('m1')
      key = keys.find((one) => fits(running.owners(one, 3))) ?? ''
      for (const name of running.owners(key, 3)) world.block(world.members[Number(name.slice(1))], 2_500)
    })
    world.at(7_400, () => world.claim(running, key))
    world.at(7_501, () => world.claim(oldest, key))
    await world.run()
    t.is(world.trues.get(key)?.length, 1, `seed ${seed}`)
  }
})

test('a short block does not make a claim fall below minMembers', async (t) => {
  const world = settled(1, 3)
  world.at(5_000, () => world.block(world.members[2], 3_000))
  world.at(7_000, () => world.claim(world.members[0] as Member, 'job', { minMembers: 3 }))
  await world.run()
  t.deepEqual(world.trues.get('job'), ['m0'])
})

test('a key is granted once while most members are blocked briefly, and reports are stale', async (t) => {
  t.timeout(SEEDS * 2_000 + 60_000)
  for (let seed = FROM; seed < FROM + SEEDS + 6; seed++) {
    const world = settled(seed, 2 + (seed % 7))
    world.staleReportMs = 2_000
    // Half of the members block while the other half resumes.
    for (const [i, member] of world.members.entries()) {
      const phase = i % 2 === 0 ? 0 : 2_000 * (seed % 2)
      for (let at = 5_000 + phase; at < 16_000; at += 4_000)
        world.at(at + world.upTo(100), () => world.block(member, 1_800 + world.upTo(400)))
      for (let at = 5_000; at < 18_000; at += 250)
        world.at(at, () => world.claim(member, `job ${Math.floor(at / 500)}`))
    }
    await world.run()
    t.deepEqual(world.failed, [], `seed ${seed}`)
    for (const [key, trues] of world.trues) t.is(trues.length, 1, `seed ${seed}: ${trues} got '${key}'`)
  }
})

test('an uncontended claim between regions takes one attempt, even with a short TTL', async (t) => {
  const world = new World(1)
  world.regions = new Regions(1)
  for (let n = 0; n < 6; n++) world.start()
  world.at(2_000, () => {
    for (const member of world.members) world.claim(member, member.name, { ttlMs: 100 })
  })
  await world.run()
  t.is(world.trues.size, 6)
  for (const { name, state } of world.members) t.regex(state.get(name)?.id ?? '', /\/1$/)
})

test.serial('claims must wait until the members have met', async (t) => {
  const { hasMet } = Member.prototype
  t.teardown(() => Object.assign(Member.prototype, { hasMet }))
  Member.prototype.hasMet = () => true
  const { trues } = await meeting(1)
  t.true([...trues.values()].some((members) => members.length > 1))
})

/** Starts three members, and returns them in their order on the ring for the key `job`. */
async function votersOfJob() {
  const world = settled(1, 3)
  await world.run(5_000)
  const names = world.members[0]?.owners('job', 3) ?? []
  const [owner, voter, claimant] = names.map((name) => world.members[Number(name.slice(1))]) as [
    Member,
    Member,
    Member,
  ]
  const attempt = { key: 'job', id: `${claimant.name} call/1`, ttlMs: 3_600_000 }
  return { world, owner, voter, claimant, attempt }
}

test('a grant that is handed over late does not revive a withdrawn attempt', async (t) => {
  const { world, owner, voter, attempt } = await votersOfJob()
  await voter.claims.answer({ ask: 'forget', ...attempt })
  await voter.claims.answer({ ask: 'grant', ...attempt })
  world.at(0, () => world.claim(owner, 'job'))
  await world.run()
  t.deepEqual(world.trues.get('job'), [owner.name])
})

test('an owner does not grant an attempt that is released while the voters commit', async (t) => {
  const { owner, attempt } = await votersOfJob()
  owner.request = async (_name, { ask }) => {
    if (ask === 'grant') await owner.claims.answer({ ask: 'release', ...attempt })
    return 'yes'
  }
  t.is(await owner.claims.answer({ ask: 'claim', ...attempt, members: 1, withinMs: 1_000 }), 'later')
})

test('an owner that leaves during its own claim withdraws it from voters that are off its ring', async (t) => {
  const { world, owner, voter } = await votersOfJob()
  const received: string[] = []
  owner.request = (name, { ask }) => {
    if (name === voter.name) received.push(ask)
    return ask === 'grant' ? new Promise(() => {}) : Promise.resolve('yes')
  }
  world.at(0, () => world.claim(owner, 'job'))
  await world.run(100)
  owner.forget(voter)
  world.end(owner.order, false)
  t.deepEqual(received, ['agree', 'grant', 'forget'])
})

test('the unused grant of a member that has left expires on members that never knew it', async (t) => {
  const { world, voter, claimant, attempt } = await votersOfJob()
  world.end(claimant.order, false)
  await world.run(500)
  const joined = world.start()
  await world.run(500)
  t.is(await voter.claims.answer({ ask: 'grant', ...attempt }), 'yes')
  world.end(voter.order, false)
  await world.run(500)
  const competing = { ask: 'agree', key: 'job', id: `${joined.name} call/1` } as const
  t.is(await joined.claims.answer({ ...competing, owners: joined.owners('job', 3) }), 'later')
  world.at(0, () => world.claim(joined, 'job'))
  await world.run()
  t.deepEqual(world.trues.get('job'), [joined.name])
})

test('a key is not granted again if all who decided crash at the moment in which its claimant hears of it', async (t) => {
  let crashes = 0
  for (let seed = 1; seed <= 100; seed++) {
    const world = new World(seed)
    world.passesOn = true
    for (let n = 0; n < 8; n++) world.start()
    world.granted = (member, key) => {
      for (const name of member.owners(key, 3)) {
        if (name === member.name) continue
        world.end(Number(name.slice(1)), true)
        crashes++
      }
    }
    world.at(1_000, () => world.claim(world.members[seed % 8] as (typeof world.members)[0], 'job'))
    world.at(10_000, () => {
      for (const member of world.members) world.claim(member, 'job')
    })
    await world.run()
    t.deepEqual(world.failed, [], `seed ${seed}`)
    t.is(world.trues.get('job')?.length, 1, `seed ${seed}`)
  }
  t.true(crashes >= 200, `${crashes} crashes`)
})

test('thousands of claims at once are each granted once though every message takes its time', async (t) => {
  const world = new World(1)
  world.workMs = 1
  for (let n = 0; n < 3; n++) world.start()
  const count = 1_000
  world.at(1_000, () => {
    for (const member of world.members) for (let n = 0; n < count; n++) world.claim(member, `job ${n}`)
  })
  await world.run()
  t.deepEqual(world.failed, [])
  t.is(world.trues.size, count)
  t.deepEqual(
    [...world.trues].filter(([, members]) => members.length > 1),
    [],
  )
})

test('keys that all claim are each granted once though every answer comes late', async (t) => {
  for (let seed = 1; seed <= 10; seed++) {
    const world = new World(seed)
    world.latencyMs = 2_000
    for (let n = 0; n < 6; n++) world.start()
    world.at(1_000, () => {
      for (const member of world.members) for (const key of KEYS) world.claim(member, key)
    })
    await world.run()
    t.deepEqual(world.failed, [], `seed ${seed}`)
    for (const key of KEYS) t.is(world.trues.get(key)?.length, 1, `seed ${seed}: '${key}'`)
  }
})

test('an owner that starts again under its name holds up no claim of its keys', async (t) => {
  let decided = 0
  for (let seed = 1; seed <= 100; seed++) {
    const world = new World(seed)
    for (let n = 0; n < 5; n++) world.start()
    world.at(1_000, () => {
      const name = world.members.find((member) => member.owners('job', 1)[0] === member.name)?.name ?? 'm0'
      const at = Number(name.slice(1))
      world.claim(world.members[at] as (typeof world.members)[0], 'job')
      // Until then some of the others have agreed to its claim.
      world.at(world.upTo(40), () => {
        world.end(at, true)
        world.start(name)
      })
    })
    let took = 0
    world.granted = () => {
      took = world.time
    }
    world.at(2_000, () => {
      for (const member of world.members) world.claim(member, 'job')
    })
    await world.run()
    t.deepEqual(world.failed, [], `seed ${seed}`)
    const trues = world.trues.get('job')?.length ?? 0
    t.true(trues <= 1, `seed ${seed}`)
    t.true(took < 15_000, `seed ${seed}: after ${took} ms`)
    decided += trues
  }
  t.true(decided > 50, `${decided} decided`)
})

test('a claim ends in time though its own member owns the key and another owner does not answer', async (t) => {
  const world = new World(1)
  for (let n = 0; n < 4; n++) world.start()
  world.at(1_000, () => {
    const [owner, next] = world.members[0]?.owners('job', 2) ?? []
    world.end(Number(next?.slice(1)), true)
    const member = world.members.find(({ name }) => name === owner)
    const call = { ttlMs: 1_000, minMembers: 1, timeoutMs: 100, signal: undefined }
    const claims = [1, 2].map(() => member?.claims.claim('job', call))
    for (const claim of claims) {
      claim?.catch((error) => world.failed.push([error.code, world.time < 1_300]))
    }
  })
  await world.run()
  const late = ['ERR_HEARSAY_TIMEOUT', true]
  t.deepEqual(world.failed, [late, late])
})
