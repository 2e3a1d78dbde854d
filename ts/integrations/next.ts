/**
 * Next.js: applies `revalidateTag`, `updateTag` and `revalidatePath` on every instance.
 *
 * @packageDocumentation
 */
import type { ClusterSource } from '../any-cluster.ts'
import type { NextCacheHandler, NextCacheHandlerClass, OwnCacheHandlerClass } from '../cache/next/static.ts'
import type { SharedTags } from '../cache/next/tags.ts'
import type { NextEntry, NextUseCacheHandler } from '../cache/next/use-cache.ts'
import type { Cluster } from '../cluster.ts'

export type { NextCacheHandler, NextCacheHandlerClass, OwnCacheHandlerClass } from '../cache/next/static.ts'

/**
 * Loads the code that needs Node.js. Next.js also bundles this file for its edge runtime, where it inlines
 * `NEXT_RUNTIME` and drops the import as dead code.
 */
const loadNodeRuntime = (): Promise<typeof import('./next/node-runtime.ts')> | undefined =>
  process.env.NEXT_RUNTIME === 'edge' ? undefined : import('./next/node-runtime.ts')

// The standalone output never calls `withHearsay`, but loads this file as its cache handler when it starts.
const standaloneConfig = process.env.__NEXT_PRIVATE_STANDALONE_CONFIG
if (standaloneConfig)
  void loadNodeRuntime()?.then((node) => node.checkEnvironmentAtStart(JSON.parse(standaloneConfig).distDir))

/**
 * Shares revalidations over your own cluster, instead of one configured by environment variables.
 *
 * Call it before the first request, in `register` of `instrumentation.js`. A function, such as a
 * `lazyCluster`, is called immediately, except during a build.
 */
export async function setCluster(cluster: ClusterSource<Cluster>): Promise<void> {
  const node = await loadNodeRuntime()
  if (typeof cluster !== 'function') node?.setCluster(cluster)
  else if (node?.isNextBuild() === false) node.setCluster(await cluster())
}

/**
 * Resolves with the cluster that shares revalidations, and waits if it is starting. Resolves with `undefined`
 * if there is none.
 */
export async function getCluster(): Promise<Cluster | undefined> {
  return (await loadNodeRuntime())?.getCluster()
}

/** Settles when all `'use cache'` revalidations so far have replicated to the other instances. */
let pendingUpdates: Promise<unknown> = Promise.resolve()

/** Wraps a custom cache handler class, so that its revalidations reach all instances. */
export function shareTags(Handler: OwnCacheHandlerClass): NextCacheHandlerClass {
  return class SharingCacheHandler implements NextCacheHandler {
    readonly #handler: Partial<NextCacheHandler>
    readonly #tags: Promise<SharedTags | undefined>

    constructor(context: object) {
      this.#handler = new Handler(context)
      this.#tags = Promise.resolve(loadNodeRuntime()).then((node) => node?.sharedTags(Handler, context))
    }

    async get(key: string, context: object): Promise<unknown> {
      await (await this.#tags)?.joined()
      return (await this.#handler.get?.(key, context)) ?? null
    }

    async set(key: string, data: unknown, context: object): Promise<void> {
      await this.#handler.set?.(key, data, context)
    }

    async revalidateTag(tags: string | string[], durations?: { expire?: number | undefined }): Promise<void> {
      // Publish the tags only after the `'use cache'` revalidations that Next.js started just before this
      // call. Other instances re-render static pages as soon as they receive a tag, and must not use stale
      // `'use cache'` entries for that.
      const before = pendingUpdates
      await this.#handler.revalidateTag?.(tags, durations)
      await before
      await (await this.#tags)?.publish([tags].flat(), durations)
    }

    resetRequestCache(): void {
      this.#handler.resetRequestCache?.()
    }
  }
}

/** The fields of the Next.js configuration that {@link withHearsay} changes. */
export interface NextConfig {
  /** Packages that are not bundled. */
  serverExternalPackages?: string[] | undefined
  /** The handlers of `'use cache'`. */
  // biome-ignore lint/suspicious/noExplicitAny: as Next.js declares it
  cacheHandlers?: any
  // biome-ignore lint/suspicious/noExplicitAny: all other options pass through unchanged
  [option: string]: any
}

/** A Next.js configuration, a promise of one, or a function that returns either. */
export type NextConfigSource =
  | NextConfig
  | Promise<NextConfig>
  // biome-ignore lint/suspicious/noExplicitAny: Next.js passes the phase and the default configuration
  | ((...given: any[]) => NextConfig | Promise<NextConfig>)

/**
 * Wraps a Next.js configuration, so that all instances share `'use cache'` entries and revalidations.
 *
 * Revalidations also apply to static pages. Your own `cacheHandler` and `cacheHandlers` are preserved.
 *
 * It sets `cacheHandler` and `cacheHandlers.default` to `hearsay/next`, and adds hearsay to
 * `serverExternalPackages`. With `images.customCacheHandler`, optimized images are not cached.
 *
 * @example
 * ```ts
 * // next.config.mjs
 * import { withHearsay } from 'hearsay/next'
 *
 * export default withHearsay({ cacheComponents: true })
 * ```
 */
export function withHearsay(config: NextConfigSource = {}): (...given: unknown[]) => Promise<NextConfig> {
  return async (...given) => {
    const own = await (typeof config === 'function' ? config(...given) : config)
    const node = await loadNodeRuntime()
    // The application's own `'use cache'` handler can configure the member.
    if (given[0] === 'phase-production-server' && own.cacheHandlers?.default === undefined)
      node?.checkEnvironmentAtStart(own.distDir)
    const handler = node?.handlerPath()
    const external = [...(own.serverExternalPackages ?? []), ...(node?.importNames() ?? [])]
    return {
      ...own,
      cacheHandler: own.cacheHandler ?? handler,
      cacheHandlers: { default: handler, ...own.cacheHandlers },
      serverExternalPackages: [...new Set(external)],
    }
  }
}

let SharingHandler: NextCacheHandlerClass | undefined
let useCache: Promise<NextUseCacheHandler | undefined> | undefined

/**
 * Loads the `'use cache'` handler for this process's cluster. Resolves with undefined in the edge runtime.
 */
function loadUseCacheHandler(): Promise<NextUseCacheHandler | undefined> {
  useCache ??= Promise.resolve(loadNodeRuntime()).then((node) => node?.useCacheHandler())
  return useCache
}

/**
 * The Next.js cache with cluster-wide revalidation, for `cacheHandler: require.resolve('hearsay/next')`.
 *
 * Its static methods are the `'use cache'` handler that {@link withHearsay} puts in `cacheHandlers`.
 */
export class CacheHandler implements NextCacheHandler {
  /** Resolves with a `'use cache'` entry, or `undefined` if there is none. */
  static async get(key: string, softTags: string[]): Promise<NextEntry | undefined> {
    return (await loadUseCacheHandler())?.get(key, softTags)
  }

  /** Stores a `'use cache'` entry that may still be rendering. */
  static async set(key: string, entry: Promise<NextEntry>): Promise<void> {
    await (await loadUseCacheHandler())?.set(key, entry)
  }

  /** Starts this process's member, unless it is already running. */
  static async refreshTags(): Promise<void> {
    await (await loadUseCacheHandler())?.refreshTags()
  }

  /**
   * Resolves with the latest revalidation time of these tags, in milliseconds since the Unix epoch, or 0 if
   * there was none.
   */
  static async getExpiration(tags: string[]): Promise<number> {
    return (await (await loadUseCacheHandler())?.getExpiration(tags)) ?? 0
  }

  /** Revalidates tags on all instances. */
  static async updateTags(tags: string[], durations?: { expire?: number | undefined }): Promise<void> {
    const updating = loadUseCacheHandler().then((handler) => handler?.updateTags(tags, durations))
    pendingUpdates = Promise.allSettled([pendingUpdates, updating])
    await updating
  }

  /**
   * The handler that all calls are forwarded to. It resolves to undefined in the edge runtime, where Next.js
   * has no built-in cache either.
   */
  readonly #handler: Promise<NextCacheHandler | undefined>

  /** Called by Next.js. */
  constructor(context: object) {
    this.#handler = Promise.resolve(loadNodeRuntime()).then((node) => {
      if (node === undefined) return undefined
      SharingHandler ??= shareTags(node.fileSystemCache())
      return new SharingHandler(context)
    })
  }

  /** Resolves with the entry of a key, or `null` if there is none. */
  async get(key: string, context: object): Promise<unknown> {
    return (await this.#handler)?.get(key, context) ?? null
  }

  /** Stores an entry. */
  async set(key: string, data: unknown, context: object): Promise<void> {
    await (await this.#handler)?.set(key, data, context)
  }

  /** Marks the entries that have one of these tags as stale or expired, on every instance. */
  async revalidateTag(tags: string | string[], durations?: { expire?: number | undefined }): Promise<void> {
    await (await this.#handler)?.revalidateTag(tags, durations)
  }

  /** Does nothing, because this handler has no per-request cache. */
  resetRequestCache(): void {}
}

export default CacheHandler
