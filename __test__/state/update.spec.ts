import { AsyncLocalStorage } from 'node:async_hooks'
import test from 'ava'
import { Cluster, type HearsayError, REMOVE } from '../../ts/index.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, extendLeases } from '../support/steady.ts'

const increment = (n = 0) => n + 1
const codeOf = (result: PromiseSettledResult<unknown>) =>
  result.status === 'fulfilled'
    ? result.value
    : ((result.reason as HearsayError).code ?? result.reason.message)

extendLeases()
staggerTests()

test.serial(
  'concurrent updates on all members return distinct numbers, and every member reads the latest',
  async (t) => {
    await using cluster = await createSteadyCluster(3)
    const count = async ({ state }: Cluster) => {
      const numbers: number[] = []
      for (let i = 0; i < 10; i++) {
        const number = await state.update('orders', increment)
        for (const member of cluster.clusters) t.true((member.state.get('orders') as number) >= number)
        numbers.push(number)
      }
      return numbers
    }
    const numbers = await Promise.all(cluster.clusters.flatMap((member) => [count(member), count(member)]))
    t.deepEqual(
      numbers.flat().sort((a, b) => a - b),
      Array.from({ length: 60 }, (_, i) => i + 1),
    )
  },
)

test('exactly one of the callers that take a value concurrently gets it', async (t) => {
  await using cluster = await createSteadyCluster(3)
  await cluster.clusters[0]?.state.update('token', () => 'secret')
  const taken: unknown[] = []
  const take = ({ state }: Cluster) =>
    state.update('token', (old) => {
      taken.push(old)
      return REMOVE
    })
  await Promise.all([...cluster.clusters, ...cluster.clusters].map(take))
  t.deepEqual(taken, ['secret', ...Array(5).fill(undefined)])
  for (const { state } of cluster.clusters) t.false(state.has('token'))
})

test('a failing update in a batch changes nothing, and the other updates succeed', async (t) => {
  await using cluster = await Cluster.start()
  const { state } = cluster
  const append =
    (item: string) =>
    (list: string[] = []) => [...list, item]
  const [early, own] = [new AbortController(), new AbortController()]
  const calls = [
    state.update('list', append('first')),
    state.update('list', (list) => {
      list.push('half done')
      throw new Error('conflict')
    }),
    state.update('list', async () => Promise.reject(new Error('async'))),
    state.update('list', () => new Map([[1, 2]])),
    state.update('list', append('aborted'), { signal: early.signal }),
    state.update(
      'list',
      () => {
        own.abort()
        return []
      },
      { signal: own.signal },
    ),
    state.update('list', append('last')),
  ]
  early.abort()
  const results = await Promise.allSettled(calls)
  t.deepEqual(results.map(codeOf), [
    ['first'],
    'conflict',
    'ERR_HEARSAY_ARGUMENT',
    'ERR_HEARSAY_CODEC',
    'ABORT_ERR',
    'ABORT_ERR',
    ['first', 'last'],
  ])
  t.false(results.some((result) => result.status === 'rejected' && result.reason.mayHaveRun))
  t.deepEqual(state.get('list'), ['first', 'last'])
})

test('namespaces have their own keys and codecs, and the function gets a copy of bytes', async (t) => {
  await using cluster = await Cluster.start()
  const { state } = cluster.namespace('raw', { codec: 'bytes' })
  const given = Uint8Array.of(1)
  await Promise.allSettled([
    state.update('k', () => given),
    state.update('k', (bytes) => {
      bytes[0] = given[0] = 9
      throw new Error('conflict')
    }),
  ])
  t.deepEqual(state.get('k'), Uint8Array.of(1))
  t.is(await cluster.state.update('k', increment), 1)
  const long = 'k'.repeat(512)
  t.is(await cluster.state.update(long, increment), 1)
  t.is(await cluster.lock('k', () => cluster.state.update('k', increment)), 2)
})

test('each function runs in the async context of its caller', async (t) => {
  await using cluster = await Cluster.start()
  const context = new AsyncLocalStorage<string>()
  const read = () => cluster.state.update('k', () => context.getStore() ?? null)
  t.deepEqual(await Promise.all([context.run('a', read), context.run('b', read)]), ['a', 'b'])
})

test.serial('updates of more keys than the concurrency limit all complete', async (t) => {
  await using cluster = await createSteadyCluster(2)
  // A member updates at most 256 keys concurrently.
  const keys = Array.from({ length: 300 }, (_, i) => `k${i}`)
  // The timeout includes the wait behind all other updates.
  const long = { timeoutMs: 100_000 }
  const add = (member: Cluster, key: string) => member.state.update(key, increment, long)
  await Promise.all(cluster.clusters.flatMap((member) => keys.map((key) => add(member, key))))
  t.deepEqual(
    keys.map((key) => cluster.clusters[0]?.state.get(key)),
    keys.map(() => 2),
  )
})

test('update() rejects invalid arguments with a typed error and changes nothing', async (t) => {
  await using cluster = await Cluster.start()
  await using other = await Cluster.start()
  await using foreign = await other.lock('job')
  const update = cluster.state.update.bind(cluster.state) as (...given: unknown[]) => Promise<unknown>
  const never = () => t.fail('the function ran')
  for (const key of [undefined, 7]) await t.throwsAsync(update(key, never), { code: 'ERR_HEARSAY_ARGUMENT' })
  for (const key of ['', '\0k', 'k'.repeat(513)])
    await t.throwsAsync(update(key, never), { code: 'ERR_HEARSAY_KEY' })
  for (const change of [undefined, 1, {}])
    await t.throwsAsync(update('k', change), { code: 'ERR_HEARSAY_ARGUMENT' })
  const options = [
    5,
    { ttlMs: 0 },
    { ttl: 5 },
    { timeoutMs: 0 },
    { signal: {} },
    { ephemeral: true },
    { keepTtl: 0 },
  ]
  for (const given of [...options, { lock: 7 }, { lock: { ...foreign } }, { lock: foreign }]) {
    await t.throwsAsync(update('k', never, given), { code: 'ERR_HEARSAY_ARGUMENT' })
  }
  await t.throwsAsync(update('k', never, { signal: AbortSignal.abort() }), { code: 'ABORT_ERR' })
  t.is(cluster.state.size, 0)
  await cluster.leave()
  await t.throwsAsync(update('k', never), { code: 'ERR_HEARSAY_STOPPED' })
})

test('a function that returns nothing changes nothing, and its call rejects', async (t) => {
  await using cluster = await Cluster.start()
  await cluster.state.update('kept', () => [1])
  const call = cluster.state.update('kept', (list = []) => void list.push(2))
  await t.throwsAsync(call, { code: 'ERR_HEARSAY_ARGUMENT', message: /REMOVE/ })
  t.deepEqual(cluster.state.get('kept'), [1])
})

test('an update of a key that never existed leaves no tombstone', async (t) => {
  await using cluster = await createSteadyCluster(2)
  const [{ state }] = cluster.clusters as [Cluster]
  t.is(await state.update('missing', (old) => old), undefined)
  await t.throwsAsync(state.spread('missing'), {
    code: 'ERR_HEARSAY_KEY',
    message: /no write of .* is known/,
  })
})

test('values too long for a datagram are updated, and one over the limit fails only its own call', async (t) => {
  await using cluster = await createSteadyCluster(3, { limits: { valueBytesMax: 100_000 } })
  const grow = (text = '') => text + 'x'.repeat(10_000)
  for (const { state } of cluster.clusters) await state.update('text', grow)
  const [{ state }] = cluster.clusters as [Cluster]
  const calls = [
    state.update('text', (text) => text.repeat(4)),
    state.update('text', grow).then((text) => text.length),
  ]
  t.deepEqual((await Promise.allSettled(calls)).map(codeOf), ['ERR_HEARSAY_VALUE', 40_000])
  for (const member of cluster.clusters) t.is(member.state.get('text'), 'x'.repeat(40_000))
})

test('fenced writes work while their lock is held, and change nothing after its release', async (t) => {
  await using cluster = await Cluster.start()
  const { state } = cluster.namespace('jobs')
  const lock = await cluster.lock('job')
  state.set('a', 1, { lock })
  state.set('b', 1, { lock, ephemeral: true })
  t.deepEqual([state.delete('b', { lock }), state.delete('b', { lock })], [true, false])
  t.is(await state.update('a', increment, { lock }), 2)
  const release = (n: number) => {
    void lock.release()
    return n + 100
  }
  const calls = [state.update('a', release, { lock }), state.update('a', increment)]
  t.deepEqual((await Promise.allSettled(calls)).map(codeOf), ['ERR_HEARSAY_LOCK_LOST', 3])
  const lost = { code: 'ERR_HEARSAY_LOCK_LOST', message: /the lock 'job' is no longer held/ }
  t.throws(() => state.set('a', 0, { lock }), lost)
  t.throws(() => state.delete('a', { lock }), lost)
  await t.throwsAsync(
    state.update('a', () => t.fail('the function ran'), { lock }),
    lost,
  )
  for (const options of [{ lock: lock.token }, { token: lock.token }, lock] as never[]) {
    t.throws(() => state.set('a', 0, options), { code: 'ERR_HEARSAY_ARGUMENT' })
    t.throws(() => state.delete('a', options), { code: 'ERR_HEARSAY_ARGUMENT' })
  }
  t.deepEqual(state.entries(), [['a', 3]])
})

test('a schema types the function and the result of update', async (t) => {
  await using cluster = await Cluster.start<{ state: { orders: number } }>()
  const number: number = await cluster.state.update('orders', (n = 0) => n + 1)
  t.is(number, 1)
  // @ts-expect-error the key may have no value
  await cluster.state.update('orders', (n) => n + 1)
  // @ts-expect-error the value must be a number
  await cluster.state.update('orders', () => 'many')
  // @ts-expect-error the schema has no such key
  await cluster.state.update('other', () => 1)
})
