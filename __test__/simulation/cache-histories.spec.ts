import test, { type ExecutionContext } from 'ava'
import { Flights } from '../../ts/cache/flights.ts'
import { Memory } from '../../ts/cache/memory.ts'
import { Peers } from '../../ts/cache/peers.ts'
import { seeds } from '../support/seeded.ts'
import { check, repeatedLoads, type Trouble } from './cache-checker.ts'
import { Host, World } from './cache-model.ts'
import { Regions } from './regions.ts'

const { first: FROM, count: SEEDS } = seeds(1)

const TROUBLES: Readonly<Record<string, readonly Trouble[]>> = {
  'no trouble': [],
  'members that join, leave and crash': ['join', 'leave', 'crash'],
  'members that are replaced together': ['replace', 'pause'],
  'paused members': ['pause'],
  'members whose event loops are blocked': ['block', 'join', 'leave', 'crash'],
  'members that start alone and meet the others': ['meet', 'leave'],
  'groups that start apart and meet the others': ['merge', 'join', 'leave', 'crash', 'pause'],
  partitions: ['cut'],
  'all of it': ['join', 'meet', 'leave', 'crash', 'pause'],
  'all of it, and blocked event loops': ['join', 'meet', 'leave', 'crash', 'pause', 'block'],
}

for (const [name, troubles] of Object.entries(TROUBLES)) {
  test.serial(`no get after a delete gives the old value: ${name}`, async (t) => {
    t.timeout(SEEDS * 60_000)
    let deletes = 0
    for (let seed = FROM; seed < FROM + SEEDS; seed++) {
      const verdict = await check(seed, troubles, {}, 8_000)
      t.deepEqual(verdict.wrong, [])
      deletes += verdict.deletes
    }
    t.true(deletes > 50 * SEEDS)
  })

  test.serial(`no get after a delete gives the old value: ${name}, in three regions`, async (t) => {
    t.timeout(SEEDS * 60_000)
    let deletes = 0
    for (let seed = FROM; seed < FROM + SEEDS; seed++) {
      const verdict = await check(seed, troubles, {}, 4_000, new Regions(seed))
      t.deepEqual(verdict.wrong, [])
      deletes += verdict.deletes
    }
    t.true(deletes > 50 * SEEDS)
  })
}

/** The checker must notice when a rule is left out. */
async function isNoticed(troubles: readonly Trouble[] = [], regions?: Regions): Promise<boolean> {
  for (let seed = 1; seed <= 10; seed++) {
    if ((await check(seed, troubles, {}, 8_000, regions)).wrong.length > 0) return true
  }
  return false
}

test.serial('copies made during the first round must go in a second one', async (t) => {
  const { dropCopies } = Memory.prototype
  Memory.prototype.dropCopies = () => {}
  try {
    t.true(await isNoticed())
    t.true(await isNoticed([], new Regions(1)))
  } finally {
    Memory.prototype.dropCopies = dropCopies
  }
})

test.serial('a delete must mark values that are on their way', async (t) => {
  const { mark } = Flights.prototype
  Flights.prototype.mark = () => {}
  try {
    t.true(await isNoticed())
  } finally {
    Flights.prototype.mark = mark
  }
})

test.serial('members that started alone must greet each other as soon as they meet', async (t) => {
  const { sees } = Host.prototype
  const { catchUp } = Peers.prototype
  Peers.prototype.catchUp = function (this: Peers) {
    return this.handshakes.settled
  }
  // The cache hears of the other member two seconds after its own member sees it.
  Host.prototype.sees = function (this: Host, other: Host): void {
    const { events } = this
    const { emit } = events
    events.emit = (name: string | symbol, ...given: unknown[]) => {
      this.later(2_000, () => emit.call(events, name, ...given))
      return true
    }
    sees.call(this, other)
    events.emit = emit
  }
  try {
    t.true(await isNoticed(['meet']))
  } finally {
    Host.prototype.sees = sees
    Peers.prototype.catchUp = catchUp
  }
})

/**
 * What a member reads that stood still during a delete, while it cannot greet all others because another one
 * hangs.
 */
async function readAfterPause(): Promise<unknown> {
  const world = new World(1)
  let version = 1
  const hosts = Array.from({ length: 3 }, () => world.join({ ttlMs: 60_000 }, async () => version))
  const [deleting, reading, hanging] = hosts as [Host, Host, Host]
  await world.run(500)
  let value: unknown
  const read = (): void => {
    reading.cache.get('x').then((found) => {
      value = found
    })
  }
  read()
  await world.run(200)
  reading.pause(5_000)
  await world.run(4_000)
  version = 2
  await Promise.all([deleting.cache.delete('x'), world.run(500)])
  // Otherwise it would resend the delete, and the reader would not depend on its own reset.
  deleting.crash()
  hanging.pause(4_000)
  reading.now(read)
  await world.run(10_000)
  for (const host of hosts) host.cache.close()
  return value
}

test.serial('a member that stood still must forget everything', async (t) => {
  const { close } = Memory.prototype
  t.is(await readAfterPause(), 2)
  Memory.prototype.close = () => {}
  try {
    t.is(await readAfterPause(), 1)
  } finally {
    Memory.prototype.close = close
  }
})

test.serial('a member that was cut off gets what was written meanwhile to its keys', async (t) => {
  const world = new World(1)
  const hosts = Array.from({ length: 3 }, () =>
    world.join({ ttlMs: 600_000, near: 0 }, async () => undefined),
  )
  const away = hosts[2] as Host
  const others = hosts.slice(0, 2)
  const pairs = others.flatMap((other): [Host, Host][] => [
    [away, other],
    [other, away],
  ])
  await world.run(500)
  away.side = 1
  for (const [a, b] of pairs) a.loses(b, 'memberDied')
  const keys = Array.from({ length: 60 }, (_, i) => `k${i}`)
  await Promise.all([...keys.map((key) => others[0]?.cache.set(key, key)), world.run(1_000)])
  await world.run(30_000)
  away.side = 0
  for (const [a, b] of pairs) a.findsAgain(b)
  await world.run(25_000)
  for (const host of hosts) {
    const [found] = await Promise.all([Promise.all(keys.map((key) => host.cache.get(key))), world.run(5_000)])
    t.deepEqual(found, keys)
  }
  for (const host of hosts) host.cache.close()
})

/** Two partitioned members. `b` has cached the value 1, and any further load returns 2. */
async function partitionWithStaleValue(t: ExecutionContext) {
  const world = new World(1)
  let version = 1
  const [a, b] = [0, 1].map(() => world.join({ ttlMs: 600_000 }, async () => version)) as [Host, Host]
  const read = async () => (await Promise.all([b.cache.get('x'), world.run(3_000)]))[0]
  await world.run(500)
  t.is(await read(), 1)
  b.side = 1
  version = 2
  return { world, a, b, read }
}

test.serial(
  'a delete reaches a partitioned member, however late that member was declared dead',
  async (t) => {
    const { world, a, b, read } = await partitionWithStaleValue(t)
    const deleted = a.cache.delete('x', { timeoutMs: 60_000 })
    // A single member that suspects another waits this long with the profile `wan`.
    await world.run(18_000)
    a.loses(b, 'memberDied')
    b.loses(a, 'memberDied')
    await Promise.all([deleted, world.run(5_000)])
    b.side = 0
    a.findsAgain(b)
    b.findsAgain(a)
    await world.run(3_000)
    t.is(await read(), 2)
    for (const host of [a, b]) host.cache.close()
  },
)

test.serial('a partition during the handshakes leaves no old value and no second owner', async (t) => {
  const failed: string[] = []
  for (let seed = 1; seed <= 60; seed++) {
    const world = new World(seed)
    let version = 1
    const hosts = Array.from({ length: 4 }, () => world.join({ ttlMs: 600_000 }, async () => version))
    const away = hosts[world.pick(4)] as Host
    const others = hosts.filter((host) => host !== away)
    for (const host of hosts) for (const other of hosts) host.sees(other)
    await world.run(world.between(0, 15))
    away.side = 1
    const read = async () => (await Promise.all([away.cache.get('x'), world.run(8_000)]))[0]
    await read()
    // An isolated member declares no deaths.
    for (const other of others) other.loses(away, 'memberDied')
    version = 2
    await Promise.all([others[0]?.cache.delete('x'), world.run(20_000)])
    away.side = 0
    for (const other of others) world.at(world.between(0, 400), () => other.findsAgain(away))
    await world.run(10_000)
    if ((await read()) !== 2) failed.push(`seed ${seed}: an old value`)
    if ((await repeatedLoads(world)) > 0) failed.push(`seed ${seed}: a second owner`)
    for (const host of hosts) host.cache.close()
  }
  t.deepEqual(failed, [])
})

test.serial('missed deletes reach a member that is partitioned again just after its return', async (t) => {
  const { world, a, b, read } = await partitionWithStaleValue(t)
  a.loses(b, 'memberDied')
  await Promise.all([a.cache.delete('x'), world.run(30_000)])
  a.findsAgain(b)
  await world.run(5_000)
  a.loses(b, 'memberDied')
  await world.run(5_000)
  b.side = 0
  a.findsAgain(b)
  await world.run(3_000)
  t.is(await read(), 2)
  for (const host of [a, b]) host.cache.close()
})
