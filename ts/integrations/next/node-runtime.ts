import { createRequire } from 'node:module'
import { cache } from '../../cache/index.js'
import { type NextUseCacheHandler, nextUseCacheHandler } from '../../cache/next.js'
import { tagsOfProcess } from '../../cache/next-static.js'
import { Cluster } from '../../cluster.js'
import { processMember, whenMemberStarted } from '../../lazy-cluster.js'

export { fileSystemCache, getCluster, setCluster, sharedTags } from '../../cache/next-static.js'
export { isBuild } from '../../first-use.js'

/** The path of `hearsay/next`, for the configuration of Next.js. */
export const handlerPath = (): string => createRequire(import.meta.url).resolve('hearsay/next')

/** If this process's member fails to start, a private one holds the entries until it runs. */
async function privateMember(): Promise<Cluster> {
  const cluster = (await Cluster.start({ bind: '127.0.0.1:0' })).unref()
  whenMemberStarted(() => void cluster.stop())
  return cluster
}

/** The handler of `'use cache'` for the cluster over which tags are shared. Without one, this process keeps its entries for itself. */
export function useCacheHandler(): NextUseCacheHandler {
  return nextUseCacheHandler(async () => {
    const tags = tagsOfProcess()
    await tags.joined()
    const cluster = tags.cluster ?? (await processMember().catch(privateMember))
    return { cluster, pages: cache(cluster, 'next') }
  })
}
