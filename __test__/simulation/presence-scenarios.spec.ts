import { deflateRawSync } from 'node:zlib'
import test from 'ava'
import { Message, type PresenceUpdate, read } from '../../ts/presence/wire.ts'
import { GRACE_MS, type Server, Servers } from './presence-model.ts'

test('the others and the listeners hear of a change at once, and at most every 50 ms, also while users disconnect permanently', async (t) => {
  const servers = new Servers(1)
  const { world } = servers
  const server = servers.start('a')
  const toldAt: number[] = []
  server.presence.watch('lobby', () => toldAt.push(world.time))
  await world.run(1_000)
  const began = world.time
  for (let i = 0; world.time < began + 2 * GRACE_MS; i++) {
    const tab = server.presence.add('lobby', `person ${i}`)
    await world.run(7)
    tab.remove()
  }
  const saidAt = [...server.saidAt]
  for (const times of [saidAt, toldAt]) {
    t.is(times[0], began)
    t.true(times.length > 20)
    const gaps = times.slice(1).map((time, i) => time - (times[i] as number))
    t.true(Math.min(...gaps) >= 50, `${gaps}`)
  }
})

test('a message is compressed, and one that unpacks to more than any message has is none', (t) => {
  const all = Array.from(
    { length: 100 },
    (_, i): PresenceUpdate => ['lobby', `person ${i}`, 1, 1, { name: `Person ${i}` }],
  )
  const message = new Message('run 1', 30_000)
  for (const said of all) message.add(said)
  const bytes = message.bytes()
  t.deepEqual(read(bytes), { run: 'run 1', said: all, more: false })
  t.true(bytes.byteLength < JSON.stringify(all).length / 3)
  const long = JSON.stringify({ run: 'run 1', said: [], more: false, rest: 'x'.repeat(1_000_000) })
  t.is(read(deflateRawSync(long)), undefined)
  t.is(read(Buffer.from('{"run":"run 1","said":[],"more":false}')), undefined)
})

test('a deployment that replaces one server after the other shows nobody as gone or as new', async (t) => {
  const servers = new Servers(1)
  servers.isLossy = false
  const { world } = servers
  const old = ['a', 'b', 'c', 'd'].map((name) => servers.start(name))
  const eye = servers.start('eye')
  const places = new Map<string, Server>()
  const open = (id: string, server: Server): void => {
    places.set(id, server)
    server.presence.add('lobby', id, id)
  }
  for (let i = 0; i < 100; i++) open(`person ${i}`, old[i % old.length] as Server)
  await world.run(3_000)
  t.is(eye.presence.count('lobby'), 100)
  const told: unknown[] = []
  eye.presence.watch('lobby', (changes) => told.push(changes))

  for (const [i, server] of old.entries()) {
    const next = servers.start(`new ${server.name}`)
    await world.run(1_000)
    server.end(i % 2 === 0 ? 'left' : 'dead')
    // Half of its people come back to another server.
    for (const [id, place] of places) {
      const to = world.pick(2) === 0 ? next : eye
      if (place === server) world.at(world.between(100, 1_200), () => open(id, to))
    }
    await world.run(5_000)
  }
  t.deepEqual(told, [])
  const ids = [...places.keys()].sort()
  for (const { presence } of servers.running) {
    const shown = presence.list('lobby').map(({ id, tabs }) => `${id}: ${tabs}`)
    t.deepEqual(shown.sort(), ids.map((id) => `${id}: 1`).sort())
  }
})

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

test('who was at a server that restarts twice in a moment does not stay', async (t) => {
  const servers = new Servers(1)
  const { world } = servers
  const eye = servers.start('eye')
  const first = servers.start('a')
  first.presence.add('lobby', 'ada', 'ada')
  await world.run(2_000)
  t.is(eye.presence.get('lobby', 'ada')?.tabs, 1)
  // Nobody notices its end before the next run has its name, and that one ends before it has said anything.
  first.isRunning = false
  const second = servers.start('a')
  second.pause(60_000)
  await world.run(200)
  t.is(eye.presence.get('lobby', 'ada')?.tabs, 0)
  second.end('dead')
  await world.run(1_000 + GRACE_MS)
  t.deepEqual(eye.presence.list('lobby'), [])
})
