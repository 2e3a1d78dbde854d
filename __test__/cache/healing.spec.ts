import test from 'ava'
import { type Host, World } from './world.js'

const KEYS = Array.from({ length: 20 }, (_, n) => `k${n}`)

/** Makes a call, and lets the time pass that it needs. */
async function finish<T>(world: World, call: () => Promise<T>): Promise<T> {
  const result = new Promise<T>((resolve) => world.at(0, () => resolve(call())))
  await world.run(200)
  return result
}

test('no old value is left once both sides see each other, though one member has noticed that before its neighbour', async (t) => {
  const world = new World(1)
  let database = 'old'
  const [away, early, late] = [1, 2, 3].map(() => world.join({}, () => database)) as [Host, Host, Host]
  const read = (): Promise<unknown[]> =>
    finish(world, () => Promise.all(KEYS.map((key) => early.cache.get(key))))
  await world.run(500)

  away.side = 1
  for (const other of [early, late]) {
    away.loses(other, 'memberDied')
    other.loses(away, 'memberDied')
  }
  await read()
  database = 'new'
  await finish(world, () => away.cache.delete(KEYS))

  away.side = 0
  const meet = (other: Host): Promise<void> => {
    away.findsAgain(other)
    other.findsAgain(away)
    return world.run(200)
  }
  await meet(early)
  t.true((await read()).includes('old'), 'the neighbour has not heard of the delete')
  await meet(late)
  t.false((await read()).includes('old'))
})

for (const event of ['memberJoined', 'memberRevived']) {
  test(`a delete reaches a member that is listed already, though its ${event} has not been emitted yet`, async (t) => {
    const world = new World(1)
    let database = 'old'
    const deleter = world.join({}, () => database)
    const reader =
      event === 'memberJoined' ? world.startApart({}, () => database, 60_000) : world.join({}, () => database)
    await world.run(500)
    reader.side = 1
    deleter.loses(reader, 'memberDied')
    reader.loses(deleter, 'memberDied')
    t.is(await finish(world, () => reader.cache.get('k')), 'old')

    reader.side = 0
    deleter.view.set(reader.name, reader)
    database = 'new'
    await finish(world, () => deleter.cache.delete('k'))
    t.is(await finish(world, () => reader.cache.get('k')), 'new')
  })
}
