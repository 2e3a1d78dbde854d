import test from 'ava'
import { nativeOf } from '../../ts/addon/natives.js'
import { type Cache, cache, nextUseCacheHandler } from '../../ts/cache/index.js'
import { Cluster } from '../../ts/index.js'

test("a failed read of 'use cache' is a miss", async (t) => {
  await using cluster = await Cluster.start()
  const pages = cache(cluster, 'pages', { load: () => Promise.reject(new Error('failed')) }) as Cache<unknown>
  await t.throwsAsync(pages.get('page'))
  t.is(await nextUseCacheHandler(async () => ({ cluster, pages })).get('page', []), undefined)
})

test("an instance serves no entry of 'use cache' before it has the revalidated tags", async (t) => {
  await using old = await Cluster.start()
  await using young = await Cluster.start({ seeds: [old.self.address] })
  await young.ready({ members: 2, timeoutMs: 60_000 })
  const pages = cache(young, 'pages') as Cache<unknown>
  await pages.set('page', {
    body: 'html',
    tags: [],
    timestamp: Date.now(),
    stale: 600,
    revalidate: 600,
    expire: 600,
  })
  const handler = nextUseCacheHandler(async () => ({ cluster: young, pages }))
  let isReady = false
  nativeOf(young).isReady = () => isReady
  t.is(await handler.get('page', []), undefined)
  isReady = true
  while ((await handler.get('page', [])) === undefined)
    await new Promise((resolve) => setTimeout(resolve, 10))
})
