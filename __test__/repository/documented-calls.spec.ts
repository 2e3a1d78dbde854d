// Runs the manual's statements of the form "X also accepts Y", with the public API only.
import { randomBytes } from 'node:crypto'
import test from 'ava'
import { cache } from '../../ts/cache/index.ts'
import { counters } from '../../ts/counters/index.ts'
import { Cluster, REMOVE } from '../../ts/index.ts'
import { presence } from '../../ts/presence/index.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

const timeoutMs = 100_000
const HOUR = 3_600_000
const members = await createSteadyCluster(3)
const [a, b, c] = members.clusters as [Cluster, Cluster, Cluster]
staggerTests()

test.after.always(() => members.stopAll())

const aborted = (signal: AbortSignal) => until(() => signal.aborted)
const increment = (n: unknown) => Number(n ?? 0) + 1

async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all: T[] = []
  for await (const item of items) all.push(item)
  return all
}

const scopes = {
  cluster: (member: Cluster) => member,
  namespace: (member: Cluster) => member.namespace('library'),
  'namespace with all options': (member: Cluster) =>
    member.namespace('options', {
      codec: {
        encode: (value: unknown) => Buffer.from(JSON.stringify([value])),
        decode: (bytes) => JSON.parse(Buffer.from(bytes).toString())[0],
      },
      expose: true,
      quota: { entriesMax: 1_000, bytesMax: 1_000_000 },
      shortTombstones: true,
    }),
}

for (const [scope, open] of Object.entries(scopes)) {
  const [here, there] = [open(a), open(b)]
  const { state } = here

  for (const call of ['lock', 'lead'] as const) {
    test(`${scope}: update, set and delete accept the argument of ${call}, and reject it once released`, async (t) => {
      const key = `fenced/${call}`
      type Lock = NonNullable<NonNullable<Parameters<typeof state.set>[2]>['lock']>
      const write = async (lock: Lock) => {
        t.is(await state.update(key, increment, { lock, ttlMs: HOUR }), 1)
        t.is(await a.namespace('other').state.update(`${scope}/${key}`, increment, { lock }), 1)
        state.set(`${key}/set`, 'x', { lock })
        t.true(state.delete(`${key}/set`, { lock }))
        return lock
      }
      const lock = await new Promise<Lock>((resolve, reject) => {
        if (call === 'lock') return void here.lock(key, write, { timeoutMs }).then(resolve, reject)
        const election = here.lead(key, async (held) => {
          await write(held).catch(reject)
          election.stop().then(() => resolve(held), reject)
        })
      })
      const lost = { code: 'ERR_HEARSAY_LOCK_LOST' }
      await t.throwsAsync(state.update(key, increment, { lock }), lost)
      t.throws(() => state.set(key, 9, { lock }), lost)
      t.throws(() => state.delete(key, { lock }), lost)
      t.is(there.state.get(key), 1)
    })
  }

  test(`${scope}: lock without a function excludes others until await using releases it`, async (t) => {
    let token: number
    {
      await using lock = await here.lock('using', { timeoutMs })
      token = lock.token
      t.true(lock.valid)
      t.is(await state.update('using', increment, { lock }), 1)
      await t.throwsAsync(here.lock('using', { timeoutMs: 0 }), { code: 'ERR_HEARSAY_TIMEOUT' })
    }
    t.true((await there.lock('using', (next) => next.token, { timeoutMs })) > token)
  })

  test(`${scope}: leader and watchLeader report the leader until the signal of lead aborts`, async (t) => {
    const candidacy = new AbortController()
    const seen: (string | undefined)[] = []
    let token = 0
    for await (const { leader } of there.watchLeader('scheduler', { timeoutMs })) {
      if (seen.push(leader?.member.name) === 3) break
      if (leader) {
        await until(() => token)
        t.like(there.leader('scheduler'), { member: { name: 'm0' }, token })
        candidacy.abort()
      } else {
        const task = (lock: { token: number; signal: AbortSignal }) => {
          token = lock.token
          return aborted(lock.signal)
        }
        here.lead('scheduler', task, { signal: candidacy.signal })
      }
    }
    t.deepEqual(seen, [undefined, 'm0', undefined])
  })

  test(`${scope}: update keeps the TTL by default, and replaces or removes it with keepTtl false`, async (t) => {
    const hoursLeft = () => Math.round(Number(there.state.ttlMs('cart')) / HOUR)
    t.is(state.ttlMs('cart'), undefined)
    await state.update('cart', increment, { ttlMs: HOUR })
    await state.update('cart', increment, { ttlMs: 5 * HOUR })
    t.is(hoursLeft(), 1)
    await state.update('cart', (cart) => cart, { ttlMs: 5 * HOUR, keepTtl: false })
    t.is(hoursLeft(), 5)
    await state.update('cart', (cart) => cart, { keepTtl: false })
    t.is(there.state.ttlMs('cart'), Infinity)
    await state.update('cart', () => REMOVE)
    t.false(there.state.has('cart'))
  })

  test(`${scope}: keys and entries page in UTF-8 order with prefix, limit and after`, (t) => {
    const keys = ['page/a', 'page/b', 'page/é', 'page/\uffee', 'page/😀']
    for (const key of [...keys, 'pages']) state.set(key, key)
    const pages = []
    let page = state.entries({ prefix: 'page/', limit: 2, after: undefined })
    while (page.length > 0) {
      pages.push(page.map(([, value]) => value))
      page = state.entries({ prefix: 'page/', limit: 2, after: page.at(-1)?.[0] })
    }
    t.deepEqual(pages, [keys.slice(0, 2), keys.slice(2, 4), keys.slice(4)])
    t.deepEqual(state.keys({ prefix: 'page/', after: 'page/aa', limit: 2 }), keys.slice(1, 3))
  })

  test(`${scope}: spread with version and others delivers an ephemeral value to watch`, async (t) => {
    const changes = there.state.watch('serves/', { timeoutMs })
    const { version } = state.set('serves/room', 'address', { ephemeral: true })
    await state.spread('serves/room', { version, others: 2, timeoutMs })
    t.is(open(c).state.get('serves/room'), 'address')
    t.false(there.state.setDefault('serves/room', 'default'))
    for await (const change of changes) {
      t.like(change, { type: 'set', key: 'serves/room', value: 'address', origin: 'm0' })
      break
    }
  })

  test(`${scope}: broadcast, send, request and query reach the handlers of another member`, async (t) => {
    const heard: unknown[] = []
    there.subscribe('news', (payload, { from }) => void heard.push([payload, from]))
    there.respond('echo', (payload) => payload, { concurrency: 4, queueMax: 4 })
    await here.send('m1', 'news', 'sent', { timeoutMs })
    await until(() => heard.length === 1)
    t.is(await here.request({ tags: {} }, 'echo', 1, { idempotent: true, prefer: 'near', timeoutMs }), 1)
    t.is(await here.request('m1', 'echo', 2, { timeoutMs }), 2)
    t.like(await collect(here.query('echo', 3, { filter: { tags: {} }, timeoutMs })), [
      { from: 'm1', value: 3 },
    ])
    const sent = here.broadcast('news', 'broadcast')
    await sent.drained()
    await sent.reached({ timeoutMs })
    await until(() => heard.length === 2)
    t.deepEqual(heard, [
      ['sent', 'm0'],
      ['broadcast', 'm0'],
    ])
  })

  test(`${scope}: claim with minMembers returns true once`, async (t) => {
    t.false(await here.claim('report', { minMembers: 4, timeoutMs }))
    t.true(await here.claim('report', { minMembers: 2, ttlMs: HOUR, timeoutMs }))
    t.false(await there.claim('report', { timeoutMs }))
  })

  test(`${scope}: watch and watchLeader finish without throwing at timeoutMs`, async (t) => {
    t.deepEqual(await collect(state.watch('idle/', { timeoutMs: 1 })), [])
    t.false((await collect(here.watchLeader('idle', { timeoutMs: 1 }))).some(({ leader }) => leader))
  })
}

const pages = cache(a, 'aborted')
const library = a.namespace('library')
const cancellable: Record<string, (signal: AbortSignal) => Promise<unknown>> = {
  'Cluster.start': (signal) => Cluster.start({ signal }),
  ready: (signal) => a.ready({ members: 9, signal }),
  waitFor: (signal) => a.waitFor({ members: 9, signal }),
  join: (signal) => a.join([b.self.address], { signal }),
  'counters.delete': (signal) => counters(a, 'aborted').delete('key', { signal }),
  converged: (signal) => members.converged({ signal }),
  'cache.get': (signal) => pages.get('key', { load: () => 1, signal }),
  'cache.set': (signal) => pages.set('key', 1, { signal }),
  'cache.delete': (signal) => pages.delete('key', { signal }),
  'cache.deletePrefix': (signal) => pages.deletePrefix('k', { signal }),
  'cache.deleteTag': (signal) => pages.deleteTag('tag', { signal }),
  'cache.clear': (signal) => pages.clear({ signal }),
}
for (const [scope, here] of [
  ['cluster', a],
  ['namespace', library],
] as const) {
  here.state.set('written', 1)
  cancellable[`${scope}.lock`] = (signal) => here.lock('aborted', { signal })
  cancellable[`${scope}.claim`] = (signal) => here.claim('aborted', { signal })
  cancellable[`${scope}.send`] = (signal) => here.send('m1', 'aborted', 1, { signal })
  cancellable[`${scope}.request`] = (signal) => here.request('m1', 'aborted', 1, { signal })
  cancellable[`${scope}.query`] = (signal) => collect(here.query('aborted', 1, { signal }))
  cancellable[`${scope}.broadcast().reached`] = (signal) => here.broadcast('aborted', 1).reached({ signal })
  cancellable[`${scope}.state.update`] = (signal) => here.state.update('aborted', increment, { signal })
  cancellable[`${scope}.state.spread`] = (signal) => here.state.spread('written', { signal })
  cancellable[`${scope}.state.setAndSpread`] = (signal) => here.state.setAndSpread('aborted', 1, { signal })
  cancellable[`${scope}.state.deleteAndSpread`] = (signal) =>
    here.state.deleteAndSpread('aborted', { signal })
  cancellable[`${scope}.state.watch`] = (signal) => collect(here.state.watch('aborted', { signal }))
  cancellable[`${scope}.watchLeader`] = (signal) => collect(here.watchLeader('aborted', { signal }))
}
cancellable.events = (signal) => collect(a.events({ signal }))

for (const [call, start] of Object.entries(cancellable)) {
  test(`${call} with an aborted signal rejects with an AbortError whose cause is the reason`, async (t) => {
    const error = await t.throwsAsync(async () => start(AbortSignal.abort('reason')), { name: 'AbortError' })
    t.is(error.cause, 'reason')
  })
}

test('update accepts a namespace with the bytes codec and the lock of the cluster', async (t) => {
  const { state } = a.namespace('binary', { codec: 'bytes' })
  await a.lock('binary', (lock) => state.update('key', () => Buffer.from([0, 255]), { lock }), { timeoutMs })
  t.deepEqual([...(b.namespace('binary', { codec: 'bytes' }).state.get('key') as Uint8Array)], [0, 255])
})

test('a namespace quota rejects set, update and claim until namespace replaces it', async (t) => {
  const drafts = a.namespace('drafts', { quota: { entriesMax: 1 } })
  const full = { code: 'ERR_HEARSAY_QUOTA' }
  drafts.state.set('first', 1)
  t.throws(() => drafts.state.set('second', 1), full)
  await t.throwsAsync(drafts.state.update('second', increment), full)
  await t.throwsAsync(drafts.claim('second'), full)
  t.is(a.namespace('drafts', { quota: { bytesMax: 10_000 } }), drafts)
  t.is(await drafts.state.update('second', increment), 1)
})

test('lead with a tag filter elects a member once updateTags gives it the tag', async (t) => {
  const elections = [b, c].map((member) =>
    member.lead('tagged', ({ signal }) => aborted(signal), { filter: { tags: { role: 'db' } } }),
  )
  await c.updateTags({ role: 'db' })
  await until(() => a.leader('tagged'))
  t.is(a.leader('tagged')?.member.name, 'm2')
  t.deepEqual(
    elections.map(({ leads }) => leads),
    [false, true],
  )
  await Promise.all(elections.map((election) => election.stop()))
})

test('counters.flush publishes additions, and delete returns the amount subtracted', async (t) => {
  const [here, there] = [counters(a, 'views', { ttlMs: HOUR }), counters(b, 'views', { ttlMs: HOUR })]
  here.add('page/42', 5)
  here.add('page/42', -3)
  here.add('other')
  here.flush()
  t.true(a.namespace('counters/views').state.size > 0)
  await until(() => there.get('page/42') === 2)
  t.deepEqual([...there.entries({ prefix: 'page/' })], [['page/42', 2]])
  t.is(await there.delete('page/42'), 2)
  t.is(there.get('page/42'), 0)
})

test('listen serves exposed namespaces and counters, which readToken reads but does not write', async (t) => {
  c.namespace('exposed', { expose: true }).state.set('key', 7)
  counters(c, 'exposed', { expose: true }).add('hits', 493)
  const readToken = randomBytes(16).toString('hex')
  const { url } = await c.listen({ port: 0, readToken, path: '/cluster' })
  const call = (path: string, method = 'GET') =>
    fetch(`${url}/cluster/v1/${path}`, { method, headers: { authorization: `Bearer ${readToken}` } })
  t.like(await (await call('namespaces/exposed/state/key')).json(), { value: 7 })
  t.is((await call('namespaces/exposed/state/key', 'DELETE')).status, 403)
  t.regex(await (await call('counters/exposed')).text(), /"hits".*493/)
})

test('cache.get prefers its own load, and delete and deleteTag accept lists', async (t) => {
  const options = { ttlMs: HOUR, load: () => 'loaded' }
  const [here, there] = [cache<string>(a, 'users', options), cache<string>(b, 'users', options)]
  t.is(cache<string>(a, 'users'), here)
  t.is(cache<string>(a, 'users', options), here)
  t.is(await here.get('own', { load: () => 'own' }), 'own')
  await here.set('tagged', 'set', { ttlMs: HOUR, tags: ['team'], timeoutMs })
  await there.delete(['own', 'unknown'], { timeoutMs })
  await there.deleteTag(['team'], { timeoutMs })
  t.deepEqual([await here.get('own'), await here.get('tagged')], ['loaded', 'loaded'])
})

test('presence.add without meta keeps the meta, and tab.update replaces it', async (t) => {
  const [here, there] = [presence(a, { graceMs: 0 }), presence(b, { graceMs: 0 })]
  await Promise.all([here.ready, there.ready])
  const tab = here.add('room', 'ada', { away: false })
  there.add('room', 'ada')
  await until(() => there.get('room', 'ada')?.tabs === 2)
  t.deepEqual(there.list('room'), [{ id: 'ada', meta: { away: false }, tabs: 2 }])
  tab.update({ away: true })
  await until(() => JSON.stringify(there.get('room', 'ada')?.meta) === '{"away":true}')
  t.is(there.count('room'), 1)
})

test('bootstrapLocks grants a waiting lock, and voters then lists the zones', async (t) => {
  await using manual = await createSteadyCluster(1, {
    locks: { bootstrap: 'manual' },
    tags: { zone: 'eu-1a' },
  })
  const member = manual.clusters[0] as Cluster
  t.deepEqual(member.voters(), [])
  await t.throwsAsync(member.bootstrapLocks({ signal: AbortSignal.abort() }), { name: 'AbortError' })
  const waiting = member.lock('first', () => 'granted', { timeoutMs })
  t.true(await member.bootstrapLocks())
  t.is(await waiting, 'granted')
  t.false(await member.bootstrapLocks())
  t.like(member.voters(), [{ name: 'm0', zone: 'eu-1a', coordinator: true }])
})

test('restart and add accept options, and await using stops the test cluster', async (t) => {
  let restarted: Cluster
  {
    await using group = await createSteadyCluster(2, { tags: { release: '1' } })
    group.clusters[0]?.state.set('kept', true)
    restarted = await group.restart(1, { tags: { release: '2' } })
    const added = await group.add({ name: 'extra' })
    await group.converged({ timeoutMs })
    t.is(group.clusters[1], restarted)
    t.true(restarted.state.get('kept'))
    t.like(added.member('m1'), { tags: { release: '2' } })
    t.like((await group.restart(2)).self, { name: 'extra', tags: { release: '1' } })
  }
  t.throws(() => restarted.state.set('late', 1), { code: 'ERR_HEARSAY_STOPPED' })
})

test('Cluster.start joins with seed functions and each key format, and await using leaves', async (t) => {
  const [key, fresh] = [randomBytes(32), randomBytes(32)]
  const failureDetector = { patienceMs: 30_000 }
  await using seed = await Cluster.start({ keys: [new Uint8Array(key)], failureDetector })
  {
    await using first = await Cluster.start({
      name: 'first',
      keys: [` ${key.toString('base64')}\n`],
      seeds: () => [seed.self.address],
      failureDetector,
    })
    await using second = await Cluster.start({
      keys: [key],
      seeds: async () => [seed.self.address],
      advertise: '127.0.0.1',
      failureDetector,
    })
    const all = [seed, first, second]
    await Promise.all(all.map((member) => member.ready({ members: 3, timeoutMs })))
    for (const keys of [[key, fresh], [fresh.toString('base64'), key], [fresh]]) {
      await Promise.all(all.map((member) => member.rotateKeys(keys)))
    }
    seed.respond('ping', () => 'pong')
    t.is(await second.request(seed.self.name, 'ping', null, { timeoutMs }), 'pong')
  }
  await until(() => seed.size === 1)
  t.is(seed.member('first')?.liveness, 'left')
})

test('shutdown closes each object in the server array', async (t) => {
  const member = await Cluster.start()
  const closed: string[] = []
  const closable = (name: string) => ({ close: async () => void closed.push(name) })
  await member.shutdown({ server: [closable('http'), closable('io')], delayMs: 0 })
  t.deepEqual(closed.sort(), ['http', 'io'])
})
