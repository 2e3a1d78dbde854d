import { spreadToAll, untilWhole } from '../any-cluster.js'
import type { Cluster } from '../cluster.js'
import { attempt, codeOf } from '../common/errors.js'
import { isAnything, isNumber, optional, recordOf } from '../common/shapes.js'
import { epochMs, setImmediate } from '../common/timers.js'
import { isBuild } from '../first-use.js'
import { Inbound } from '../messages/inbound.js'
import type { Namespace } from '../namespace.js'
import { leaveNow } from '../operation/leave-now.js'
import { nameOf } from './names.js'
import type { Cache, CacheCluster } from './types.js'

const SECOND = 1_000
/** Tags and entries live for 30 days at most. */
const TTL_MAX_MS = 30 * 86_400 * SECOND
/** Topic by which an instance asks another one for the time by its clock. */
const CLOCK = 'clock'
/** How long a revalidation waits for the clocks of other instances. */
const CLOCK_TIMEOUT_MS = 500

/** A `'use cache'` entry. `timestamp` is in milliseconds since the Unix epoch, and the durations are in seconds from then. */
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
  /** Resolves with the latest revalidation time of these tags, in milliseconds since the Unix epoch, or 0 if there was none. */
  getExpiration(tags: string[]): Promise<number>
  /**
   * Revalidates tags on all instances.
   *
   * Their entries expire immediately. With `durations`, they become stale immediately and expire after `expire` seconds.
   */
  updateTags(tags: string[], durations?: { expire?: number | undefined }): Promise<void>
}

interface Stored extends Omit<NextEntry, 'value'> {
  /** The bytes of the value, a character each. */
  body: string
}

/** Entries with a tag that were made before these times are stale or have expired. Times are milliseconds since 1970. */
interface Tag {
  staleAt?: number
  expiredAt?: number
  /** The entries have expired, even if the clock of this process has not come to `expiredAt`: that is the latest clock of all. */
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

/** What a handler has once its cluster runs. */
interface Opened extends NextCacheParts {
  tags: Namespace
  inbound: Inbound
  /** The present time by the clock that is ahead of all others, as entries are dated by the instances that rendered them. */
  latestClock(): Promise<number>
  /** Publishes revalidated tags to the other instances, for their static pages. */
  publish(tags: readonly string[], durations: { expire?: number | undefined } | undefined): Promise<void>
}

const hasEnded = (cluster: CacheCluster): boolean => attempt(() => cluster.size) === undefined

async function openedOf(parts: NextCacheParts | undefined): Promise<Opened | undefined> {
  if (parts === undefined) return undefined
  const { cluster, pages } = parts
  // Next.js ends the process as soon as it has answered the last request. The pages of this instance then go to the others.
  process.once('exit', () => leaveNow(cluster))
  const tags = cluster.namespace('next-use-cache', { codec: 'json' })
  const inbound = new Inbound(tags)
  // If this throws, another handler of this process answers already.
  attempt(() => inbound.respond(CLOCK, isAnything, () => epochMs()))
  const latestClock = async (): Promise<number> => {
    const others = cluster.members({ liveness: 'alive' }).filter(({ name }) => name !== cluster.self.name)
    const clocks = others.map(({ name }) =>
      inbound.request(name, CLOCK, null, isNumber, { timeoutMs: CLOCK_TIMEOUT_MS }).catch(() => 0),
    )
    return Math.max(epochMs(), ...(await Promise.all(clocks)))
  }
  let publish: Opened['publish'] = async () => {}
  try {
    const { shareStatic } = await import('./next-static.js')
    publish = shareStatic(cluster as Cluster)
  } catch {
    // Outside of Next.js there are no static pages.
  }
  return { cluster, pages, tags, inbound, latestClock, publish }
}

/**
 * Creates a handler for `cacheHandlers` of Next.js 16, which shares `'use cache'` entries and revalidations between instances.
 *
 * `open` is called at server start and never during a build. If it fails or the cluster stops, the next request calls it again. If it
 * resolves to `undefined`, nothing is cached.
 */
export function nextUseCacheHandler(open: () => Promise<NextCacheParts | undefined>): NextUseCacheHandler {
  let opened: Promise<Opened | undefined> | undefined
  const parts = async (): Promise<Opened | undefined> => {
    const before = opened
    if (before !== undefined) {
      const held = await before
      if (held === undefined || !hasEnded(held.cluster)) return held
      if (opened === before) opened = undefined
      else if (opened !== undefined) return opened
    }
    const opening = isBuild() ? Promise.resolve(undefined) : open().then(openedOf)
    opened = opening
    // The next request tries again.
    opening.catch(() => {
      if (opened === opening) opened = undefined
    })
    return opening
  }
  // A static page needs no entry of this handler, but must hear of revalidations.
  setImmediate(() => void parts().catch(() => {})).unref()
  /** Entries that this process is still rendering, or giving to the others. */
  const rendering = new Map<string, Promise<Stored | undefined>>()
  /** Tags of which this process is just learning when they expire. Static pages are rendered anew at once, and must not get old entries. */
  const updating = new Set<readonly string[]>()
  let isWarned = false
  const latest = (inbound: Inbound, names: readonly string[], what: 'staleAt' | 'expiredAt'): number => {
    const now = epochMs()
    const times = names.map((name) => {
      const tag = inbound.get(nameOf(name), isTag) ?? {}
      const at = tag[what] ?? 0
      return at <= now || what === 'staleAt' || tag.isOver ? at : 0
    })
    return Math.max(0, ...times)
  }

  return {
    async get(key, softTags) {
      const own = await rendering.get(key)
      const held = await parts()
      // A failed read is a miss: Next.js would fail the request.
      const found = own ?? ((await held?.pages.get(nameOf(key)).catch(() => undefined)) as Stored | undefined)
      if (held === undefined || found === undefined) return undefined
      // An instance that is joining gets entries from the others before it knows which of their tags were revalidated.
      if (own === undefined && held.cluster.size > 1 && untilWhole(held.cluster) !== undefined)
        return undefined
      const { body, ...entry } = found
      const names = [...entry.tags, ...softTags]
      for (const tags of updating) if (names.some((name) => tags.includes(name))) return undefined
      const isOver = entry.timestamp + entry.expire * SECOND < epochMs()
      if (isOver || latest(held.inbound, names, 'expiredAt') >= entry.timestamp) return undefined
      const isStale = latest(held.inbound, names, 'staleAt') >= entry.timestamp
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
    },

    async set(key, coming) {
      const render = async (): Promise<Stored | undefined> => {
        const { value, ...entry } = await coming
        const pieces: Uint8Array[] = []
        for await (const piece of value as unknown as AsyncIterable<Uint8Array>) pieces.push(piece)
        if (entry.expire <= 0) return undefined
        return { ...entry, body: Buffer.concat(pieces).toString('latin1') }
      }
      const keep = async (stored: Stored): Promise<void> => {
        const ttlMs = Math.ceil(Math.min(stored.expire * SECOND, TTL_MAX_MS))
        await (await parts())?.pages.set(nameOf(key), stored, { ttlMs })
      }
      // Next.js shows the error of a render itself.
      const rendered = render().catch(() => undefined)
      rendering.set(key, rendered)
      const stored = await rendered
      const saved = stored === undefined ? Promise.resolve() : keep(stored)
      // Not awaited: until this method has ended, Next.js gives the entry to all who ask, even if its tags are revalidated meanwhile.
      void saved
        .catch((error) => {
          // What could not be kept is rendered again.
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
      const held = await parts()
      return held === undefined ? 0 : latest(held.inbound, tags, 'expiredAt')
    },

    async updateTags(tags, durations) {
      updating.add(tags)
      try {
        const held = await parts()
        if (held === undefined) return
        const now = await held.latestClock()
        const { expire } = durations ?? {}
        const time: Tag =
          durations === undefined
            ? { expiredAt: now, isOver: true }
            : {
                staleAt: now,
                ...(expire === undefined ? {} : { expiredAt: now + expire * SECOND, isOver: expire === 0 }),
              }
        const spreading = tags.map((tag) => {
          const { state } = held.tags
          const name = nameOf(tag)
          const next: Tag = { ...held.inbound.get(name, isTag), ...time }
          const { version } = state.set(name, next, { ttlMs: TTL_MAX_MS })
          return spreadToAll(held.cluster, state, name, version)
        })
        updating.delete(tags)
        await Promise.all(spreading)
        // Only now: the others render their static pages anew as soon as they hear of it.
        await held.publish(tags, durations)
      } finally {
        updating.delete(tags)
      }
    },
  }
}
