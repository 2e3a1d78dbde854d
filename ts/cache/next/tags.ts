import { createHash, randomUUID } from 'node:crypto'
import { spreadToAll } from '../../any-cluster.ts'
import type { Cluster } from '../../cluster.ts'
import { BoundedMap } from '../../common/bounded.ts'
import { messageOf } from '../../common/errors.ts'
import { after, epochMs, sleep } from '../../common/timers.ts'
import { limitReporterOf } from '../../internals.ts'
import { Inbound } from '../../messages/inbound.ts'
import type { Namespace } from '../../namespace.ts'
import { leaveNow } from '../../operation/leave-now.ts'
import type { State } from '../../state/state.ts'
import { finiteSeconds } from './seconds.ts'

/** Prefix of the state keys that hold tags. */
const TAG_KEY_PREFIX = 'tags/'
/** Longer tags are hashed, because a state key is limited to 512 bytes. */
const TAG_BYTES_MAX = 400
/** How long a tag's revalidation stays in the shared state, for Next.js instances that start later. */
const TAG_TTL_MS = 30 * 86_400_000
/** Delay before restarting a cluster that failed to start or has stopped. */
const RESTART_DELAY_MS = 5_000
/**
 * Maximum time that page requests wait while the cache handler applies other instances' earlier
 * revalidations.
 */
const APPLY_TIMEOUT_MS = 1_000
/**
 * Maximum revalidated tags that are buffered until the cluster starts. Beyond that, the oldest are dropped.
 */
const BUFFERED_TAGS_MAX = 10_000

/**
 * The durations that Next.js passes with a tag. With durations, its entries become stale; without them, they
 * expire immediately.
 */
export interface Durations {
  /** Seconds until stale entries may no longer be served. */
  expire?: number | undefined
}

/**
 * Applies a revalidation to this process's cache. `at` is its time in milliseconds since the Unix epoch, or
 * undefined for the current time.
 */
export type Revalidate = (
  tag: string,
  durations: Durations | undefined,
  at: number | undefined,
) => Promise<void>

interface Revalidation {
  /** The id of the process that revalidated the tag, so that it can skip its own records. */
  readonly by: string
  readonly tag: string
  readonly durations?: Durations
  /** When the tag was revalidated, in milliseconds since the Unix epoch. Old stored records lack it. */
  readonly at?: number
}

const spaceOf = (cluster: Cluster): Namespace => cluster.namespace('next', { codec: 'json' })
const stateOf = (cluster: Cluster): State => spaceOf(cluster).state

function stateKeyOfTag(tag: string): string {
  const long = Buffer.byteLength(tag) > TAG_BYTES_MAX || !tag.isWellFormed()
  return TAG_KEY_PREFIX + (long ? `#${createHash('sha256').update(tag).digest('hex')}` : tag)
}

/** Validates a record from another member. Returns undefined if it is malformed. */
function parseRevalidation(value: unknown): Revalidation | undefined {
  if (typeof value !== 'object' || value === null) return undefined
  const { by, tag, durations, at } = value as Record<string, unknown>
  if (typeof tag !== 'string' || typeof by !== 'string') return undefined
  const revalidated = { by, tag, ...(typeof at === 'number' && { at }) }
  if (typeof durations !== 'object' || durations === null) return revalidated
  const { expire } = durations as { expire?: unknown }
  return { ...revalidated, durations: typeof expire === 'number' && expire >= 0 ? { expire } : {} }
}

const isRevalidation = (value: unknown): value is Revalidation => parseRevalidation(value) !== undefined

/**
 * Shares revalidated Next.js cache tags between members. The revalidations are kept in the shared state,
 * because an instance that starts later needs them too: its pages date from the build.
 */
export class SharedTags {
  /**
   * Resolves when the revalidations of other members have been read, or when it is clear that tags are not
   * shared.
   */
  readonly #initialTagsRead: Promise<void>
  /**
   * Lets page requests stop waiting for the revalidations of other members, by resolving `#initialTagsRead`.
   */
  readonly settle: () => void
  /** Resolves when the revalidations that were read initially have been applied. */
  #initialTagsApplied: Promise<unknown> = Promise.resolve()
  #apply: Revalidate | undefined
  /** The cluster that currently shares the tags. */
  cluster: Cluster | undefined
  #leaving = false
  /** Whether this object has started a cluster member itself, instead of using the application's. */
  ownsMember = false
  /** Whether the Next.js cache handler publishes local revalidations. */
  isPublishing = false
  readonly #processId = randomUUID()
  readonly #bufferedTags = new BoundedMap<string, Revalidation>(BUFFERED_TAGS_MAX, {
    evicted: () => {
      this.#hasDroppedTags = true
    },
  })
  #hasDroppedTags = false

  constructor() {
    const { promise, resolve } = Promise.withResolvers<void>()
    this.#initialTagsRead = promise
    this.settle = resolve
  }

  /** Resolves once the revalidations of other members have been applied, or if tags are not shared. */
  async joined(): Promise<void> {
    await this.#initialTagsRead
    await this.#initialTagsApplied
  }

  /** Whether {@link applyBy} has been called. */
  get applied(): boolean {
    return this.#apply !== undefined
  }

  /** Sets the function that applies the revalidations of other members, including those already received. */
  applyBy(apply: Revalidate): void {
    this.#apply = apply
    if (this.cluster !== undefined) this.#applyStoredRevalidations(this.cluster)
  }

  /**
   * Starts a member, restarts it whenever it stops, and leaves on SIGTERM or SIGINT. Failures become process
   * warnings.
   */
  keep(start: () => Promise<Cluster>): void {
    this.ownsMember = true
    const run = async (): Promise<void> => {
      let cluster: Cluster | undefined
      try {
        cluster = (await start()).unref()
        await this.follow(cluster)
      } catch (error) {
        const text = `revalidated tags are temporarily not shared: ${messageOf(error)}`
        process.emitWarning(text, 'HearsayWarning')
        this.settle()
        // The member may still be running. Stop it before starting the next one.
        if (!this.#leaving) await cluster?.stop()
      }
      if (!this.#leaving) after(RESTART_DELAY_MS, run).unref()
    }
    // Run first, because the application's `once` listeners are removed when they run.
    for (const signal of ['SIGTERM', 'SIGINT'] as const)
      process.prependOnceListener(signal, () => this.#leaveOnSignal(signal))
    void run()
  }

  /** Shares tags over a cluster until its member stops. */
  async follow(cluster: Cluster): Promise<void> {
    const inbound = new Inbound(spaceOf(cluster))
    const changes = stateOf(cluster).watch(TAG_KEY_PREFIX)
    this.cluster = cluster
    try {
      this.#applyStoredRevalidations(cluster)
      this.settle()
      const waiting = [...this.#bufferedTags.values()]
      this.#bufferedTags.clear()
      if (this.#hasDroppedTags)
        limitReporterOf(cluster)('Next.js tags revalidated during startup', BUFFERED_TAGS_MAX)
      this.#hasDroppedTags = false
      for (const revalidated of waiting) writeRevalidation(cluster, revalidated)
      for await (const { type, value } of changes)
        if (type === 'set' && inbound.accepts(value, isRevalidation))
          void this.#applyRevalidation(value, true)
    } finally {
      void changes.return?.()
      if (this.cluster === cluster) this.cluster = undefined
    }
  }

  /** Publishes revalidated tags. Resolves when all live members have them, or after half a second. */
  async publish(tags: readonly string[], durations: Durations | undefined): Promise<void> {
    const [by, at] = [this.#processId, epochMs()]
    const revalidations = tags.map((tag) => ({
      by,
      tag,
      at,
      ...(durations === undefined
        ? {}
        : { durations: { expire: durations.expire && finiteSeconds(durations.expire) } }),
    }))
    const cluster = this.cluster
    if (cluster === undefined) {
      for (const revalidated of revalidations) this.#bufferedTags.set(revalidated.tag, revalidated)
      return
    }
    const spreading = revalidations.map((revalidated) => {
      const { key, version } = writeRevalidation(cluster, revalidated)
      return spreadToAll(cluster, stateOf(cluster), key, version)
    })
    await Promise.all(spreading)
  }

  /**
   * Leaves the cluster on a termination signal. If Next.js or another listener also handles the signal,
   * requests are still being served, so the member leaves only when the process exits. Otherwise the member
   * leaves immediately and raises the signal again.
   */
  async #leaveOnSignal(signal: NodeJS.Signals): Promise<void> {
    this.#leaving = true
    if (process.listenerCount(signal) > 0) {
      process.once('exit', () => this.cluster && leaveNow(this.cluster))
      return
    }
    const ignoreRepeat = (): void => {}
    process.on(signal, ignoreRepeat)
    // The member logs lost writes, and the signal decides the exit status.
    await this.cluster?.leave().catch(() => {})
    process.off(signal, ignoreRepeat)
    process.kill(process.pid, signal)
  }

  #applyStoredRevalidations(cluster: Cluster): void {
    const all = new Inbound(spaceOf(cluster)).entries(TAG_KEY_PREFIX, isRevalidation)
    const applied = Promise.all(all.map(([, value]) => this.#applyRevalidation(value, false)))
    this.#initialTagsApplied = Promise.race([applied, sleep(APPLY_TIMEOUT_MS, { ref: false })])
  }

  /**
   * Applies another member's revalidation to this process's cache. One that has just happened (`isNew`) gets
   * the local time, because the pages cached here are timestamped by the local clock too.
   */
  async #applyRevalidation(value: unknown, isNew: boolean): Promise<void> {
    const revalidated = parseRevalidation(value)
    if (revalidated === undefined || revalidated.by === this.#processId) return
    const { tag, durations, at } = revalidated
    try {
      await this.#apply?.(tag, durations, isNew ? undefined : at)
    } catch (error) {
      const text = `a tag of another instance was not revalidated: ${messageOf(error)}`
      process.emitWarning(text, 'HearsayWarning')
    }
  }
}

function writeRevalidation(cluster: Cluster, revalidated: Revalidation): { key: string; version: string } {
  const key = stateKeyOfTag(revalidated.tag)
  const { version } = stateOf(cluster).set(key, revalidated, { ttlMs: TAG_TTL_MS })
  return { key, version }
}
