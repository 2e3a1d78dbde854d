import { createRequire } from 'node:module'
import { join } from 'node:path'
import type { Cluster } from '../../cluster.ts'
import { BoundedMap } from '../../common/bounded.ts'
import { HearsayError, messageOf } from '../../common/errors.ts'
import { checkVersion, HOSTS } from '../../common/supported.ts'
import { epochMs, performance } from '../../common/timers.ts'
import { isNextBuild } from '../../first-use.ts'
import { limitReporterOf } from '../../internals.ts'
import {
  adoptMember,
  checkProcessOptions,
  configuredOptions,
  currentMember,
  runningMember,
  whenMemberStarted,
} from '../../lazy-cluster.ts'
import { useCacheHandlers } from './handlers.ts'
import { type Durations, SharedTags } from './tags.ts'

/** The `cacheHandler` interface of Next.js. */
export interface NextCacheHandler {
  /** Resolves with the entry of a key, or `null` if there is none. */
  get(key: string, context: object): Promise<unknown>
  /** Stores an entry. */
  set(key: string, data: unknown, context: object): Promise<void>
  /** Marks the entries that have one of these tags as stale or expired. */
  revalidateTag(
    tags: string | string[],
    durations?: { expire?: number | undefined },
    /**
     * When the tags were revalidated, in milliseconds since the Unix epoch. It is set for revalidations from
     * before this instance started, and newer entries stay valid. Without it, all entries with the tags are
     * affected.
     */
    at?: number,
  ): Promise<void>
  /** Clears any per-request cache. */
  resetRequestCache(): void
}

/** A cache handler class, which Next.js instantiates for each request. */
export type NextCacheHandlerClass = new (context: object) => NextCacheHandler

/** A custom cache handler class. All its methods are optional. */
export type OwnCacheHandlerClass = new (context: object) => Partial<NextCacheHandler>

// Key of the `SharedTags` on the global object. It is global because this module can be loaded twice: by
// Next.js as the cache handler, and in the application's bundle.
const SHARED_TAGS_KEY = Symbol.for('hearsay.next')

/** Limit of the two maps that remember when each tag was last revalidated and each entry last looked up. */
const TIMESTAMPS_MAX = 100_000
/** A timestamp matters only while a page renders. Next.js allows this long for a static page. */
const RENDERING_MAX_MS = 60_000
const NEXT_CACHE_DIRECTORY = 'next/dist/server/lib/incremental-cache'
const globals = globalThis as { [SHARED_TAGS_KEY]?: SharedTags }
const globalTags = (): SharedTags => (globals[SHARED_TAGS_KEY] ??= new SharedTags())

/**
 * Returns this process's `SharedTags`, and applies the revalidations of other Next.js instances through
 * `Handler`. The first call starts a cluster member if the environment configures one, except during a build.
 */
export function sharedTags(Handler: OwnCacheHandlerClass, context: object): SharedTags {
  const tags = tagsOfProcess()
  if (!tags.isPublishing) {
    tags.isPublishing = true
    // This handler outlives the request, so it gets none of the request's data.
    const applier = new Handler({ ...context, _requestHeaders: {}, revalidatedTags: [] })
    tags.applyBy(async (tag, durations, at) => applier.revalidateTag?.([tag], durations, at))
  }
  return tags
}

/**
 * Exits the process if the options of its member are rejected. Next.js survives any error that is thrown after
 * its start, and would then serve stale pages or no pages at all.
 */
export function exitIfMisconfigured(): void {
  if (isNextBuild()) return
  try {
    checkProcessOptions(useCacheHandlers.exist)
  } catch (error) {
    process.stderr.write(`hearsay: ${messageOf(error)}\n`)
    process.exit(1)
  }
}

/** Returns this process's `SharedTags`. The first call also starts a cluster member, if one is configured. */
export function tagsOfProcess(): SharedTags {
  if (globals[SHARED_TAGS_KEY] !== undefined) return globals[SHARED_TAGS_KEY]
  checkVersion('next')
  exitIfMisconfigured()
  const tags = globalTags()
  if (!isNextBuild() && configuredOptions() !== undefined) tags.keep(runningMember)
  else {
    tags.settle()
    // A module that Next.js loads later may still configure a member.
    whenMemberStarted(shareTagsOver)
  }
  return tags
}

/**
 * Lets the `'use cache'` handler revalidate static pages on other instances too. Its cluster is used for
 * that, unless the static pages already have one. Returns a function that publishes revalidated tags.
 */
export function shareStaticPageTags(
  cluster: Cluster,
): (tags: readonly string[], durations: Durations | undefined) => Promise<void> {
  const tags = globalTags()
  if (!tags.applied) {
    const Handler = fileSystemCache()
    const applier = new Handler({ revalidatedTags: [] })
    tags.applyBy((tag, durations, at) => applier.revalidateTag([tag], durations, at))
  }
  if (!tags.ownsMember && tags.cluster === undefined) shareTagsOver(cluster)
  // If hearsay's `cacheHandler` is installed, that handler already publishes the revalidated tags.
  return async (names, durations) => {
    if (!tags.isPublishing) await tags.publish(names, durations)
  }
}

/** Shares tags over this cluster, and makes it the member that `lazyCluster` returns. */
export function setCluster(cluster: Cluster): void {
  shareTagsOver(cluster)
  adoptMember(cluster)
}

function shareTagsOver(cluster: Cluster): void {
  const tags = globalTags()
  if (tags.cluster === cluster) return
  tags.follow(cluster).catch((error) => {
    process.emitWarning(`revalidated tags are no longer shared: ${messageOf(error)}`, 'HearsayWarning')
  })
}

/**
 * Returns the cluster over which revalidated tags are shared. Falls back to this process's member, because
 * the first request can arrive while that member is still starting.
 */
export async function getCluster(): Promise<Cluster | undefined> {
  return globals[SHARED_TAGS_KEY]?.cluster ?? currentMember()
}

/** Loads the default cache of Next.js, which uses memory and the files of the build. */
export function fileSystemCache(): NextCacheHandlerClass {
  checkVersion('next')
  const path = `${NEXT_CACHE_DIRECTORY}/file-system-cache`
  let cause: unknown
  // With linked packages, as in a workspace, Next.js resolves only from the application's directory.
  for (const from of [import.meta.url, join(process.cwd(), 'package.json')]) {
    try {
      const require = createRequire(from)
      const found = require(path).default
      if (typeof found?.prototype?.revalidateTag !== 'function') continue
      return dated(found, require(`${NEXT_CACHE_DIRECTORY}/tags-manifest.external`).tagsManifest)
    } catch (error) {
      cause ??= error
    }
  }
  const [from, below] = HOSTS.next.versions
  const text = `hearsay/next supports next >=${from} <${below}, which has ${path}`
  throw new HearsayError('ERR_HEARSAY_VERSION', text, { cause })
}

/** When the entries with a tag became stale, and when they expire, in milliseconds since 1970. */
export interface Dates {
  stale?: number
  expired?: number
}

/** The fields of a Next.js cache entry that are read here. */
interface NextEntry {
  lastModified?: number
  value?: unknown
}

/** The tags of a page or of a cached `fetch`. */
function tagsOf(value: unknown, context: object): string[] {
  const { headers, tags = [] } = (value ?? {}) as { headers?: Record<string, unknown>; tags?: string[] }
  const header = headers?.['x-next-cache-tags']
  const { tags: more = [] } = context as { tags?: string[] }
  return [...(typeof header === 'string' ? header.split(',') : []), ...tags, ...more]
}

function reportEvicted(timestamp: number): void {
  const cluster = globals[SHARED_TAGS_KEY]?.cluster
  if (cluster !== undefined && performance.now() - timestamp < RENDERING_MAX_MS)
    limitReporterOf(cluster)('recent Next.js lookups or revalidations', TIMESTAMPS_MAX)
}

/**
 * Extends a Next.js cache in two ways.
 *
 * It accepts revalidations with a past time, whereas the base class always uses the current time. It also
 * discards a page whose tags were revalidated during rendering: Next.js would timestamp that page at the end
 * of rendering, and serve old data until the next revalidation.
 */
export function dated(
  Cache: NextCacheHandlerClass,
  manifest: Map<string, Dates> | undefined,
): NextCacheHandlerClass {
  /** When each tag was last revalidated here, by `performance.now()`. */
  const revalidated = new BoundedMap<string, number>(TIMESTAMPS_MAX, { evicted: reportEvicted })
  /**
   * When each entry was last looked up. While an entry is stale or missing (`isOld`), the time of the first
   * lookup is kept, because that lookup started the rendering.
   */
  const lookups = new BoundedMap<string, { at: number; isOld: boolean }>(TIMESTAMPS_MAX, {
    evicted: ({ at }) => reportEvicted(at),
  })

  return class extends Cache {
    override async get(key: string, context: object): Promise<unknown> {
      const at = performance.now()
      const found = (await super.get(key, context)) as NextEntry | null | undefined
      const since = found?.lastModified ?? 0
      const isOld =
        !found || tagsOf(found.value, context).some((tag) => (manifest?.get(tag)?.stale ?? 0) > since)
      if (!isOld || !lookups.get(key)?.isOld) lookups.set(key, { at, isOld })
      return found
    }

    override async set(key: string, data: unknown, context: object): Promise<void> {
      const began = lookups.get(key)?.at ?? performance.now()
      lookups.delete(key)
      if (tagsOf(data, context).some((tag) => (revalidated.get(tag) ?? 0) > began)) return
      await super.set(key, data, context)
    }

    override async revalidateTag(tags: string | string[], durations?: Durations, at?: number): Promise<void> {
      for (const tag of [tags].flat()) revalidated.set(tag, performance.now())
      if (at === undefined || manifest === undefined) return super.revalidateTag(tags, durations)
      // A past revalidation covers all pages from before this process. Their file times do not show the age of their
      // data, because a build can be copied, or reuse the cached data of an earlier build.
      const startedAt = epochMs() - performance.now()
      const later = (one: number | undefined, other: number): number => Math.max(one ?? 0, other, startedAt)
      for (const tag of [tags].flat()) {
        const dates = manifest.get(tag) ?? {}
        const next: Dates = { ...dates }
        if (durations !== undefined) next.stale = later(dates.stale, at)
        if (durations === undefined) next.expired = later(dates.expired, at)
        else if (durations.expire !== undefined)
          next.expired = later(dates.expired, at + durations.expire * 1_000)
        manifest.set(tag, next)
      }
    }
  }
}
