import test from 'ava'
import { CacheHandover } from '../../ts/cache/handover.ts'
import { Memory } from '../../ts/cache/memory.ts'
import type { Peers } from '../../ts/cache/peers.ts'
import type { Put } from '../../ts/cache/wire.ts'
import { Clock } from '../../ts/common/clock.ts'
import { NO_DELAY } from '../../ts/common/round-trips.ts'
import { type Host, World } from '../simulation/cache-model.ts'

const KEYS = Array.from({ length: 100 }, (_, i) => `k${i}`)
const SEEDS = [1, 2, 3, 4, 5]

const join = (world: World): Host => world.join({ ttlMs: 600_000, near: 0 }, async () => undefined)

/** Starts `count` members and caches a value for each key. */
async function filled(world: World, count: number): Promise<Host[]> {
  const hosts = Array.from({ length: count }, () => join(world))
  await world.run(500)
  await Promise.all([...KEYS.map((key) => hosts[0]?.cache.set(key, key)), world.run(1_000)])
  return hosts
}

/** Returns the number of values that the first running member finds, then closes all caches. */
async function kept(world: World): Promise<number> {
  await world.run(3_000)
  const { cache } = world.hosts.find(({ isRunning }) => isRunning) as Host
  const [found] = await Promise.all([Promise.all(KEYS.map((key) => cache.get(key))), world.run(5_000)])
  for (const host of world.hosts) host.cache.close()
  return found.filter((value) => value !== undefined).length
}

for (const count of [2, 3]) {
  test.serial(`no value is lost when ${count} of 4 members leave together`, async (t) => {
    for (const seed of SEEDS) {
      const world = new World(seed)
      for (const host of (await filled(world, 4)).slice(-count)) void host.leave()
      t.is(await kept(world), KEYS.length)
    }
  })
}

for (const [old, come] of [
  [1, 1],
  [1, 3],
  [3, 3],
] as const) {
  test.serial(
    `no value is lost when ${old} members leave during the handshakes of ${come} new ones`,
    async (t) => {
      for (const seed of SEEDS) {
        const world = new World(seed)
        const hosts = await filled(world, old)
        for (let i = 0; i < come; i++) {
          const successor = join(world)
          for (const host of hosts) host.sees(successor)
        }
        for (const host of hosts) void host.leave()
        t.is(await kept(world), KEYS.length)
      }
    },
  )
}

test.serial('the handover falls back to the next member if the first has crashed', async (t) => {
  const world = new World(1)
  const [stays, crashes, leaves] = (await filled(world, 3)) as [Host, Host, Host]
  const lost = crashes.cache.metrics().entries
  crashes.crash()
  void leaves.leave()
  t.is(await kept(world), KEYS.length - lost)
  t.true(stays.isRunning)
})

test.serial('the handover waits for a member that is repeating its handshakes', async (t) => {
  const world = new World(1)
  const [stays, leaves] = (await filled(world, 2)) as [Host, Host]
  const held = leaves.cache.metrics().entries
  stays.block(2_500)
  await world.run(2_400)
  void leaves.leave()
  t.is(await kept(world), held)
})

test.serial('members that all leave together do not wait for each other', async (t) => {
  const world = new World(1)
  const hosts = await filled(world, 4)
  for (const host of hosts) void host.leave()
  await world.run(500)
  t.false(hosts.some(({ isRunning }) => isRunning))
  for (const host of hosts) host.cache.close()
})

test.serial('the handover skips values that are deleted while they are queued', async (t) => {
  const memory = new Memory(64_000_000, 0)
  const clock = new Clock()
  memory.open()
  // Each value fills a whole message, so most of them are queued.
  const value = { text: 'x'.repeat(110_000), leftMs: 600_000, staleMs: 0, tags: [] }
  for (const key of KEYS) memory.own.set(key, value, clock.now())
  const deleted = KEYS.slice(50)
  const sent: string[] = []
  const peers = {
    isSynced: true,
    instances: new Map(),
    roundTrips: NO_DELAY,
    handshakes: { meetAll: () => {} },
    ownership: { nextOwner: () => 'next' },
    putsFor: (_name: string, puts: Put[]) => ({ puts }),
    requests: {
      request: async (_name: string, { puts }: { puts: Put[] }) => {
        sent.push(...puts.map(({ key }) => key))
        memory.drop({ keys: deleted, tags: [], all: false }, [], clock.now())
        return { is: 'done' }
      },
    },
  }
  await new CacheHandover(clock, memory, peers as unknown as Peers, () => {}).leave(60_000)
  t.deepEqual(sent, KEYS.slice(0, 50))
})

test.serial('a handover counts as a fallback only if it times out', async (t) => {
  for (const blockedMs of [500, 5_000]) {
    const world = new World(1)
    const [stays, leaves] = (await filled(world, 2)) as [Host, Host]
    stays.block(blockedMs)
    await Promise.all([leaves.leave(), world.run(3_000)])
    t.is(leaves.fallbacks.counts().cache, blockedMs > 2_000 ? 1 : 0)
    for (const host of world.hosts) host.cache.close()
  }
})
