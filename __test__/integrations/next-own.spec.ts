import test from 'ava'
import { type Dates, dated } from '../../ts/cache/next/static.ts'
import { CacheHandler, shareTags, withHearsay } from '../../ts/integrations/next.ts'
import { until } from '../support/until.ts'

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

class EmptyHandler {
  async get(): Promise<unknown> {
    return null
  }
  async set(): Promise<void> {}
  async revalidateTag(): Promise<void> {}
  resetRequestCache(): void {}
}

test('a past revalidation covers the files of a later build, but no page that this process has rendered', async (t) => {
  const manifest = new Map<string, Dates>()
  const cache = new (dated(EmptyHandler, manifest))({})
  const startedAt = Date.now() - process.uptime() * 1_000
  const [revalidatedAt, copiedAt, renderedAt] = [startedAt - 120_000, startedAt - 60_000, Date.now()]
  await nextMillisecond()
  await cache.revalidateTag('expired', undefined, revalidatedAt)
  await cache.revalidateTag('stale', { expire: 3_600 }, revalidatedAt)
  await cache.revalidateTag('stale too long', { expire: 1 }, revalidatedAt)
  /** The tags that Next.js applies to a page with this time: those with a later date that has passed. */
  const tagsAfter = (field: keyof Dates, time: number): string[] =>
    [...manifest].flatMap(([tag, { [field]: date = 0 }]) => (date > time && date <= Date.now() ? [tag] : []))
  t.deepEqual(tagsAfter('expired', copiedAt), ['expired', 'stale too long'])
  t.deepEqual(tagsAfter('stale', copiedAt), ['stale', 'stale too long'])
  t.deepEqual([tagsAfter('expired', renderedAt), tagsAfter('stale', renderedAt)], [[], []])
})

test('a revalidation from after the start of this process keeps its time, and shortens no other', async (t) => {
  const calls: unknown[] = []
  class CustomHandler extends EmptyHandler {
    override async revalidateTag(...given: unknown[]): Promise<void> {
      calls.push(given)
    }
  }
  const at = Date.now()
  const manifest = new Map([['b', { expired: at + 9_000 }]])
  const cache = new (dated(CustomHandler, manifest))({})
  await cache.revalidateTag('a')
  await cache.revalidateTag(['a'], undefined, at)
  await cache.revalidateTag(['b'], { expire: 1 }, at)
  t.deepEqual(calls, [['a', undefined]])
  t.deepEqual([...manifest] as unknown[], [
    ['b', { expired: at + 9_000, stale: at }],
    ['a', { expired: at }],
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
