import test from 'ava'
import { GRACE_MS, type Server, Servers } from '../simulation/presence-model.js'

const shown = ({ presence }: Server): string[] =>
  presence
    .list('lobby')
    .map(({ id, meta }) => `${id}: ${meta}`)
    .sort()

test('a server that starts while people are on their way from an ended one shows them as the others do', async (t) => {
  const servers = new Servers(1)
  servers.isLossy = false
  const { world } = servers
  const [old, stays] = ['old', 'stays'].map((name) => servers.start(name)) as [Server, Server]
  for (let i = 0; i < 20; i++) old.presence.add('lobby', `person ${i}`, i % 4 === 0 ? undefined : `${i}`)
  await world.run(1_000)
  old.end('left')
  await world.run(200)
  const fresh = servers.start('fresh')
  let isReady = false
  void fresh.presence.ready.then(() => {
    isReady = true
  })
  while (!isReady) await world.run(20)
  t.is(shown(fresh).length, 20)
  t.deepEqual(shown(fresh), shown(stays))

  const told: unknown[] = []
  fresh.presence.watch('lobby', ({ joined, updated, left }) =>
    told.push(...joined, ...updated, ...[...left].sort()),
  )
  for (let i = 0; i < 10; i++) stays.presence.add('lobby', `person ${i}`)
  await world.run(2 * GRACE_MS)
  const gone = Array.from({ length: 10 }, (_, i) => `person ${10 + i}`)
  t.deepEqual(told, gone, 'those who are back were never gone')
  t.deepEqual(shown(fresh), shown(stays))
})

test('a server does not wait for one whose event loop is blocked, and shows its people later', async (t) => {
  const servers = new Servers(1)
  servers.isLossy = false
  const { world } = servers
  const [blocked, stays] = ['blocked', 'stays'].map((name) => servers.start(name)) as [Server, Server]
  blocked.presence.add('lobby', 'far')
  stays.presence.add('lobby', 'near')
  await world.run(1_000)
  blocked.pause(60_000)
  const fresh = servers.start('fresh')
  let isReady = false
  void fresh.presence.ready.then(() => {
    isReady = true
  })
  await world.run(10_000)
  t.true(isReady)
  t.deepEqual(shown(fresh), ['near: undefined'])
  await world.run(90_000)
  t.deepEqual(shown(fresh), ['far: undefined', 'near: undefined'])
})
