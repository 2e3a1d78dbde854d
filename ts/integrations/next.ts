/**
 * Next.js: `revalidateTag`, `updateTag` and `revalidatePath` act on every instance, not only on the one that ran them.
 *
 * @packageDocumentation
 */
import type { NextEntry, NextUseCacheHandler } from '../cache/next.js'
import type { NextCacheHandler, NextCacheHandlerClass, OwnCacheHandlerClass } from '../cache/next-static.js'
import type { SharedTags } from '../cache/next-tags.js'
import type { Cluster } from '../cluster.js'

export type { NextCacheHandler, NextCacheHandlerClass, OwnCacheHandlerClass } from '../cache/next-static.js'

/**
 * Loads all that needs Node.js. Next.js compiles this file also into bundles for its edge runtime: there it replaces the variable by a
 * constant, and so drops the import.
 */
const onNode = (): Promise<typeof import('./next/node-runtime.js')> | undefined =>
  process.env.NEXT_RUNTIME === 'edge' ? undefined : import('./next/node-runtime.js')

/**
 * Shares tags over the application's own cluster, in place of one that the environment describes. Call it before the first request: in
 * `register` of `instrumentation.js`.
 */
export async function setCluster(cluster: Cluster): Promise<void> {
  ;(await onNode())?.setCluster(cluster)
}

/** The cluster over which tags are shared; undefined before its start, and if there is none. */
export async function getCluster(): Promise<Cluster | undefined> {
  return (await onNode())?.getCluster()
}

/** Settled once all instances know what has been revalidated for `'use cache'`. */
let updated: Promise<unknown> = Promise.resolve()

/** Adds sharing to a cache handler of your own: `module.exports = shareTags(MyCacheHandler)`. */
export function shareTags(Handler: OwnCacheHandlerClass): NextCacheHandlerClass {
  return class SharingCacheHandler implements NextCacheHandler {
    readonly #handler: Partial<NextCacheHandler>
    readonly #tags: Promise<SharedTags | undefined>

    constructor(context: object) {
      this.#handler = new Handler(context)
      this.#tags = Promise.resolve(onNode()).then((node) => node?.sharedTags(Handler, context))
    }

    async get(key: string, context: object): Promise<unknown> {
      await (await this.#tags)?.joined()
      return (await this.#handler.get?.(key, context)) ?? null
    }

    async set(key: string, data: unknown, context: object): Promise<void> {
      await this.#handler.set?.(key, data, context)
    }

    async revalidateTag(tags: string | string[], durations?: { expire?: number | undefined }): Promise<void> {
      // Next.js calls `updateTags` before. The others render their static pages anew as soon as they hear of a tag, and must not take old entries.
      const before = updated
      await this.#handler.revalidateTag?.(tags, durations)
      await before
      await (await this.#tags)?.publish([tags].flat(), durations)
    }

    resetRequestCache(): void {
      this.#handler.resetRequestCache?.()
    }
  }
}

/** The configuration of Next.js, as far as {@link withHearsay} changes it. */
export interface NextConfig {
  /** Packages that are not bundled. */
  serverExternalPackages?: string[] | undefined
  /** The handlers of `'use cache'`. */
  // biome-ignore lint/suspicious/noExplicitAny: as Next.js declares it
  cacheHandlers?: any
  // biome-ignore lint/suspicious/noExplicitAny: everything else goes through as it is
  [option: string]: any
}

/** A configuration of Next.js, or the function that gives one. */
// biome-ignore lint/suspicious/noExplicitAny: Next.js gives the phase, and the default configuration
export type NextConfigSource = NextConfig | ((...given: any[]) => NextConfig | Promise<NextConfig>)

/**
 * Wraps the configuration in `next.config.js`, and does all that is needed: `export default withHearsay({ cacheComponents: true })`. What
 * `'use cache'` keeps is then shared by all instances, and a revalidation on one acts on all, also for static pages. A
 * `cacheHandler` and `cacheHandlers` of your own stay.
 */
export function withHearsay(config: NextConfigSource = {}): (...given: unknown[]) => Promise<NextConfig> {
  return async (...given) => {
    const own = typeof config === 'function' ? await config(...given) : config
    const handler = (await onNode())?.handlerPath()
    return {
      ...own,
      cacheHandler: own.cacheHandler ?? handler,
      cacheHandlers: { default: handler, ...own.cacheHandlers },
      serverExternalPackages: [...new Set([...(own.serverExternalPackages ?? []), 'hearsay'])],
    }
  }
}

let Sharing: NextCacheHandlerClass | undefined
let useCache: Promise<NextUseCacheHandler | undefined> | undefined

/** The handler of `'use cache'` on the cluster of this process; undefined in the edge runtime. */
function usingCache(): Promise<NextUseCacheHandler | undefined> {
  useCache ??= Promise.resolve(onNode()).then((node) => node?.useCacheHandler())
  return useCache
}

/**
 * The cache of Next.js with shared tags: `cacheHandler: require.resolve('hearsay/next')` in `next.config.js`. The class itself is a handler
 * for `'use cache'`, which {@link withHearsay} names in `cacheHandlers`.
 */
export class CacheHandler implements NextCacheHandler {
  /** The entry of a key of `'use cache'`. */
  static async get(key: string, softTags: string[]): Promise<NextEntry | undefined> {
    return (await usingCache())?.get(key, softTags)
  }

  /** Keeps an entry that is still being rendered. */
  static async set(key: string, entry: Promise<NextEntry>): Promise<void> {
    await (await usingCache())?.set(key, entry)
  }

  /** Starts the member of this process, if it does not run yet. */
  static async refreshTags(): Promise<void> {
    await (await usingCache())?.refreshTags()
  }

  /** When one of the tags was last revalidated, in milliseconds; 0: never. */
  static async getExpiration(tags: string[]): Promise<number> {
    return (await (await usingCache())?.getExpiration(tags)) ?? 0
  }

  /** Revalidates tags on all instances. */
  static async updateTags(tags: string[], durations?: { expire?: number | undefined }): Promise<void> {
    const updating = usingCache().then((handler) => handler?.updateTags(tags, durations))
    updated = Promise.allSettled([updated, updating])
    await updating
  }

  /** Resolves with undefined in the edge runtime, for which Next.js has no cache of its own either. */
  readonly #handler: Promise<NextCacheHandler | undefined>

  /** Called by Next.js. */
  constructor(context: object) {
    this.#handler = Promise.resolve(onNode()).then((node) => {
      if (node === undefined) return undefined
      Sharing ??= shareTags(node.fileSystemCache())
      return new Sharing(context)
    })
  }

  /** The entry of a key, null if there is none. */
  async get(key: string, context: object): Promise<unknown> {
    return (await this.#handler)?.get(key, context) ?? null
  }

  /** Keeps an entry. */
  async set(key: string, data: unknown, context: object): Promise<void> {
    await (await this.#handler)?.set(key, data, context)
  }

  /** Marks the entries that have one of these tags as stale or expired, on every instance. */
  async revalidateTag(tags: string | string[], durations?: { expire?: number | undefined }): Promise<void> {
    await (await this.#handler)?.revalidateTag(tags, durations)
  }

  /** Does nothing: this handler keeps nothing for single requests. */
  resetRequestCache(): void {}
}

export default CacheHandler
