import assert from 'node:assert/strict'
import { retry } from '../database.mjs'
import { listing } from '../listing.mjs'

const rows = new Map()
const IDS = ['1', '2', '3', '4', '5', '6']

export default {
  checks: 'no get or keyv read returns an old value after a delete or set, also with loads in flight',
  packages: ['@nestjs/cache-manager@12.0.6'],
  database: { find: (id) => rows.get(id) ?? null },
  files: {
    'keyv.mjs': `import 'reflect-metadata'
import { CACHE_MANAGER, CacheModule } from '@nestjs/cache-manager'
import { NestFactory } from '@nestjs/core'
const { cluster } = globalThis
${listing('integrations/keyv.md', 'KeyvStore', { 'CacheModule.register': 'const registered = CacheModule.register' })}
export const manager = (await NestFactory.createApplicationContext(registered, { logger: ['error'] })).get(CACHE_MANAGER)
export { keyv }`,
    'server.mjs': `import { Cluster } from 'hearsay'
import { query, serve } from './agent.mjs'
const cluster = await Cluster.start({ seeds: process.env.HEARSAY_SEEDS?.split(',') })
// The listing reads and updates user 42 at startup, without handling errors.
const db = { users: { find: async (id) => (id === '42' ? {} : query('find', id)), update() {} } }
const changes = {}
${listing('guides/cache.md', "cache(cluster, 'users'")}
globalThis.cluster = cluster
const { keyv, manager } = await import('./keyv.mjs')
serve(cluster, {
  get: (id) => users.get(id),
  delete: (id) => users.delete(id),
  keyv: (method, ...args) => keyv[method](...args),
  manager: (method, ...args) => manager[method](...args),
})`,
  },
  async run(fleet) {
    const getEverywhere = (id) => fleet.each((server) => retry(() => server.call('get', id)))
    async function change(id, version) {
      const deleter = fleet.pick()
      // Odd versions find the old value cached, even ones race with its load.
      if (version % 2 === 0) await deleter.call('delete', id)
      const racing = getEverywhere(id)
      const update = async () => {
        await new Promise((resolve) => setTimeout(resolve, 15 * Number(id)))
        rows.set(id, version)
        await deleter.call('delete', id)
        for (const found of await getEverywhere(id)) assert.equal(found, version)
      }
      await Promise.all([racing, update()])
    }
    await fleet.disrupt(async (round) => {
      await Promise.all(IDS.map((id) => change(id, round)))
      assert.equal(await fleet.pick().call('keyv', 'set', 'round', round), true)
      // Any value can be lost, but none may be old.
      for (const found of await fleet.each((server) => server.call('keyv', 'get', 'round')))
        assert.equal(found ?? round, round)
    })
    await fleet.pick().call('keyv', 'set', 'last', 1)
    assert.deepEqual(await fleet.each((server) => server.call('keyv', 'get', 'last')), [1, 1, 1])
    await fleet.pick().call('manager', 'set', 'last', 2)
    assert.deepEqual(await fleet.each((server) => server.call('manager', 'get', 'last')), [2, 2, 2])
  },
}
