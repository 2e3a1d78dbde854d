import test from 'ava'
import { nativeOf } from '../../ts/addon/natives.ts'
import { type Cache, cache, nextUseCacheHandler } from '../../ts/cache/index.ts'
import { SharedTags } from '../../ts/cache/next/tags.ts'
import { Cluster } from '../../ts/index.ts'
import { child } from '../support/child.ts'
import { until } from '../support/until.ts'

test.serial("a failed read of 'use cache' is a miss", async (t) => {
  await using cluster = await Cluster.start()
  const pages = cache(cluster, 'pages', { load: () => Promise.reject(new Error('failed')) }) as Cache<unknown>
  await t.throwsAsync(pages.get('page'))
  t.is(await nextUseCacheHandler(async () => ({ cluster, pages })).get('page', []), undefined)
})

test.serial("an instance serves no 'use cache' entry until it has the revalidated tags", async (t) => {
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
  await until(async () => (await handler.get('page', [])) !== undefined)
})

test('a member that fails to share tags is stopped, so that another can replace it', async (t) => {
  const tags = new SharedTags()
  // JSON cannot encode NaN, so writing the tag fails once the member runs.
  await tags.publish(['prices'], { expire: Number.NaN })
  await using member = await Cluster.start({ bind: '127.0.0.1:0', seeds: [] })
  let starts = 0
  // The replacement never starts, or it would outlive this test and be replaced in turn.
  tags.keep(async () => (++starts === 1 ? member : new Promise<never>(() => {})))
  await tags.joined()
  await until(() => starts === 2)
  t.false(member.health().live)
  t.is(tags.cluster, undefined)
})

test("'use cache' revalidations survive steps of the wall clock", async (t) => {
  // hearsay keeps the `Date.now` that it finds when it is loaded, so replace it first.
  const stepped = 'const wall = Date.now; globalThis.stepMs = 0; Date.now = () => wall() + stepMs'
  const { stdout, stderr } = await child(
    `
    import { nextUseCacheHandler } from './ts/cache/index.ts'
    const cluster = await Cluster.start()
    const stored = new Map()
    const pages = { get: async (key) => stored.get(key), set: async (key, entry) => stored.set(key, entry) }
    const handler = nextUseCacheHandler(async () => ({ cluster, pages }))
    const isServed = async (key) => (await handler.get(key, [])) !== undefined
    const render = async (key) => {
      const times = { timestamp: performance.timeOrigin + performance.now(), stale: 300, revalidate: 600, expire: 900 }
      await handler.set(key, Promise.resolve({ value: new Blob(['page']).stream(), tags: [key], ...times }))
      return isServed(key)
    }
    for (stepMs of [-3_600_000, 3_600_000]) {
      const key = 'page' + stepMs
      const first = await render(key)
      await handler.updateTags([key])
      console.log(first, await isServed(key), await render(key))
    }
    await cluster.stop()`,
    { nodeArguments: [`--import=data:text/javascript,${encodeURIComponent(stepped)}`] },
  )
  t.is(stdout, 'true false true\n'.repeat(2), stderr)
})
