import { EventEmitter } from 'node:events'
import { setImmediate } from 'node:timers/promises'
import test from 'ava'
import { Log } from '../../ts/common/log.js'
import { Announcer } from '../../ts/members/announcer.js'
import type { ClusterEvents, Lagged } from '../../ts/members/events.js'

test('a slow loop over events is told once what it has missed', async (t) => {
  const emitter = new EventEmitter<ClusterEvents>()
  const announcer = new Announcer(emitter, new Log({}, {}, { name: 'a', cluster: '' }))
  announcer.release()
  const lags: Lagged[] = []
  emitter.on('lagged', (lagged) => lags.push(lagged))
  const slow = announcer.stream({})
  for (let dropped = 0; dropped < 1_100; dropped++) announcer.publish([{ type: 'rejoined', dropped }])
  for (let turn = 0; turn < 20; turn++) await setImmediate()
  const missed = lags.reduce((sum, { dropped }) => sum + dropped, 0)
  t.is(missed, 1_100 - 1_024)
  t.true(lags.length <= missed && lags.every(({ source }) => source === 'events'))
  t.deepEqual((await slow.next()).value, { type: 'lagged', source: 'events', dropped: missed })
  announcer.end()
  const rest = []
  for await (const event of slow) rest.push(event)
  t.deepEqual(
    rest,
    Array.from({ length: 1_024 }, (_, i) => ({ type: 'rejoined', dropped: missed + i })),
  )
})
