import { spreadToAll, untilSynced } from '../../any-cluster.ts'
import type { Cluster } from '../../cluster.ts'
import { attempt, codeOf } from '../../common/errors.ts'
import { nameOf } from '../../common/hashed-names.ts'
import { classifyFailure, isUnanswered } from '../../common/peer-failure.ts'
import { isAnything, isNumber, optional, recordOf } from '../../common/shapes.ts'
import { monotonicEpochMs, setImmediate } from '../../common/timers.ts'
import { isNextBuild } from '../../first-use.ts'
import { fallbacksOf, roundTripsOf } from '../../internals.ts'
import { Inbound } from '../../messages/inbound.ts'
import type { Namespace } from '../../namespace.ts'
import { leaveAtExit } from '../../operation/leave-now.ts'
import type { Cache, CacheCluster } from '../types.ts'
import { useCacheHandlers } from './handlers.ts'
import { finiteSeconds } from './seconds.ts'

const SECOND_MS = 1_000
/** Maximum TTL of tags and entries: 30 days. */
const CACHE_TTL_MAX_MS = 30 * 86_400 * SECOND_MS
/** Topic on which an instance requests the current time of another instance. */
const CLOCK_TOPIC = 'clock'
/** How long a revalidation waits for the clocks of other instances. */
const CLOCK_TIMEOUT_MS = 500

// Next.js timestamps entries with `monotonicEpochMs`, so all times in this file come from that clock.

/**
 * A `'use cache'` entry. `timestamp` is in milliseconds since the Unix epoch, and the durations are in
 * seconds from then.
 */
export interface NextEntry {
  value: ReadableStream<Uint8Array>
  tags: string[]
  stale: number
  timestamp: number
  expire: number
  revalidate: number
}

/** The interface of an entry in `cacheHandlers` of Next.js 16. */
export interface NextUseCacheHandler {
  /** Resolves with the entry of a key, or `undefined` if there is none. */
  get(key: string, softTags: string[]): Promise<NextEntry | undefined>
  /** Stores an entry that may still be rendering. */
  set(key: string, entry: Promise<NextEntry>): Promise<void>
  /** Does nothing, because tags replicate in the background. */
  refreshTags(): Promise<void>
  /**
   * Resolves with the latest revalidation time of these tags, in milliseconds since the Unix epoch, or 0 if
   * there was none.
   */
  getExpiration(tags: string[]): Promise<number>
  /**
   * Revalidates tags on all instances.
   *
   * Their entries expire immediately. With `durations`, they become stale immediately and expire after
   * `expire` seconds.
   */
  updateTags(tags: string[], durations?: { expire?: number | undefined }): Promise<void>
}

interface StoredEntry extends Omit<NextEntry, 'value'> {
  /** The bytes of the value, as Latin-1. */
  body: string
}

/**
 * A tag's revalidation. Entries created before these times are stale or expired. Times are in milliseconds
 * since the Unix epoch.
 */
interface Tag {
  staleAt?: number
  expiredAt?: number
  /**
   * Set if the entries expire immediately. `expiredAt` alone cannot express that, because it comes from the
   * fastest clock in the cluster and may be in the future here.
   */
  isOver?: boolean
}

const isTag = recordOf<Tag>({ staleAt: optional(isNumber), expiredAt: optional(isNumber) })

/** The cluster and cache that {@link nextUseCacheHandler} uses. */
export interface NextCacheParts {
  /** The cluster that replicates the revalidation times of tags. */
  cluster: CacheCluster
  /** The cache for rendered entries. */
  pages: Cache<unknown>
}

/** The handler's state once its cluster is running. */
interface HandlerState extends NextCacheParts {
  tags: Namespace
  inbound: Inbound
  /**
   * Resolves with the time on the fastest clock in the cluster. A revalidation needs that time to cover all
   * existing entries, because each instance timestamps entries with its own clock.
   */
  latestClock(): Promise<number>
  /** Publishes revalidated tags to the other instances, for their static pages. */
  publish(tags: readonly string[], durations: { expire?: number | undefined } | undefined): Promise<void>
}

const hasStopped = (cluster: CacheCluster): boolean => attempt(() => cluster.size) === undefined

async function createHandlerState(parts: NextCacheParts | undefined): Promise<HandlerState | undefined> {
  if (parts === undefined) return undefined
  const { cluster, pages } = parts
  // Next.js exits right after its last request, so transfer the cached pages to other members during the
  // exit.
  leaveAtExit(cluster)
  const tags = cluster.namespace('next-use-cache', { codec: 'json' })
  const inbound = new Inbound(tags)
  // This throws if another handler in this process already responds, which is fine.
  attempt(() => inbound.respond(CLOCK_TOPIC, isAnything, () => monotonicEpochMs()))
  const latestClock = async (): Promise<number> => {
    const others = cluster.members({ liveness: 'alive' }).filter(({ name }) => name !== cluster.self.name)
    const clocks = others.map(({ name }) => {
      const timeoutMs = roundTripsOf(cluster).timeoutMs(CLOCK_TIMEOUT_MS, { member: name })
      return inbound.request(name, CLOCK_TOPIC, null, isNumber, { timeoutMs }).catch((error) => {
        if (isUnanswered(classifyFailure(error))) fallbacksOf(cluster).record('next', name)
        return 0
      })
    })
    return Math.max(monotonicEpochMs(), ...(await Promise.all(clocks)))
  }
  let publish: HandlerState['publish'] = async () => {}
  try {
    const { shareStaticPageTags } = await import('./static.ts')
    publish = shareStaticPageTags(cluster as Cluster)
  } catch {
    // Outside of Next.js there are no static pages.
  }
  return { cluster, pages, tags, inbound, latestClock, publish }
}

/** Returns a getter of the handler's state, which calls `open` again after a failure or a stop of the cluster. */
function stateOnDemand(
  open: () => Promise<NextCacheParts | undefined>,
): () => Promise<HandlerState | undefined> {
  let opened: Promise<HandlerState | undefined> | undefined
  return async (): Promise<HandlerState | undefined> => {
    const before = opened
    if (before !== undefined) {
      const held = await before
      if (held === undefined || !hasStopped(held.cluster)) return held
      if (opened === before) opened = undefined
      else if (opened !== undefined) return opened
    }
    const opening = isNextBuild() ? Promise.resolve(undefined) : open().then(createHandlerState)
    opened = opening
    // After a failure, let the next request try again.
    opening.catch(() => {
      if (opened === opening) opened = undefined
    })
    return opening
  }
}

/** After a failed read, Next.js can leave all later requests for that page waiting. */
function missIfStopped(error: unknown): undefined {
  if (codeOf(error) !== 'ERR_HEARSAY_STOPPED') throw error
}

/** Waits until an entry has rendered. Resolves with undefined if it expires immediately. */
async function toStoredEntry(coming: Promise<NextEntry>): Promise<StoredEntry | undefined> {
  const { value, ...entry } = await coming
  const pieces: Uint8Array[] = []
  for await (const piece of value as unknown as AsyncIterable<Uint8Array>) pieces.push(piece)
  if (entry.expire <= 0) return undefined
  for (const name of ['stale', 'revalidate', 'expire'] as const) entry[name] &&= finiteSeconds(entry[name])
  return { ...entry, body: Buffer.concat(pieces).toString('latin1') }
}

function toNextEntry({ body, ...entry }: StoredEntry, isStale: boolean): NextEntry {
  return {
    ...entry,
    revalidate: isStale ? -1 : entry.revalidate,
    value: new ReadableStream({
      start(stream) {
        stream.enqueue(new Uint8Array(Buffer.from(body, 'latin1')))
        stream.close()
      },
    }),
  }
}

/** The latest time at which one of these tags made its entries stale or expired; 0 if none has. */
function latestRevalidation(
  inbound: Inbound,
  names: readonly string[],
  what: 'staleAt' | 'expiredAt',
): number {
  const now = monotonicEpochMs()
  const times = names.map((name) => {
    const tag = inbound.get(nameOf(name), isTag) ?? {}
    const at = tag[what] ?? 0
    return at <= now || what === 'staleAt' || tag.isOver ? at : 0
  })
  return Math.max(0, ...times)
}

/** Converts the `durations` of `updateTags` to times. */
function revalidationAt(now: number, durations: { expire?: number | undefined } | undefined): Tag {
  if (durations === undefined) return { expiredAt: now, isOver: true }
  const { expire } = durations ?? {}
  if (expire === undefined) return { staleAt: now }
  return { staleAt: now, expiredAt: now + finiteSeconds(expire) * SECOND_MS, isOver: expire === 0 }
}

/** Records a tag's revalidation, and waits for its replication. */
function writeTag(
  { cluster, tags, inbound }: HandlerState,
  tag: string,
  revalidation: Tag,
): Promise<unknown> {
  const name = nameOf(tag)
  const next: Tag = { ...inbound.get(name, isTag), ...revalidation }
  const { version } = tags.state.set(name, next, { ttlMs: CACHE_TTL_MAX_MS })
  return spreadToAll(cluster, tags.state, name, version)
}

/**
 * Creates a handler for `cacheHandlers` of Next.js 16, which shares `'use cache'` entries and revalidations
 * between instances.
 *
 * `open` is called at server start and never during a build. If it fails or the cluster stops, the next
 * request calls it again. If it resolves to `undefined`, nothing is cached.
 */
export function nextUseCacheHandler(open: () => Promise<NextCacheParts | undefined>): NextUseCacheHandler {
  useCacheHandlers.exist = true
  const parts = stateOnDemand(open)
  // Start the cluster without waiting for a request. Static pages never call this handler, but they need the
  // cluster to receive revalidations.
  setImmediate(() => void parts().catch(() => {})).unref()
  /** Entries that this process is still rendering or storing. */
  const rendering = new Map<string, Promise<StoredEntry | undefined>>()
  /**
   * Tags of the `updateTags` calls that are still waiting for the other instances' clocks. Entries with these
   * tags count as misses, because static pages render again immediately and must not use old entries.
   */
  const updating = new Set<readonly string[]>()
  let isWarned = false

  async function read(key: string, softTags: string[]): Promise<NextEntry | undefined> {
    const own = await rendering.get(key)
    const held = await parts()
    // Treat a failed read as a miss, because Next.js would otherwise fail the request.
    const found =
      own ?? ((await held?.pages.get(nameOf(key)).catch(() => undefined)) as StoredEntry | undefined)
    if (held === undefined || found === undefined) return undefined
    // A joining instance can fetch entries before it has the revalidated tags, so report a miss until then.
    if (own === undefined && held.cluster.size > 1 && untilSynced(held.cluster) !== undefined)
      return undefined
    const names = [...found.tags, ...softTags]
    for (const tags of updating) if (names.some((name) => tags.includes(name))) return undefined
    const isOver = found.timestamp + found.expire * SECOND_MS < monotonicEpochMs()
    if (isOver || latestRevalidation(held.inbound, names, 'expiredAt') >= found.timestamp) return undefined
    return toNextEntry(found, latestRevalidation(held.inbound, names, 'staleAt') >= found.timestamp)
  }

  return {
    get: (key, softTags) => read(key, softTags).catch(missIfStopped),

    async set(key, coming) {
      const keep = async (stored: StoredEntry): Promise<void> => {
        const ttlMs = Math.ceil(Math.min(stored.expire * SECOND_MS, CACHE_TTL_MAX_MS))
        await (await parts())?.pages.set(nameOf(key), stored, { ttlMs })
      }
      // Next.js reports rendering errors itself.
      const rendered = toStoredEntry(coming).catch(() => undefined)
      rendering.set(key, rendered)
      const stored = await rendered
      const saved = stored === undefined ? Promise.resolve() : keep(stored)
      // Do not wait until the entry is stored. Until `set` returns, Next.js serves the entry to all callers,
      // even if its tags are revalidated meanwhile.
      void saved
        .catch((error) => {
          // An entry that was not stored is simply rendered again.
          if (isWarned || codeOf(error) !== 'ERR_HEARSAY_VALUE') return
          isWarned = true
          const text = `a 'use cache' entry cannot be cached and is rendered on every request: ${error.message}`
          process.emitWarning(text, 'HearsayWarning')
        })
        .then(() => {
          if (rendering.get(key) === rendered) rendering.delete(key)
        })
    },

    async refreshTags() {},

    async getExpiration(tags) {
      const expiration = parts().then((held) => held && latestRevalidation(held.inbound, tags, 'expiredAt'))
      return (await expiration.catch(missIfStopped)) ?? 0
    },

    async updateTags(tags, durations) {
      updating.add(tags)
      try {
        const held = await parts()
        if (held === undefined) return
        const revalidation = revalidationAt(await held.latestClock(), durations)
        const spreading = tags.map((tag) => writeTag(held, tag, revalidation))
        updating.delete(tags)
        await Promise.all(spreading)
        // Publish last, because other instances render their static pages again as soon as they receive this.
        await held.publish(tags, durations)
      } finally {
        updating.delete(tags)
      }
    },
  }
}
