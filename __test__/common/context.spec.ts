import { AsyncLocalStorage } from 'node:async_hooks'
import { EventEmitter, once } from 'node:events'
import test from 'ava'
import { bindListeners } from '../../ts/common/context.ts'
import type { Cluster } from '../../ts/index.ts'
import { createSteadyCluster } from '../support/steady.ts'

const store = new AsyncLocalStorage<string>()

test('each callback runs in the async context in which it was registered', async (t) => {
  await using tc = await store.run('start', () => createSteadyCluster(2))
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const contexts: Record<string, unknown> = {}
  const recordContext = (name: string) => (): void => {
    contexts[name] = store.getStore()
  }
  store.run('subscriber', () => a.subscribe('t', recordContext('subscriber')))
  store.run('responder', () => a.respond('q', () => recordContext('responder')()))
  const responded = recordContext('asked')
  store.run('asked', () =>
    a.respond('q2', () => {
      responded()
      return 1
    }),
  )
  store.run('listener', () => a.on('memberLeft', recordContext('listener')))
  store.run('once', () => a.once('memberLeft', recordContext('once')))
  const ring = a.ring()
  store.run('ring', () => ring.on('change', recordContext('ring')))
  const watched = store.run('watcher', async () => {
    for await (const _ of a.state.watch('k')) return recordContext('watcher')()
  })
  b.broadcast('t')
  a.broadcast('t')
  await b.request(a.self.name, 'q2')
  for await (const _ of b.query('q'));
  b.state.set('k', 1)
  await watched
  const left = once(a, 'memberLeft')
  await b.leave()
  await left
  t.deepEqual(contexts, Object.fromEntries(Object.keys(contexts).map((name) => [name, name])))
  t.is(Object.keys(contexts).length, 7)
})

test('bound listeners are removed, counted and listed by their original function', (t) => {
  class Emitter extends EventEmitter {}
  bindListeners(Emitter.prototype, ['a', 'self'])
  const emitter = new Emitter()
  const calls: unknown[] = []
  const listener = (...args: unknown[]): unknown => calls.push(args)
  emitter.on('a', listener).prependListener('a', listener).once('a', listener)
  t.deepEqual(emitter.listeners('a'), [listener, listener, listener])
  t.is(emitter.listenerCount('a', listener), 3)
  emitter.emit('a', 1, 2)
  t.deepEqual(calls, [
    [1, 2],
    [1, 2],
    [1, 2],
  ])
  t.is(emitter.listenerCount('a'), 2)
  emitter.off('a', listener).removeListener('a', listener)
  emitter.once('a', listener).off('a', listener)
  emitter.prependOnceListener('a', listener)
  t.true(emitter.emit('a'))
  t.false(emitter.emit('a'))
  t.is(calls.length, 4)
  emitter.on('self', function (this: unknown) {
    t.is(this, emitter)
  })
  emitter.emit('self')
  t.throws(() => emitter.on('a', 1 as never), { code: 'ERR_INVALID_ARG_TYPE' })
})
