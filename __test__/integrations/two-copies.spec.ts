// The sources and `dist` are two copies of hearsay, like the bundles of one framework process.
import { createRequire } from 'node:module'
import { context, createContextKey } from '@opentelemetry/api'
import test from 'ava'
import { cache } from '../../ts/cache/index.js'
import { AbortError } from '../../ts/common/errors.js'
import { outsideTrace } from '../../ts/common/untraced.js'
import { counters } from '../../ts/counters/index.js'
import { Cluster, HearsayError } from '../../ts/index.js'
import { HearsayPubSub } from '../../ts/integrations/graphql-subscriptions.js'
import { instrument } from '../../ts/integrations/opentelemetry.js'
import { HearsayEvents } from '../../ts/integrations/pubsub.js'
import { leaveNow } from '../../ts/operation/leave-now.js'
import { presence } from '../../ts/presence/index.js'
import { until } from '../support/until.js'

const load = (entry: string) => createRequire(import.meta.url)(`../../dist/${entry}.cjs`)
const copy: typeof import('../../ts/index.js') &
  typeof import('../../ts/cache/index.js') &
  typeof import('../../ts/counters/index.js') &
  typeof import('../../ts/presence/index.js') &
  typeof import('../../ts/integrations/graphql-subscriptions.js') &
  typeof import('../../ts/integrations/opentelemetry.js') &
  typeof import('../../ts/integrations/pubsub.js') = {
  ...load('index'),
  ...load('cache/index'),
  ...load('counters/index'),
  ...load('presence/index'),
  ...load('integrations/graphql-subscriptions'),
  ...load('integrations/opentelemetry'),
  ...load('integrations/pubsub'),
}

test('events that one copy publishes reach the subscribers of another', async (t) => {
  await using cluster = await Cluster.start()
  const data = { bytes: Buffer.of(1, 2) }
  const event = new HearsayEvents(cluster).subscribe('topic').next()
  await new copy.HearsayEvents(cluster).publish('topic', data)
  t.deepEqual((await event).value[1], data)

  const received: unknown[] = []
  await new HearsayPubSub<{ topic: object }>(cluster).subscribe('topic', (one) => received.push(one))
  await new copy.HearsayPubSub<{ topic: object }>(cluster).publish('topic', data)
  await until(() => received.length > 0)
  t.deepEqual(received, [data])
})

test('copies share a cache although each has its own load function', async (t) => {
  await using cluster = await Cluster.start()
  const users = cache(cluster, 'users', { ttlMs: 60_000, load: (key) => `user ${key}` })
  const same = copy.cache(cluster, 'users', { ttlMs: 60_000, load: (key) => `user ${key}` })
  t.is(same, users)
  t.is(await same.get('1'), 'user 1')
  t.throws(() => copy.cache(cluster, 'users', { ttlMs: 1_000, load: String }), { message: /'ttlMs'/ })
  t.throws(() => copy.cache(cluster, 'users', { ttlMs: 60_000 }), { message: /'load'/ })
  t.throws(() => cache(cluster, 'users', { ttlMs: 60_000, load: String }), { message: /'load'/ })
})

test('copies share presence and counters', async (t) => {
  await using cluster = await Cluster.start()
  t.is(copy.presence(cluster), presence(cluster))
  t.is(copy.counters(cluster, 'views'), counters(cluster, 'views'))
})

test('counters of another copy can be exposed, and are flushed when the process exits', async (t) => {
  await using seed = await Cluster.start()
  await using cluster = await Cluster.start({ seeds: [seed.self.address] })
  await cluster.ready({ members: 2 })
  const views = copy.counters(cluster, 'views', { expose: true })
  views.add('page', 2)
  const { url } = await cluster.listen({ port: 0 })
  t.regex(await (await fetch(`${url}/v1/counters/views`)).text(), /"page"/)
  views.add('page', 3)
  leaveNow(cluster)
  await until(() => counters(seed, 'views').get('page') === 5)
})

test('another copy instruments a member, whose callbacks then leave the trace', async (t) => {
  await using cluster = await Cluster.start()
  const stop = copy.instrument(cluster)
  t.throws(() => instrument(cluster), { message: /already instrumented/ })
  stop()

  const key = createContextKey('request')
  const entered: unknown[] = []
  const { with: original } = context
  context.with = ((active, act) => {
    entered.push(active.getValue(key))
    return (act as () => unknown)()
  }) as typeof original
  outsideTrace(() => {})
  context.with = original
  t.deepEqual(entered, [undefined])
})

test('instanceof recognizes the errors of another copy, and still tells classes apart', async (t) => {
  class Special extends HearsayError {}
  const errors = [
    new copy.HearsayError('ERR_HEARSAY_BUSY', ''),
    await copy.Cluster.start({ signal: AbortSignal.abort() }).catch((error) => error),
    new Special('ERR_HEARSAY_BUSY', ''),
    new Error(),
    null,
  ]
  const classes = { HearsayError, AbortError, Special }
  t.not(copy.HearsayError, HearsayError)
  t.deepEqual(
    errors.map((error) =>
      Object.entries(classes).flatMap(([name, type]) => (error instanceof type ? name : [])),
    ),
    [['HearsayError'], ['AbortError'], ['HearsayError', 'Special'], [], []],
  )
})
