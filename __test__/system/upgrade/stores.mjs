// Sessions, the cache, unstorage and rate limits between an older member and a new one.

import { deepStrictEqual } from 'node:assert'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { isDeepStrictEqual, promisify } from 'node:util'
import { ROOT } from '../../../scripts/build/tools.mjs'
import { until } from '../../support/until.mjs'

const PATIENT = { timeoutMs: 10_000 }
const KEYS = 20

async function start(directory, seeds, options = {}) {
  const load = (file) => import(pathToFileURL(join(resolve(directory), 'dist', file)).href)
  const cluster = await (await load('index.js')).Cluster.start({ bind: '127.0.0.1:0', seeds, ...options })
  const store = new (await load('integrations/express-session.js')).HearsaySessions(cluster, PATIENT)
  const [get, set, touch, destroy] = ['get', 'set', 'touch', 'destroy'].map((call) =>
    promisify(store[call]).bind(store),
  )
  // The default prefix differs between the versions.
  const limiter = new (await load('integrations/rate-limit.js')).HearsayStore(cluster, {
    ...PATIENT,
    prefix: '',
  })
  limiter.init({ windowMs: 600_000, limit: 5 })
  const items = (await load('integrations/unstorage.js')).hearsayDriver({ cluster })
  const pages = (await load('cache/index.js')).cache(cluster, 'pages', { ttlMs: 600_000 })
  return {
    cluster,
    get,
    set,
    touch,
    destroy,
    limiter,
    items,
    pages,
    faults: (await load('testing.js')).faults(cluster),
  }
}

/** Each version reads the other's values, shares its loads and obeys its deletes, also those of a partition. */
async function checkCache(a, b) {
  const keys = Array.from({ length: KEYS }, (_, n) => `page ${n}`)
  let [version, loads] = [1, 0]
  const load = (_key, loading) => {
    loads++
    loading.tags = ['pages']
    return sleep(500, version)
  }
  const read = async () =>
    new Set(await Promise.all([a, b].flatMap(({ pages }) => keys.map((key) => pages.get(key, { load })))))
  // A delete waits until the cache has opened.
  for (const { pages } of [a, b, a]) await pages.delete('any')
  deepStrictEqual([await read(), loads], [new Set([1]), KEYS])

  await a.pages.clear()
  const outdated = read()
  await until('running loads', PATIENT.timeoutMs, async () => loads >= 2 * KEYS, 1)
  version = 2
  await b.pages.deleteTag('pages')
  deepStrictEqual(await read(), new Set([2]))
  await outdated

  a.faults.cut([b.cluster.self.address])
  b.faults.cut([a.cluster.self.address])
  await until('a partition', 60_000, async () => a.cluster.size + b.cluster.size === 2, 50)
  version = 3
  await a.pages.delete(keys)
  const revived = [a, b].map(({ cluster }) => once(cluster, 'memberRevived'))
  for (const { faults } of [a, b]) faults.heal()
  await Promise.all(revived)
  deepStrictEqual(await read(), new Set([3]))
}

/** Logins and logouts are visible although they cannot replicate in time. */
async function checkLaggingSessions(first, second) {
  const slow = { bandwidth: { bytesPerSecondMax: 20_000 }, logger: {} }
  const a = await start(first, [], slow)
  const b = await start(second, [a.cluster.self.address], slow)
  try {
    await Promise.all([a, b].map(({ cluster }) => cluster.ready({ members: 2 })))
    await a.set('old', { cookie: {} })
    for (let i = 0; i < 1_000; i++) a.cluster.state.set(`product/${i}`, randomBytes(750).toString('base64'))
    await Promise.all([a.set('new', { cookie: {} }), a.destroy('old')])
    deepStrictEqual([await b.get('new'), await b.get('old')], [{ cookie: {} }, null])
    deepStrictEqual(b.cluster.namespace('express-session').state.has('+new'), false)
  } finally {
    await Promise.all([a.cluster.stop(), b.cluster.stop()])
  }
}

/** Each version reads and replaces the other's renewals, and a renewal by `current` undoes no write by `older`. */
async function checkRenewals(older, current) {
  const session = (hours, cart) => ({
    cookie: { expires: new Date(Date.now() + hours * 3_600_000).toISOString() },
    cart,
  })
  const untilBothHave = (sid, expected) =>
    until(`the session ${sid}`, 60_000, async () => {
      const stored = [older, current].map(({ cluster }) =>
        cluster.namespace('express-session').state.get(`+${sid}`),
      )
      const seen = [await older.get(sid), await current.get(sid), ...stored.map((one) => one?.data)]
      return seen.every((one) => isDeepStrictEqual(one, expected))
    })
  for (const [sid, writer, renewer] of [
    ['first', older, current],
    ['second', current, older],
  ]) {
    await writer.set(sid, session(1, 'empty'))
    const [renewed, changed] = [session(2, 'empty'), session(2, 'book')]
    await renewer.touch(sid, renewed)
    await untilBothHave(sid, renewed)
    await writer.set(sid, changed)
    await untilBothHave(sid, changed)
  }
  const changed = session(4, 'pen')
  older.faults.delay(100)
  const written = older.set('first', changed)
  await sleep(3)
  await Promise.all([written, current.touch('first', changed)])
  older.faults.heal()
  await untilBothHave('first', changed)
}

/** Throws unless each version sees the other's writes, logouts and hits, and takes over its counts. */
export async function checkStores(directory) {
  for (const [first, second] of [
    [directory, ROOT],
    [ROOT, directory],
  ]) {
    await checkLaggingSessions(first, second)
    const a = await start(first, [])
    const b = await start(second, [a.cluster.self.address])
    try {
      await Promise.all([a, b].map(({ cluster }) => cluster.ready({ members: 2 })))
      const session = { cookie: {}, user: 'ada' }
      await a.set('known', session)
      deepStrictEqual(await b.get('known'), session)
      for (const sid of ['known', 'unknown']) {
        await b.destroy(sid)
        await a.set(sid, session)
        deepStrictEqual([await a.get(sid), await b.get(sid)], [null, null])
      }
      await (first === ROOT ? checkRenewals(b, a) : checkRenewals(a, b))
      await a.items.setItem('key', 'text')
      await a.cluster.namespace('unstorage').state.spread('key', PATIENT)
      deepStrictEqual(await b.items.getItem('key'), 'text')

      const keys = Array.from({ length: KEYS }, (_, n) => `client ${n}`)
      const hit = async ({ limiter }, expected) => {
        for (const key of keys) deepStrictEqual((await limiter.increment(key)).totalHits, expected)
      }
      await hit(b, 1)
      await hit(a, 2)
      await checkCache(a, b)
      await a.cluster.leave()
      await hit(b, 3)
    } finally {
      await Promise.all([a.cluster.stop(), b.cluster.stop()])
    }
  }
  console.log('sessions, the cache, unstorage and rate limits work between both versions')
}
