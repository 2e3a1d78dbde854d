// An instance of an application whose cache handler shares its tags, without Next.js around it.

import type { NextCacheHandler } from '../../ts/cache/next-static.js'
import { Cluster } from '../../ts/index.js'
import { CacheHandler, getCluster, setCluster, shareTags } from '../../ts/integrations/next.js'
import { serve } from '../support/process.js'

const pages = new Map<string, { tags: string[]; text: string; madeAt: number }>()
const heard: unknown[] = []
/** Whether `'use cache'` had its part of a tag when its static pages were to be rendered anew. */
const known: boolean[] = []

/** As the one of Next.js: made for each request, with a store that they share. */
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
const Sharing = shareTags(Handler)
if (process.env.OWN_CLUSTER) setCluster(await Cluster.start({ seeds: [process.env.OWN_CLUSTER] }))
serve({
  get: (key: string) => new Sharing({}).get(key, {}),
  set: (key: string, text: string, tags: string[]) => new Sharing({}).set(key, text, { tags }),
  revalidate: (tags: string[], durations?: { expire?: number }) =>
    new Sharing({}).revalidateTag(tags, durations),
  /** As Next.js does it with `withHearsay`. */
  revalidateAll: (tags: string[]) =>
    Promise.all([CacheHandler.updateTags(tags), new Sharing({}).revalidateTag(tags)]),
  heard: () => heard,
  known: () => known,
  address: async () => (await getCluster())?.self.address,
  members: async () => (await getCluster())?.members().length,
  liveness: async (name: string) => (await getCluster())?.member(name)?.liveness,
  asked: () => new Promise((resolve) => process.once('SIGTERM', resolve)),
  exit: () => void setImmediate(() => process.exit(0)),
})
