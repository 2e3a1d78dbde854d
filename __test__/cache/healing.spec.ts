import test from 'ava'
import { cache } from '../../ts/cache/index.ts'
import { type Host, World } from '../simulation/cache-model.ts'
import { startSteadyMember } from '../support/steady.ts'

const KEYS = Array.from({ length: 20 }, (_, n) => `k${n}`)

/** Makes a call and advances virtual time until it completes. */
async function finish<T>(world: World, call: () => Promise<T>): Promise<T> {
  const result = new Promise<T>((resolve) => world.at(0, () => resolve(call())))
  await world.run(200)
  return result
}

test('no stale value remains after a partition heals, even if members reconnect at different times', async (t) => {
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
  test(`a delete reaches a listed member before its ${event} event is emitted`, async (t) => {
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

test('deletes reread the member list only when it changes, and reach a new member before any event', async (t) => {
  await using deleter = await startSteadyMember()
  await using reader = await startSteadyMember()
  for (const cluster of [deleter, reader]) cluster.emit = () => false
  let database = 'old'
  const options = { load: () => database, timeoutMs: 60_000, ttlMs: 600_000 }
  const [here, there] = [cache(deleter, 'c', options), cache(reader, 'c', options)]
  await Promise.all([here.delete('k'), there.delete('k')])
  t.is(await there.get('k'), 'old')

  let decoded = 0
  const members = deleter.members.bind(deleter)
  deleter.members = (filter) => {
    decoded++
    return members(filter)
  }
  for (const key of KEYS) await here.delete(key)
  t.true(decoded < KEYS.length / 2)

  await deleter.join([reader.self.address], { timeoutMs: 60_000 })
  await Promise.all([deleter, reader].map((cluster) => cluster.waitFor({ members: 2, timeoutMs: 60_000 })))
  database = 'new'
  await here.delete('k')
  t.is(await there.get('k'), 'new')
})
