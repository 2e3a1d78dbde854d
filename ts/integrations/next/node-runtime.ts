import { existsSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { cache } from '../../cache/index.ts'
import { exitIfMisconfigured, tagsOfProcess } from '../../cache/next/static.ts'
import { type NextUseCacheHandler, nextUseCacheHandler } from '../../cache/next/use-cache.ts'
import { Cluster } from '../../cluster.ts'
import { findInstallation, manifestOf } from '../../installation.ts'
import { processMember, runningMember, whenMemberStarted } from '../../lazy-cluster.ts'
import { configuresMember } from '../../options/environment.ts'

export { fileSystemCache, getCluster, setCluster, sharedTags } from '../../cache/next/static.ts'
export { isNextBuild } from '../../first-use.ts'
export { importNames } from '../../installation.ts'

/** Whether the build is found, and has no `instrumentation.js`. `next start DIRECTORY` has it elsewhere. */
const lacksInstrumentation = (distDir: string): boolean =>
  existsSync(join(distDir, 'BUILD_ID')) && !existsSync(join(distDir, 'server', 'instrumentation.js'))

/**
 * Exits a starting server whose environment configures a member that cannot start. If the application may still
 * configure its own member, mistakes show only at the first request.
 */
export function checkEnvironmentAtStart(distDir = '.next'): void {
  if (configuresMember() && lacksInstrumentation(distDir)) exitIfMisconfigured()
}

/** Resolves the path of `hearsay/next`, for the Next.js configuration. */
export function handlerPath(): string {
  const root = findInstallation()
  const { name = 'hearsay' } = root === undefined ? {} : manifestOf(root)
  return createRequire(join(root ?? process.cwd(), 'package.json')).resolve(`${name}/next`)
}

/**
 * Starts a standalone member on the loopback interface, to hold cache entries when the process's regular
 * member has failed to start. The standalone member stops once the regular member is running.
 */
async function startFallbackMember(): Promise<Cluster> {
  const cluster = (await Cluster.start({ bind: '127.0.0.1:0' })).unref()
  whenMemberStarted(() => void cluster.stop())
  return cluster
}

/**
 * Creates the `'use cache'` handler, which stores its entries in the cluster that shares tag revalidations.
 * If there is no such cluster, the entries stay in this process.
 */
export function useCacheHandler(): NextUseCacheHandler {
  // Check the options first, because an existing handler counts as the application's own configuration.
  const tags = tagsOfProcess()
  return nextUseCacheHandler(async () => {
    await tags.joined()
    // Replace a stopped member now, so that no revalidation fails. The application's own member stays stopped.
    const start = tags.ownsMember ? runningMember : processMember
    const cluster = tags.cluster ?? (await start().catch(startFallbackMember))
    return { cluster, pages: cache(cluster, 'next') }
  })
}
