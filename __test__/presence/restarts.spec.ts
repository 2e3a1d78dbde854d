import test from 'ava'
import { GRACE_MS, Servers } from '../simulation/presence-model.js'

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
