import test from 'ava'
import { dated } from '../../ts/cache/next/static.js'
import { CacheHandler, shareTags, withHearsay } from '../../ts/integrations/next.js'
import { until } from '../support/until.js'

/** Waits for the wall clock to advance, so that the next call gets a later timestamp. */
function nextMillisecond(): Promise<void> {
  const now = Date.now()
  return until(() => Date.now() > now)
}

test('withHearsay() sets the cache handlers and preserves the existing configuration', async (t) => {
  const given = { cacheComponents: true, cacheHandlers: { remote: 'own.js' }, serverExternalPackages: ['pg'] }
  const config = await withHearsay(async () => given)('phase')
  const handler = config.cacheHandler
  t.regex(handler, /next\.cjs$/)
  t.deepEqual(config, {
    cacheComponents: true,
    cacheHandler: handler,
    cacheHandlers: { default: handler, remote: 'own.js' },
    serverExternalPackages: ['pg', 'hearsay'],
  })
  t.is((await withHearsay({ cacheHandler: 'own.js' })()).cacheHandler, 'own.js')
  for (const method of ['get', 'set', 'refreshTags', 'getExpiration', 'updateTags'] as const)
    t.is(typeof CacheHandler[method], 'function')
})

test('a past revalidation is recorded with its original time, so it affects only older pages', async (t) => {
  const calls: unknown[] = []
  class CustomHandler {
    async get(): Promise<unknown> {
      return null
    }
    async set(): Promise<void> {}
    async revalidateTag(...given: unknown[]): Promise<void> {
      calls.push(given)
    }
    resetRequestCache(): void {}
  }
  const manifest = new Map([['b', { expired: 9_000 }]])
  const cache = new (dated(CustomHandler, manifest))({})
  await cache.revalidateTag('a')
  await cache.revalidateTag(['a'], undefined, 5_000)
  await cache.revalidateTag(['b'], { expire: 1 }, 6_000)
  t.deepEqual(calls, [['a', undefined]])
  t.deepEqual([...manifest] as unknown[], [
    ['b', { expired: 9_000, stale: 6_000 }],
    ['a', { expired: 5_000 }],
  ])
})

test('a page is not cached if its tags are revalidated while it renders', async (t) => {
  const entries = new Map<string, { lastModified: number; value: unknown }>()
  class CustomHandler {
    async get(key: string): Promise<unknown> {
      return entries.get(key) ?? null
    }
    async set(key: string, value: unknown): Promise<void> {
      entries.set(key, { lastModified: Date.now(), value })
    }
    async revalidateTag(): Promise<void> {}
    resetRequestCache(): void {}
  }
  const cache = new (dated(CustomHandler, new Map()))({})
  const page = (text: string): object => ({ text, headers: { 'x-next-cache-tags': 'news,prices' } })
  const textOf = async (): Promise<unknown> =>
    ((await cache.get('/', {})) as { value: { text: string } } | null)?.value.text
  await cache.revalidateTag('prices')
  await nextMillisecond()
  t.is(await textOf(), undefined)
  await cache.revalidateTag(['prices'])
  await cache.set('/', page('old prices'), {})
  t.is(await textOf(), undefined)
  await nextMillisecond()
  await cache.get('/', {})
  await cache.revalidateTag('sports')
  await cache.set('/', page('new prices'), {})
  t.is(await textOf(), 'new prices')
})

test('shareTags() accepts a handler that implements only some methods', async (t) => {
  const entries = new Map<string, unknown>()
  const Sharing = shareTags(
    class {
      async get(key: string): Promise<unknown> {
        return entries.get(key)
      }
      async set(key: string, data: unknown): Promise<void> {
        entries.set(key, data)
      }
    },
  )
  const handler = new Sharing({})
  t.is(await handler.get('page', {}), null)
  await handler.set('page', 'text', {})
  t.is(await handler.get('page', {}), 'text')
  await handler.revalidateTag('prices')
  t.notThrows(() => handler.resetRequestCache())
})
