import test, { type ExecutionContext } from 'ava'
import { cache } from '../../ts/cache/index.ts'
import { counters } from '../../ts/counters/index.ts'
import type { Cluster } from '../../ts/index.ts'
import { HearsayEvents } from '../../ts/integrations/pubsub.ts'
import { RateLimiterHearsay } from '../../ts/integrations/rate-limiter-flexible.ts'
import { internalsOf } from '../../ts/internals.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { gate } from '../support/gate.ts'
import { until } from '../support/until.ts'

const timeoutMs = 600_000
const KEYS = Array.from({ length: 40 }, (_, index) => `key-${index}`)

/** Calls `call` for each key, and returns the distinct results. */
const each = async <T>(call: (key: string) => Promise<T>): Promise<T[]> => [
  ...new Set(await Promise.all(KEYS.map(call))),
]

function serve(cluster: Cluster) {
  const limiter = new RateLimiterHearsay({ storeClient: cluster, points: 50, duration: 600, timeoutMs })
  return {
    cluster,
    users: cache<string>(cluster, 'users', { ttlMs: timeoutMs, load: () => 'loaded' }),
    events: new HearsayEvents(cluster, { keepMs: timeoutMs }),
    views: counters(cluster, 'views'),
    hit: () => each(async (key) => (await limiter.consume(key)).consumedPoints),
  }
}
type Server = ReturnType<typeof serve>

/** Waits until a cache has met its peers and owns keys. */
const untilCaching = (users: Server['users']) =>
  until(async () => {
    await each((key) => users.set(`probe ${key}`, ''))
    return users.metrics().ownBytes > 0
  })

const HOLD_UPS = {
  async 'a leader'(cluster: Cluster, work: Promise<void>) {
    const election = cluster.lead('poller', () => work)
    await until(() => election.leads)
    await cluster.shutdown({ delayMs: 0, timeoutMs })
  },
  'a server': (cluster: Cluster, work: Promise<void>) =>
    cluster.shutdown({ server: { close: () => work }, delayMs: 0, timeoutMs }),
}

/** Starts three servers with data, and returns when `a` has handed it over but still waits for its work. */
async function beginShutdown(t: ExecutionContext, holdUp = HOLD_UPS['a leader'], event = 'early') {
  const group = await createPatientCluster(3)
  const work = gate()
  t.teardown(() => {
    work.open()
    return group.stopAll()
  })
  const [a, b, c] = group.running.map(serve) as [Server, Server, Server]
  for (const { users } of [a, b, c]) await untilCaching(users)
  await a.users.clear()
  for (const prefix of ['', 'changed ', 'deleted ']) await each((key) => a.users.set(prefix + key, 'old'))
  await a.hit()
  const reader = a.events.subscribe('news')
  await a.events.publish('news', 'seen')
  const [lastEventId] = (await reader.next()).value
  await reader.return?.()
  await a.events.publish('news', event)

  const bytesOutsideB = a.users.metrics().ownBytes + c.users.metrics().ownBytes
  const shutdown = holdUp(a.cluster, work.opened)
  await until(() => internalsOf(a.cluster).firstHandOver !== undefined)
  await internalsOf(a.cluster).firstHandOver
  // `members()` changes before the events that caches and limiters follow, and each member learns separately.
  const noticed = (event: 'memberLeft' | 'memberDied', { cluster }: Server) =>
    group.clusters
      .filter((other) => other !== cluster && other.health().live)
      .map((other) => new Promise((resolve) => other.once(event, resolve)))
  return {
    a,
    b,
    c,
    group,
    bytesOutsideB,
    async finish() {
      work.open()
      await Promise.all([...noticed('memberLeft', a), shutdown])
    },
    async kill(server: Server) {
      await Promise.all([...noticed('memberDied', server), server.cluster.stop()])
    },
    async replay() {
      const missed = c.events.subscribe('news', { lastEventId })
      const received: unknown[] = []
      for await (const [, data] of missed) {
        if (data === 'end') break
        // The replay is buffered by now, so this marker follows it.
        if (received.push(data) === 1) await c.events.publish('news', 'end')
      }
      return received
    },
  }
}

for (const [name, holdUp] of Object.entries(HOLD_UPS)) {
  test.serial(
    `a member that is killed while its shutdown waits for ${name} has handed over its data`,
    async (t) => {
      const { a, c, kill, replay } = await beginShutdown(t, holdUp)
      await kill(a)
      t.deepEqual(await each((key) => c.users.get(key)), ['old'])
      t.deepEqual(await c.hit(), [2])
      t.deepEqual(await replay(), ['early'])
    },
  )
}

test.serial('changes during a slow shutdown are handed over, and count once', async (t) => {
  const { a, b, c, finish, replay } = await beginShutdown(t)
  await each((key) => a.users.set(`changed ${key}`, 'new'))
  await each((key) => b.users.set(`added ${key}`, 'new'))
  await each((key) => b.users.delete(`deleted ${key}`))
  t.deepEqual([await a.hit(), await b.hit()], [[2], [3]])
  await a.events.publish('news', 'late')
  a.views.add('page')
  await finish()
  for (const [prefix, value] of Object.entries({ changed: 'new', added: 'new', deleted: 'loaded' }))
    t.deepEqual(await each((key) => c.users.get(`${prefix} ${key}`)), [value])
  t.deepEqual(await c.hit(), [4])
  t.deepEqual(await replay(), ['early', 'late'])
  await until(() => c.views.get('page') === 1)
})

test.serial('a member that joins during a slow shutdown gets its share of the data', async (t) => {
  const { group, finish } = await beginShutdown(t)
  const added = serve(await group.add())
  await untilCaching(added.users)
  await finish()
  for (const prefix of ['', 'changed '])
    t.deepEqual(await each((key) => added.users.get(prefix + key)), ['old'])
  t.deepEqual(await added.hit(), [2])
})

test.serial('a slow shutdown sends its data again if a receiver has crashed', async (t) => {
  const { b, c, bytesOutsideB, finish, kill, replay } = await beginShutdown(t)
  await kill(b)
  await finish()
  t.is(c.users.metrics().ownBytes, bytesOutsideB)
  t.deepEqual(await replay(), ['early'])
})

test.serial('a slow shutdown sends each event once if no member has crashed', async (t) => {
  const event = 'x'.repeat(200_000)
  const { a, finish } = await beginShutdown(t, undefined, event)
  const sentBytes = (): number => a.cluster.metrics().messages.bytesSent
  const before = sentBytes()
  await finish()
  t.true(before > event.length)
  t.true(sentBytes() - before < event.length)
})
