import test from 'ava'
import { Owner } from '../../ts/cache/owner.ts'
import { type Host, World } from '../simulation/cache-model.ts'

const join = (world: World): Host => world.join({ ttlMs: 600_000 }, async () => undefined)

for (const [when, openMs] of [
  ['before the handshake', 0],
  ['after the handshake', 500],
] as const) {
  test.serial(`writes succeed and are kept if a peer starts to answer late ${when}`, async (t) => {
    const world = new World(1)
    const slow = join(world)
    await world.run(500)
    const writer = join(world)
    if (openMs > 0) await world.run(openMs)
    // The measured round trip does not include this delay, as with a queue in the peer's process.
    slow.delayTo = () => 1_700
    await world.run(10_000)
    const writes = Array.from({ length: 20 }, (_, i) => writer.cache.set(`k${i}`, i))
    await Promise.all([...writes, world.run(15_000)])
    t.true(slow.cache.metrics().entries > 0)
    for (const host of world.hosts) host.cache.close()
  })
}

/** Three members read one key for two seconds. Its load takes as long, and returns its start time. */
async function readSlowValue(disturb: (hosts: Host[], turn: number) => unknown) {
  const world = new World(1)
  let loads = 0
  const hosts = [1, 2, 3].map(() =>
    world.join({ loadMs: 2_500 }, (_key, loading) => {
      loads++
      loading.tags = ['reports']
      const startedAt = world.time
      return new Promise((resolve) => world.at(2_000, () => resolve(startedAt)))
    }),
  )
  await world.run(2_000)
  const ages: number[] = []
  for (let turn = 0; turn < 100; turn++) {
    const calledAt = world.time
    for (const host of turn < 20 ? hosts : [])
      host.later(0, async () => ages.push(calledAt - Number(await host.cache.get('report'))))
    world.at(0, () => disturb(hosts, turn))
    await world.run(100)
  }
  for (const host of hosts) host.cache.close()
  return { loads, reads: ages.length, oldestMs: Math.max(...ages) }
}

test.serial('a slow load runs once beside deletes of other tags', async (t) => {
  t.like(await readSlowValue(([host], turn) => host?.cache.deleteTag(`user ${turn}`)), {
    loads: 1,
    reads: 60,
  })
})

test.serial(
  'constant deletes of its tag neither starve the reads of a value nor return an old one',
  async (t) => {
    const { reads, oldestMs } = await readSlowValue(([host]) => host?.cache.deleteTag('reports'))
    t.is(reads, 60)
    t.true(oldestMs <= 200, `${oldestMs}`)
  },
)

test.serial('a slow load runs once if any member stalls briefly', async (t) => {
  for (const stalled of [0, 1, 2])
    t.like(await readSlowValue((hosts, turn) => turn === 1 && hosts[stalled]?.block(800)), {
      loads: 1,
      reads: 60,
    })
})

test.serial('a new owner stops querying a former owner that has handed over its values', async (t) => {
  const world = new World(1)
  const keys = Array.from({ length: 40 }, (_, i) => `k${i}`)
  const former = join(world)
  former.later(0, () => keys.map((key) => former.cache.set(key, key)))
  await world.run(500)
  const { cache } = join(world)
  await world.run(500)
  const { peek } = Owner.prototype
  t.teardown(() => Object.assign(Owner.prototype, { peek }))
  let peeks = 0
  Owner.prototype.peek = function (this: Owner, ...args) {
    peeks++
    return peek.apply(this, args)
  }
  for (const key of keys) {
    let value: unknown
    world.at(0, async () => {
      await cache.get(`new ${key}`)
      value = await cache.get(key)
    })
    await world.run(300)
    t.is(value, key)
  }
  t.is(peeks, 1)
  for (const host of world.hosts) host.cache.close()
})

test.serial('misses avoid an owner after a timeout, and return to it with its first answer', async (t) => {
  const world = new World(1)
  const [reader, owner] = [1, 2].map(() => world.join({}, async () => 1)) as [Host, Host]
  const loadsOf = async (prefix: string, hosts: Host[], ms: number): Promise<number> => {
    const loads = (): number => reader.cache.metrics().loads + owner.cache.metrics().loads
    const before = loads()
    for (let i = 0; i < 20; i++) for (const host of hosts) host.later(0, () => host.cache.get(prefix + i))
    await world.run(ms)
    return loads() - before
  }
  await world.run(70_000)
  owner.pause(1_700)
  t.is(await loadsOf('timed out', [reader], 1_550), 20)
  t.is(await loadsOf('avoided', [reader], 50), 20)
  await world.run(250)
  t.is(await loadsOf('shared', [reader, owner], 500), 20)
  for (const host of world.hosts) host.cache.close()
})
