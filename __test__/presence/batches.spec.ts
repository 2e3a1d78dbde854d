import { deflateRawSync } from 'node:zlib'
import test from 'ava'
import { Message, read, type SeatUpdate } from '../../ts/presence/wire.js'
import { GRACE_MS, Servers } from '../simulation/presence-model.js'

test('the others and the listeners hear of a change at once, and at most every 50 ms, also while people go for good', async (t) => {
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
    (_, i): SeatUpdate => ['lobby', `person ${i}`, 1, 1, { name: `Person ${i}` }],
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
