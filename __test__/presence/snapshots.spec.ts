import { readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import test from 'ava'
import { Server } from 'socket.io'
import type { Cluster } from '../../ts/index.ts'
import { type Changes, presence } from '../../ts/presence/index.ts'
import { Rooms, ServerPresence } from '../../ts/presence/rooms.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { seeded } from '../support/seeded.ts'
import { until } from '../support/until.ts'

test('a list read at any time and then updated from the changes matches the final list', (t) => {
  for (let seed = 0; seed < 300; seed++) {
    const random = seeded(seed)
    const below = (count: number): number => Math.floor(random() * count)
    const rooms = new Rooms<number>(0)
    const listed = (): Map<string, number> => new Map(rooms.list('room').map(({ id, meta }) => [id, meta]))
    const browsers = [listed()]
    const reported = new Set<string>()
    rooms.watch('room', ({ joined, updated, left }) => {
      for (const { id } of joined)
        t.true(!reported.has(id) && reported.add(id).has(id), 'joined and left alternate')
      for (const id of left) t.true(reported.delete(id), 'joined and left alternate')
      for (const people of browsers) {
        for (const { id, meta } of [...joined, ...updated]) people.set(id, meta)
        for (const id of left) people.delete(id)
      }
    })
    const tell = (): void => {
      for (const { watch, changes } of rooms.takeChanges()) watch.listener(changes)
    }
    for (let step = 0; step < 30; step++) {
      const act = below(8)
      if (act === 0) tell()
      else if (act < 3) browsers.push(listed())
      else rooms.put(0, 'room', `${below(2)}`, new ServerPresence('a', Math.min(below(3), 1), 1, below(2)))
      rooms.expire(0)
    }
    while (rooms.hasChanges) tell()
    for (const people of browsers) t.deepEqual([...people].sort(), [...listed()].sort(), `seed ${seed}`)
  }
})

test('mutating a returned meta does not affect presence', async (t) => {
  await using tc = await createTestCluster(1)
  const online = presence<{ name?: string; roles: string[] }>(tc.clusters[0] as Cluster)
  const changes = new Promise<Changes<{ name?: string; roles: string[] }>>((resolve) =>
    online.watch('room', resolve),
  )
  online.add('room', 'ann', { name: 'Ann', roles: ['admin'] })
  for (const person of [online.list('room')[0], online.get('room', 'ann'), (await changes).joined[0]]) {
    t.deepEqual(person?.meta, { name: 'Ann', roles: ['admin'] })
    delete person?.meta.name
    person?.meta.roles.pop()
  }
  t.deepEqual(online.get('room', 'ann')?.meta, { name: 'Ann', roles: ['admin'] })
})

test('the documented example that watches Socket.IO rooms accepts any room name', async (t) => {
  await using tc = await createTestCluster(1)
  const page = readFileSync(new URL('../../docs/guides/presence.md', import.meta.url), 'utf8')
  const listing = page.split(/```(?:js)?/).find((part) => part.includes("'create-room'")) ?? ''
  const [io, online] = [new Server(createServer()), presence(tc.clusters[0] as Cluster)]
  const reported: unknown[] = []
  const { adapter } = io.of('/')
  adapter.broadcast = ({ data }) => void reported.push(data[1])
  new Function('io', 'online', listing)(io, online)
  adapter.addAll(
    'id',
    new Set([42, '', 'x'.repeat(300), `room:${'é'.repeat(200)}`, 'room:\ud800', 'room:42'] as string[]),
  )
  online.add('room:42', 'ann')
  await until(() => reported.length > 0)
  adapter.delAll('id')
  t.deepEqual(reported, ['room:42'])
})
