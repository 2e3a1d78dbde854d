import { once } from 'node:events'
import { createRequire } from 'node:module'
import test from 'ava'
import { Cluster, lazyCluster } from '../../ts/index.ts'
import { hearsayStorage } from '../../ts/integrations/better-auth.ts'
import { CacheHandler, getCluster, setCluster } from '../../ts/integrations/next.ts'
import { hearsayDriver } from '../../ts/integrations/unstorage.ts'
import { processMember } from '../../ts/lazy-cluster.ts'
import { until } from '../support/until.ts'

// The member is global to the process, so these tests run serially.
const OPTIONS = { bind: '127.0.0.1:0', name: 'configured' }
test.afterEach.always(() => lazyCluster().leave())

test.serial('no integration starts a member during next build', async (t) => {
  process.env.NEXT_PHASE = 'phase-production-build'
  t.teardown(() => delete process.env.NEXT_PHASE)
  const cluster = lazyCluster()
  await setCluster(cluster)
  await t.throwsAsync(cluster(), { code: 'ERR_HEARSAY_STOPPED', message: /during next build/ })
  await t.throwsAsync(hearsayStorage(cluster).get('a'), { code: 'ERR_HEARSAY_STOPPED' })
  for (const driver of [hearsayDriver(), hearsayDriver({ cluster })]) {
    await driver.setItem('a:b', '1')
    t.deepEqual([await driver.getItem('a:b'), await driver.getKeys('a')], ['1', ['a:b']])
  }
  t.is(await getCluster(), undefined)
})

test.serial('a configured member replaces the standalone one of Next.js and unstorage', async (t) => {
  await CacheHandler.getExpiration(['a'])
  const standalone = await processMember()
  await hearsayDriver().setItem('a', '1')
  t.deepEqual(standalone.namespace('unstorage').state.keys(), ['a'])

  const member = await lazyCluster(OPTIONS)()
  t.is(member.self.name, 'configured')
  t.throws(() => standalone.size, { code: 'ERR_HEARSAY_STOPPED' })
  await CacheHandler.updateTags(['a'])
  await hearsayDriver().setItem('b', '1')
  t.deepEqual(member.namespace('next-use-cache').state.keys(), ['a'])
  t.deepEqual(member.namespace('unstorage').state.keys(), ['b'])
})

test.serial('all calls share one member, also from another copy of the library', async (t) => {
  const copy: typeof import('../../ts/index.ts') = createRequire(import.meta.url)('../../dist/index.cjs')
  t.not(copy.lazyCluster, lazyCluster)
  const all = await Promise.all([lazyCluster(OPTIONS)(), copy.lazyCluster({ ...OPTIONS })(), lazyCluster()()])
  t.is(new Set(all).size, 1)

  // Each copy would otherwise register its own responders for the sessions.
  const other: typeof import('../../ts/integrations/better-auth.ts') = createRequire(import.meta.url)(
    '../../dist/integrations/better-auth.cjs',
  )
  await hearsayStorage(lazyCluster()).set('a', '1')
  t.is(await other.hearsayStorage(copy.lazyCluster()).get('a'), '1')

  const warned = once(process, 'warning')
  t.is(await lazyCluster({ ...OPTIONS, name: 'other', seeds: [], keys: ['none'] })(), all[0])
  t.regex((await warned)[0].message, /ignores its options.*: seeds, keys, name\./)
})

test.serial('options for another cluster are rejected while the member runs', async (t) => {
  await using seed = await Cluster.start({ cluster: 'shop' })
  const first = await lazyCluster({})()
  const options = { seeds: [seed.self.address], cluster: 'shop' }
  const message = /already started without these options of lazyCluster: bind, seeds, keys, cluster\./
  t.throws(() => lazyCluster({ ...options, bind: '127.0.0.1:7946', keys: [Buffer.alloc(32, 1)] }), {
    code: 'ERR_HEARSAY_OPTION',
    message,
  })
  t.is(await lazyCluster({ bind: '127.0.0.1:0' })(), first)

  await lazyCluster().leave()
  const second = await lazyCluster(options)()
  await seed.waitFor({ members: 2 })
  // Another bundle has resolved the seeds again.
  t.is(await lazyCluster({ ...options, seeds: [seed.self.address, second.self.address] })(), second)
})

test.serial('options are validated at the start, and the next call retries a failed start', async (t) => {
  const cluster = lazyCluster({ ...OPTIONS, keys: [''] })
  await cluster.leave()
  await t.throwsAsync(cluster(), { code: 'ERR_HEARSAY_OPTION', message: /^keys/ })
  lazyCluster(OPTIONS)
  t.is((await cluster()).self.name, 'configured')
})

test.serial('an integration uses a new member after leave(), and starts none after shutdown()', async (t) => {
  await using seed = await Cluster.start({ bind: '127.0.0.1:0' })
  const cluster = lazyCluster({ bind: '127.0.0.1:0', seeds: [seed.self.address] })
  const storage = hearsayStorage(cluster)
  await storage.set('a', '1')
  const first = await cluster()
  const { name } = first.self
  await cluster.leave()
  await until(() => seed.member(name)?.liveness === 'left')
  t.is(await storage.get('a'), '1')
  const second = await cluster()
  t.not(second, first)

  await second.shutdown({ delayMs: 0 })
  await t.throwsAsync(storage.set('a', '2'), { code: 'ERR_HEARSAY_STOPPED' })
  t.is(await cluster(), second)
})

test.serial('getCluster waits for a member that is starting, and starts none', async (t) => {
  const cluster = lazyCluster({ bind: '127.0.0.1:0' })
  t.is(await getCluster(), undefined)
  const starting = cluster()
  t.is(await getCluster(), await starting)
})

test.serial('a cluster that is passed to setCluster becomes the member of the process', async (t) => {
  await using own = await Cluster.start({ bind: '127.0.0.1:0' })
  await setCluster(own)
  t.is(await lazyCluster()(), own)
})
