// Sessions, unstorage and rate limits between an older member and a new one.
import { deepStrictEqual } from 'node:assert'
import { join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import { ROOT } from '../../../scripts/build/tools.mjs'

const PATIENT = { timeoutMs: 10_000 }
const KEYS = 20

async function start(directory, seeds) {
  const load = (file) => import(pathToFileURL(join(resolve(directory), 'dist', file)).href)
  const cluster = await (await load('index.js')).Cluster.start({ bind: '127.0.0.1:0', seeds })
  const store = new (await load('integrations/express-session.js')).HearsaySessions(cluster, PATIENT)
  const [get, set, destroy] = ['get', 'set', 'destroy'].map((call) => promisify(store[call]).bind(store))
  const limiter = new (await load('integrations/rate-limit.js')).HearsayStore(cluster, PATIENT)
  limiter.init({ windowMs: 600_000, limit: 5 })
  const items = (await load('integrations/unstorage.js')).hearsayDriver({ cluster })
  return { cluster, get, set, destroy, limiter, items }
}

/** Throws unless each version sees the other's writes, logouts and hits, and takes over its counts. */
export async function checkStores(directory) {
  for (const [first, second] of [
    [directory, ROOT],
    [ROOT, directory],
  ]) {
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
      await a.items.setItem('key', 'text')
      await a.cluster.namespace('unstorage').state.spread('key', PATIENT)
      deepStrictEqual(await b.items.getItem('key'), 'text')

      const keys = Array.from({ length: KEYS }, (_, n) => `client ${n}`)
      const hit = async ({ limiter }, expected) => {
        for (const key of keys) deepStrictEqual((await limiter.increment(key)).totalHits, expected)
      }
      await hit(b, 1)
      await hit(a, 2)
      await a.cluster.leave()
      await hit(b, 3)
    } finally {
      await Promise.all([a.cluster.stop(), b.cluster.stop()])
    }
  }
  console.log('sessions, unstorage and rate limits work between both versions')
}
