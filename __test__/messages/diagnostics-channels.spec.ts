import { AsyncLocalStorage } from 'node:async_hooks'
import { tracingChannel } from 'node:diagnostics_channel'
import test, { type ExecutionContext } from 'ava'
import type { TraceEvent } from '../../ts/index.ts'
import { startSteadyMember } from '../support/steady.ts'

const PHASES = ['start', 'end', 'asyncStart', 'asyncEnd', 'error'] as const

/** Subscribes to a tracing channel, and returns a map from each event to its phases. */
function record(t: ExecutionContext, name: string): Map<TraceEvent, string[]> {
  const events = new Map<TraceEvent, string[]>()
  const note = (phase: string) => (event: TraceEvent) => {
    if (name === 'hearsay:call' && phase === 'start') event.carrier['x-call'] = event.operation
    events.set(event, [...(events.get(event) ?? []), phase])
  }
  const subscribers = Object.fromEntries(PHASES.map((phase) => [phase, note(phase)])) as never
  const channel = tracingChannel(name)
  channel.subscribe(subscribers)
  t.teardown(() => channel.unsubscribe(subscribers))
  return events
}

test.serial(
  'calls and handlers publish to the tracing channels, and the carrier crosses the cluster',
  async (t) => {
    await using a = await startSteadyMember({ name: 'a' })
    await using b = await startSteadyMember({ name: 'b', seeds: [a.self.address] })
    await a.waitFor({ members: 2 })
    const [calls, handlers] = [record(t, 'hearsay:call'), record(t, 'hearsay:handle')]
    const [from, to] = [a.namespace('shop'), b.namespace('shop')]
    const next = (topic: string) => new Promise((resolve) => to.subscribe(topic, resolve))
    to.respond('price', async () => 7)
    to.respond('fails', () => {
      throw new RangeError('no')
    })
    await from.request('b', 'price')
    await t.throwsAsync(from.request('b', 'fails'))
    for await (const { value } of from.query('price')) t.is(value, 7)
    await Promise.all([next('mail'), from.send('b', 'mail')])
    await Promise.all([next('news'), from.broadcast('news')])
    await from.lock('secret key', () => {})
    await from.state.update('secret key', () => 1)
    await a.claim('internal requests are not published')

    const shown = (events: typeof calls) =>
      [...events].map(([{ operation, self, namespace, topic, peer, carrier }, phases]) =>
        [operation, self, namespace, topic, peer, carrier['x-call'], phases.join('>')].join(' '),
      )
    t.deepEqual(shown(calls), [
      'request a shop price b request start>end>asyncStart>asyncEnd',
      'request a shop fails b request start>end>error>asyncStart>asyncEnd',
      'query a shop price  query start>end>asyncStart>asyncEnd',
      'send a shop mail b send start>end>asyncStart>asyncEnd',
      'broadcast a shop news  broadcast start>end',
      'lock a shop   lock start>end>asyncStart>asyncEnd',
      'update a shop   update start>end>asyncStart>asyncEnd',
    ])
    t.deepEqual(shown(handlers), [
      'request b shop price a request start>end>asyncStart>asyncEnd',
      'request b shop fails a request start>error>end',
      'query b shop price a query start>end>asyncStart>asyncEnd',
      'send b shop mail a send start>end',
      'broadcast b shop news a broadcast start>end',
    ])
    t.like([...calls.keys()], [{ result: 7 }, { error: { code: 'ERR_HEARSAY_RESPONDER' } }])
  },
)

test.serial('a store bound to the tracing channel is active in the handler', async (t) => {
  await using a = await startSteadyMember({ name: 'a' })
  const store = new AsyncLocalStorage<string | undefined>()
  const { start } = tracingChannel<TraceEvent, string | undefined>('hearsay:handle')
  start.bindStore(store, (event) => event.topic)
  t.teardown(() => void start.unbindStore(store))
  a.respond('which', () => store.getStore())
  t.is(await a.request('a', 'which'), 'which')
})
