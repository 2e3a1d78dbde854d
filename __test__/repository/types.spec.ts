import { type EventEmitter, errorMonitor, once } from 'node:events'
import test from 'ava'
import type {
  Cluster,
  ClusterEvent,
  ClusterEvents,
  HearsayError,
  Member,
  Namespace,
  State,
  StateChange,
} from '../../ts/index.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import { HearsayPubSub } from '../../ts/integrations/graphql-subscriptions.ts'
import { HearsayEmitter } from '../../ts/integrations/mqemitter.ts'
import { setCluster } from '../../ts/integrations/next.ts'
import { runCoordinator } from '../../ts/integrations/node-cron.ts'
import { HearsayStore } from '../../ts/integrations/rate-limit.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'

interface Schema {
  state: { [key: `flags/${string}`]: { on: boolean } } & { leader: string }
  topics: { jobs: { id: number }; reload: undefined }
  queries: { 'disk-free': (payload: { path: string }) => number; stats: () => { load: number } }
}

/** True only if both are the same type. */
type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false
const sure = <T extends true>(): T | undefined => undefined

/** Never called: the type check reads it. */
function typed(cluster: Cluster<Schema>, plain: Cluster): void {
  const flag = cluster.state.get('flags/beta')
  sure<Same<typeof flag, { on: boolean } | undefined>>()
  const leader = cluster.state.get('leader')
  sure<Same<typeof leader, string | undefined>>()
  cluster.state.set('flags/x', { on: true })
  // @ts-expect-error a flag is an object
  cluster.state.set('flags/x', 'on')
  // @ts-expect-error no such key
  cluster.state.set('flag/x', { on: true })
  // @ts-expect-error no such key
  cluster.state.has('other')

  const anything = plain.state.get('k')
  sure<Same<typeof anything, unknown>>()
  plain.state.set('k', 1)
  const change = {} as StateChange
  if (change.type !== 'set') sure<Same<typeof change.value, undefined>>()

  cluster.broadcast('jobs', { id: 1 })
  // @ts-expect-error a job has a number
  cluster.broadcast('jobs', { id: 'x' })
  // @ts-expect-error no such topic
  cluster.subscribe('job', () => {})
  cluster.subscribe('jobs', (payload, { from }) => {
    sure<Same<typeof payload, { id: number }>>()
    sure<Same<typeof from, string>>()
  })
  // @ts-expect-error a job has a number
  void cluster.send('api-2', 'jobs', {})
  const answers = cluster.query('disk-free', { path: '/' })
  void answers.next().then(({ value }) => {
    if (value === undefined) return
    if (value.error === undefined) sure<Same<typeof value.value, number>>()
    else sure<Same<typeof value.error, HearsayError>>()
  })
  const free = cluster.request('api-2', 'disk-free', { path: '/' })
  sure<Same<typeof free, Promise<number>>>()
  // @ts-expect-error a path is missing
  void cluster.request('api-2', 'disk-free', {})
  const space = cluster.namespace<{ state: { leader: string }; queries: { sum: (n: number[]) => number } }>(
    'x',
  )
  const led = space.state.get('leader')
  sure<Same<typeof led, string | undefined>>()
  const sum = space.request('api-2', 'sum', [1, 2])
  sure<Same<typeof sum, Promise<number>>>()
  // @ts-expect-error no such topic
  space.respond('disk-free', () => 1)
  cluster.respond('disk-free', ({ path }) => path.length)
  cluster.respond('disk-free', async ({ path }) => path.length)
  // @ts-expect-error the answer is a number
  cluster.respond('disk-free', () => 'full')
  plain.subscribe('any', (payload) => sure<Same<typeof payload, unknown>>())
  plain.respond('any', async () => ({ anything: 1 }))

  for (const [key, value] of cluster.state.entries({ prefix: 'flags/' })) {
    sure<Same<typeof key, `flags/${string}`>>()
    sure<Same<typeof value, { on: boolean }>>()
  }
  // Known only when the program runs, or beginning with no key: all of them.
  const prefix: string = 'x'
  const every = [...cluster.state.entries({ prefix }), ...cluster.state.entries({ prefix: 'other' })]
  sure<Same<(typeof every)[number][1], { on: boolean } | string>>()
  const nothing = plain.state.entries({ prefix: 'a/' })
  sure<Same<typeof nothing, [string, unknown][]>>()
  void (async () => {
    for await (const change of cluster.state.watch('flags/b'))
      if (change.type === 'set') sure<Same<typeof change.value, { on: boolean }>>()
  })()

  // Each goes where a plain cluster, state or namespace is asked for.
  const takes = (_cluster: Cluster, _state: State, _space: Namespace): void => {}
  takes(cluster, cluster.state, cluster.namespace<Schema>('x'))
  void setCluster(cluster)
  runCoordinator(cluster)
  new HearsayPubSub(cluster)
  new HearsayStore(cluster)
  new HearsaySessions(cluster)
  new HearsayEmitter(cluster)
  createAdapter(cluster)

  cluster.broadcast('reload')
  void cluster.send('api-2', 'reload', undefined, { timeoutMs: undefined })
  const stats = cluster.request('api-2', 'stats')
  sure<Same<typeof stats, Promise<{ load: number }>>>()
  cluster.query('stats', undefined, { filter: { tags: { role: 'api' } } })
  void plain.request('api-2', 'anything')
  // @ts-expect-error a job is missing
  cluster.broadcast('jobs')
  // @ts-expect-error a path is missing
  void cluster.request('api-2', 'disk-free')

  cluster.on('memberJoined', (member) => sure<Same<typeof member, Member>>())
  cluster.on('partitionHealed', ({ members }) => sure<Same<typeof members, string[]>>())
  cluster.on('lagged', ({ source }) => sure<Same<typeof source, 'events' | 'watch' | 'broadcasts'>>())
  const event = {} as ClusterEvent
  if (event.type === 'seedFailed') sure<Same<typeof event.seed, string>>()
  if (event.type === 'memberDied') sure<Same<typeof event.member, Member>>()
}

/** Never called. Only known event names compile, and iterators and rings are disposable. */
async function exact(cluster: Cluster): Promise<void> {
  const listener = (): void => {}
  // @ts-expect-error no such event
  cluster.on('memberDead', listener)
  // @ts-expect-error no such event
  cluster.once('memberDead', listener)
  // @ts-expect-error no such event
  cluster.off('memberDead', listener)
  // @ts-expect-error no such event
  cluster.prependListener('memberDead', listener)
  // @ts-expect-error no such event
  cluster.ring().on('changed', listener)
  // @ts-expect-error no such event
  cluster.roster('users').addListener('changed', listener)
  cluster.on(errorMonitor, listener).on('newListener', listener).off('memberDied', listener)
  await once(cluster, 'memberDied')
  cluster satisfies EventEmitter<ClusterEvents>

  cluster.ring() satisfies Disposable
  cluster.events() satisfies AsyncDisposable
  cluster.state.watch() satisfies AsyncDisposable
  cluster.query('stats') satisfies AsyncDisposable
  cluster.watchLeader('task') satisfies AsyncDisposable
  cluster.namespace('x').watchLeader('task') satisfies AsyncDisposable
}

/** A generic name takes any value, unless the schema declares its section. */
function generic<Name extends string, Query extends keyof Schema['queries']>(
  [name, query]: [Name, Query],
  plain: Cluster,
  partial: Cluster<Pick<Schema, 'state'>>,
  cluster: Cluster<Schema>,
): void {
  void plain.request('api-2', name, { id: 1 })
  plain.query(name, 1)
  plain.respond(name, () => 1)
  plain.broadcast(name, 1)
  plain.state.set(name, 1)
  void partial.request('api-2', name, 1)
  // @ts-expect-error not the payload of every query
  void cluster.request('api-2', query, 1)
}

test('types are checked by tsc', (t) => {
  t.deepEqual([typeof typed, typeof exact, typeof generic], ['function', 'function', 'function'])
})
