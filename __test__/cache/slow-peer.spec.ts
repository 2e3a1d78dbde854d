import test from 'ava'
import { type Host, World } from '../simulation/cache-model.js'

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
