import test from 'ava'
import { type Server, Servers } from '../simulation/presence-model.js'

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
