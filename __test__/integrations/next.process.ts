// An application instance with a tag-sharing cache handler, but without Next.js itself.

import type { NextCacheHandler } from '../../ts/cache/next/static.ts'
import { nextUseCacheHandler } from '../../ts/cache/next/use-cache.ts'
import { Cluster, type ClusterOptions, lazyCluster } from '../../ts/index.ts'
import { CacheHandler, getCluster, setCluster, shareTags, withHearsay } from '../../ts/integrations/next.ts'
import { answer } from '../support/calls.mjs'

const pages = new Map<string, { tags: string[]; text: string; madeAt: number }>()
const heard: unknown[] = []
/** For each revalidation of static pages: whether `'use cache'` had already received the tags. */
const known: boolean[] = []

/** Like the Next.js handler, it is created for each request, and all instances share one store. */
class Handler implements NextCacheHandler {
  async get(key: string): Promise<unknown> {
    return pages.get(key)?.text ?? null
  }
  async set(key: string, text: unknown, { tags }: { tags?: string[] }): Promise<void> {
    pages.set(key, { tags: tags ?? [], text: String(text), madeAt: Date.now() })
  }
  async revalidateTag(
    tags: string | string[],
    durations?: object,
    at = Number.POSITIVE_INFINITY,
  ): Promise<void> {
    heard.push([tags, durations ?? null])
    const useCache = (await getCluster())?.namespace('next-use-cache', { codec: 'json' })
    known.push([tags].flat().every((tag) => useCache?.state.has(tag) ?? false))
    for (const [key, page] of pages) {
      if (page.madeAt <= at && page.tags.some((tag) => tags.includes(tag))) pages.delete(key)
    }
  }
  resetRequestCache(): void {}
}

pages.set('/prices', { tags: ['prices'], text: 'as built', madeAt: Number(process.env.BUILT_AT ?? 0) })
// The application registers its handler before hearsay does.
const asked = process.env.HANDLES_SIGTERM && new Promise((resolve) => process.once('SIGTERM', resolve))
const Sharing = shareTags(Handler)
if (process.env.OWN_CLUSTER) setCluster(await Cluster.start({ seeds: [process.env.OWN_CLUSTER] }))
answer({
  get: (key: string) => new Sharing({}).get(key, {}),
  set: (key: string, text: string, tags: string[]) => new Sharing({}).set(key, text, { tags }),
  revalidate: (tags: string[], durations?: { expire?: number }) =>
    new Sharing({}).revalidateTag(tags, durations),
  /** Makes the calls that Next.js makes under `withHearsay`. */
  revalidateAll: (tags: string[]) =>
    Promise.all([CacheHandler.updateTags(tags), new Sharing({}).revalidateTag(tags)]),
  configure: async (phase: string, config?: object) => Object.keys(await withHearsay(config)(phase)),
  /** Does what `instrumentation.js` does. */
  register: (options: ClusterOptions) => setCluster(lazyCluster(options)),
  /** Creates a `'use cache'` handler whose cluster is still starting. */
  createHandler: () => void nextUseCacheHandler(() => new Promise(() => {})),
  refreshTags: () => CacheHandler.refreshTags(),
  heard: () => heard,
  known: () => known,
  address: async () => (await getCluster())?.self.address,
  members: async () => (await getCluster())?.members().length,
  liveness: async (name: string) => (await getCluster())?.member(name)?.liveness,
  asked: () => asked,
  exit: () => void setImmediate(() => process.exit(0)),
})
