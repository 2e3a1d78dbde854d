import { createRequire } from 'node:module'
import { cache } from '../../cache/index.js'
import { type NextUseCacheHandler, nextUseCacheHandler } from '../../cache/next.js'
import { tagsOfProcess } from '../../cache/next-static.js'
import { Cluster } from '../../cluster.js'

export { fileSystemCache, getCluster, setCluster, sharedTags } from '../../cache/next-static.js'

/** The path of `hearsay/next`, for the configuration of Next.js. */
export const handlerPath = (): string => createRequire(import.meta.url).resolve('hearsay/next')

/** The handler of `'use cache'` for the cluster over which tags are shared. Without one, this process keeps its entries for itself. */
export function useCacheHandler(): NextUseCacheHandler {
  return nextUseCacheHandler(async () => {
    const tags = tagsOfProcess()
    await tags.joined()
    const cluster = tags.cluster ?? (await Cluster.start({ bind: '127.0.0.1:0' })).unref()
    return { cluster, pages: cache(cluster, 'next') }
  })
}
