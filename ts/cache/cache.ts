// A hash ring assigns each key to one member, its *owner*. On a miss, a member queries the owner, which
// returns either the value or a token that permits one load. Other readers wait for that load, which prevents
// a stampede. Readers keep local copies, so a delete must reach every member. These modules make sure that no
// member serves a value whose delete it has missed:
//
// - `deletes.ts` sends each delete to all members with this cache, in two rounds.
// - `handshakes.ts` announces a new member before it caches anything. Gossip could not do that, because the
//   member must know when every peer has learned of it. Handshakes travel by datagram, so they need no
//   connections.
// - `skipped.ts` lets deletes skip a member with a blocked event loop. That is safe because the member
//   *resets* before it serves again: it drops its values and repeats its handshakes. `block-probe.ts` covers
//   blocks that are not reported.
// - `repair.ts` exchanges the missed deletes after a partition. If the log of deletes has overflowed, the
//   members drop all values instead.
// - `handover.ts` moves values to their new owners. A process that exits without `leave` cannot wait for
//   acknowledgements, so values that it sends to another exiting member are lost.
//
// `__test__/simulation/cache-histories.spec.ts` runs these rules under random faults.

import { attach } from '../common/attached.ts'
import type { CacheMetrics } from '../common/cache-metrics.ts'
import { show } from '../common/check.ts'
import type { Clock } from '../common/clock.ts'
import { HearsayError, throwIfAborted } from '../common/errors.ts'
import { classifyFailure } from '../common/peer-failure.ts'
import { brandAcrossCopies } from '../common/per-process.ts'
import { untilAborted } from '../common/promises.ts'
import type { Responsiveness } from '../common/responsiveness.ts'
import { isAnything } from '../common/shapes.ts'
import { type AttachedCache, limitReporterOf, responsivenessOf } from '../internals.ts'
import { Inbound } from '../messages/inbound.ts'
import type { Namespace } from '../namespace.ts'
import { RESET_TOPIC } from './block-probe.ts'
import {
  cacheOptions,
  checkKey,
  getOptions,
  keyList,
  listOptions,
  prefixList,
  setOptions,
  tagList,
  waitOptions,
} from './check.ts'
import { type Batch, Deletes } from './deletes.ts'
import { encodeValue, MissHandler } from './finder.ts'
import { CacheHandover } from './handover.ts'
import { Lists } from './lists.ts'
import { Memory } from './memory.ts'
import { Owner } from './owner.ts'
import { Peers } from './peers.ts'
import { TOPIC } from './requests.ts'
import { RESET_THRESHOLD_MS } from './skipped.ts'
import type { Cache, CacheCluster, CacheOptions, CacheWait, GetOptions, Load, SetOptions } from './types.ts'
import {
  type CacheRequest,
  isTooLong,
  type Put,
  type Reply,
  readRequest,
  TEXT_BYTES_MAX,
  toBytes,
} from './wire.ts'

/** How often this process checks whether it was paused, and expires abandoned loads. */
const TICK_INTERVAL_MS = 250
/**
 * Maximum time that `get` waits until this member is sure to know of all invalidations (`Peers.isSynced`).
 */
const SYNC_TIMEOUT_MS = 1_000
/** The default of the option `timeoutMs` on a LAN. */
const DEFAULT_TIMEOUT_MS = 10_000
/** The round trips that this default allows. It outlasts the three timeouts that reveal a blocked peer. */
const DEFAULT_TIMEOUT_TRIPS = 12
/**
 * How often `entries` tries to list one member's values. An attempt fails if that member has discarded the
 * pagination cursor.
 */
const LIST_ATTEMPTS_MAX = 3

const tooLargeError = (key: string, why: string): HearsayError =>
  new HearsayError('ERR_HEARSAY_VALUE', `the value of ${show(key)} cannot be cached: ${why}`)

/**
 * One member's share of a distributed cache. Implements the public calls and answers the requests of peers.
 */
export class ClusterCache implements Cache<unknown>, AttachedCache {
  readonly name: string
  /** The options as the caller passed them, without defaults. */
  readonly options: CacheOptions & { load?: Load<unknown> }
  readonly #cluster: CacheCluster
  readonly #clock: Clock
  readonly #load: Load<unknown> | undefined
  readonly #limits: { ttlMs: number; staleMs: number; timeoutMs: number | undefined; minMembers: number }
  readonly #memory: Memory
  readonly #inbound: Inbound
  readonly #peers: Peers
  readonly #owner: Owner
  readonly #missHandler: MissHandler
  readonly #deletes: Deletes
  readonly #lists: Lists
  readonly #handover: CacheHandover
  readonly #cleanups: (() => void)[] = []
  readonly #view: Responsiveness
  #lastPauseCheckAt: number
  #lastBlockCheckAt: number
  #isClosed = false
  #counts = { memory: 0, stale: 0, missing: 0, deletes: 0 }

  constructor(
    name: string,
    cluster: CacheCluster,
    space: Namespace,
    clock: Clock,
    options: CacheOptions & { load?: Load<unknown> },
  ) {
    const checked = cacheOptions(options ?? {}, 'cache')
    const { ttlMs = 60_000, staleMs = 0, missingMs = 0, maxBytes = 64_000_000, near = 0.25 } = checked
    const { loadMs = 30_000, timeoutMs, minMembers = 1 } = checked
    this.name = name
    this.options = { ...options }
    this.#cluster = cluster
    this.#clock = clock
    this.#view = responsivenessOf(cluster)
    this.#lastPauseCheckAt = clock.now()
    this.#lastBlockCheckAt = clock.now()
    this.#load = checked.load
    this.#limits = { ttlMs, staleMs, timeoutMs, minMembers }
    this.#memory = new Memory(maxBytes, near)
    const inbound = new Inbound(space)
    this.#inbound = inbound
    this.#cleanups.push(
      inbound.respond(TOPIC, isAnything, (request, { from }) => {
        const reply = this.#answerRequest(
          from,
          inbound.decode(() => readRequest(request)),
        )
        return reply instanceof Promise ? reply.then(toBytes) : toBytes(reply)
      }),
      inbound.subscribe(RESET_TOPIC, isAnything, () => this.#peers.handshakes.restartHandshakes()),
      attach(cluster, this),
    )
    this.#peers = new Peers(cluster, space, clock, {
      checkForPause: () => this.#checkForPause(clock.now()),
      deletedSince: (time) => this.#memory.drops.since(time),
      forgetAll: () => this.#memory.clear(),
      hideValues: () => this.#memory.hide(),
      endHiding: (areValid) => this.#memory.endHiding(areValid),
      clearAll: () => this.#deletes.clearAll(),
      closed: () => this.#memory.close(),
      opened: () => {
        this.#memory.open()
        this.#owner.startOwning(ttlMs)
      },
      arrived: (name) => this.#handover.arrived(name),
    })
    this.#owner = new Owner(clock, this.#memory, this.#peers)
    const times = { ttlMs, staleMs, missingMs, loadMs }
    this.#missHandler = new MissHandler(clock, this.#memory, this.#peers, this.#owner, times)
    this.#deletes = new Deletes(clock, this.#memory, this.#peers)
    this.#lists = new Lists(clock, this.#memory.own, limitReporterOf(cluster))
    this.#handover = new CacheHandover(clock, this.#memory, this.#peers, () =>
      this.#checkForPause(clock.now()),
    )
    const tick = (): void => {
      const now = clock.now()
      this.#checkForPause(now)
      this.#owner.sweep(now)
      this.#memory.drops.sweep(now)
    }
    this.#cleanups.push(
      clock.every(TICK_INTERVAL_MS, tick),
      this.#view.onResume(({ episode, forMs }) => {
        if (forMs < RESET_THRESHOLD_MS) return
        this.#lastPauseCheckAt = clock.now()
        this.#peers.handshakes.restartHandshakes(episode)
      }),
    )
  }

  get(key: string, options?: GetOptions<unknown>): Promise<unknown> {
    return options === undefined ? this.#get(key, this.#load) : this.#getWithOptions(key, options)
  }

  async #getWithOptions(key: string, options: GetOptions<unknown>): Promise<unknown> {
    const { load = this.#load, signal } = getOptions(options, 'get')
    throwIfAborted(signal)
    return untilAborted(this.#get(key, load), signal)
  }

  async #get(key: string, load: Load<unknown> | undefined): Promise<unknown> {
    checkKey(key)
    // A closed cache receives no invalidations, so bypass it.
    if (this.#isClosed) return this.#parseValue(await this.#missHandler.loadUncached(key, load))
    this.#checkForPause(this.#clock.now())
    // Wait until this member knows of all invalidations. After a timeout, continue without caching the
    // result: a possibly stale value is better than no answer.
    if (!this.#peers.isSynced) await this.#waitForSync()
    const now = this.#clock.now()
    if (this.#limits.minMembers > 1 && this.#cluster.size < this.#limits.minMembers) {
      return this.#parseValue(await this.#missHandler.loadUncached(key, load))
    }
    const written = this.#deletes.unsentWrite(key)
    // Read-your-writes: a `set` or `delete` that is still queued in this process takes precedence. If the key
    // was deleted and there is a `load`, use the normal lookup, so that only one member loads the value.
    if (written !== undefined && (written !== null || load === undefined))
      return this.#parseValue(written ?? undefined)
    const entry = this.#memory.copies.get(key, now) ?? this.#memory.own.get(key, now)
    if (entry === undefined) return this.#parseValue(await this.#missHandler.find(key, load))
    this.#counts.memory++
    if (now >= entry.freshUntil) {
      this.#counts.stale++
      // Revalidate in the background. A failure is counted in the metrics, and the stale value stays.
      this.#missHandler.find(key, load).catch(() => {})
    }
    return this.#parseValue(entry.text)
  }

  async #waitForSync(): Promise<void> {
    const peers = this.#peers
    await this.#clock.within(peers.untilSynced(), peers.roundTrips.timeoutMs(SYNC_TIMEOUT_MS, { trips: 2 }))
    if (!peers.isSynced) peers.recordFallback(peers.handshakes.membersAwaitingHandshake[0])
  }

  get #timeoutMs(): number {
    return (
      this.#limits.timeoutMs ??
      this.#peers.roundTrips.timeoutMs(DEFAULT_TIMEOUT_MS, { trips: DEFAULT_TIMEOUT_TRIPS })
    )
  }

  #parseValue(text: string | undefined): unknown {
    if (text !== undefined) return this.#inbound.decode(() => JSON.parse(text))
    this.#counts.missing++
    return undefined
  }

  async set(key: string, value: unknown, options?: SetOptions): Promise<void> {
    checkKey(key)
    const { ttlMs = this.#limits.ttlMs, tags = [], ...wait } = setOptions(options ?? {}, 'set')
    const text = encodeValue(key, value)
    if (text === undefined) {
      throw new HearsayError('ERR_HEARSAY_CODEC', "undefined means that there is no value: use 'delete'")
    }
    const put: Put = { key, text, leftMs: ttlMs, staleMs: this.#limits.staleMs, tags }
    const refusal = isTooLong(text)
      ? `its JSON has ${Buffer.byteLength(text)} bytes, and the maximum is ${TEXT_BYTES_MAX}`
      : this.#memory.own.explainIfTooLarge(key, put)
    if (refusal !== undefined) throw tooLargeError(key, refusal)
    const { lost } = await this.#invalidate(wait, (batch) => batch.set(put))
    if (lost.has(key)) throw tooLargeError(key, 'it exceeds limits.valueBytesMax of the cluster')
  }

  async delete(keys: string | readonly string[], options?: CacheWait): Promise<void> {
    const list = keyList(keys)
    await this.#invalidate(waitOptions(options ?? {}, 'delete'), (batch) => {
      for (const key of list) batch.delete(key)
    })
  }

  async deletePrefix(prefixes: string | readonly string[], options?: CacheWait): Promise<void> {
    const list = prefixList(prefixes)
    await this.#invalidate(waitOptions(options ?? {}, 'deletePrefix'), (batch) => {
      for (const prefix of list) batch.deletePrefix(prefix)
    })
  }

  async deleteTag(tags: string | readonly string[], options?: CacheWait): Promise<void> {
    const list = tagList(tags)
    await this.#invalidate(waitOptions(options ?? {}, 'deleteTag'), (batch) => {
      for (const tag of list) batch.deleteTag(tag)
    })
  }

  async clear(options?: CacheWait): Promise<void> {
    await this.#invalidate(waitOptions(options ?? {}, 'clear'), (batch) => batch.clear())
  }

  async *entries(options?: { prefix?: string | undefined }): AsyncGenerator<[string, unknown], undefined> {
    const { prefix = '' } = listOptions(options ?? {}, 'entries')
    if (this.#isClosed) return
    this.#checkForPause(this.#clock.now())
    await this.#clock.within(this.#peers.handshakes.settled, this.#timeoutMs)
    // Skip duplicate keys: a key's former owner may still hold a value that it has sent to the new owner.
    const listed = new Set<string>()
    for (const name of [this.#peers.me, ...this.#peers.instances.keys()]) {
      for (let [token, tries] = [0, 0]; tries < LIST_ATTEMPTS_MAX && !this.#peers.isSkipped(name);) {
        const request = { ask: 'list' as const, token, prefix }
        let reply: Reply
        try {
          reply = await (name === this.#peers.me
            ? this.#lists.next(token, prefix)
            : this.#peers.requests.request(name, request, this.#timeoutMs))
        } catch (error) {
          // A member that is gone or about to reset has no values.
          if (this.#peers.isSkipped(name)) break
          if (!this.#peers.instances.has(name) || classifyFailure(error) === 'gone') break
          throw error
        }
        if (reply.is === 'list') {
          for (const { key, text } of reply.puts) {
            if (text === undefined || listed.has(key)) continue
            listed.add(key)
            yield [key, this.#parseValue(text)]
          }
          token = reply.token
          if (token === 0) break
        } else {
          // The member serves too many listings, and has discarded this one's cursor. Restart from its first
          // page.
          token = 0
          tries++
        }
      }
    }
  }

  async #invalidate(
    { timeoutMs = this.#timeoutMs, signal }: CacheWait,
    add: Parameters<Deletes['drop']>[0],
  ): Promise<Batch> {
    throwIfAborted(signal)
    // `size` throws if the member has stopped, in which case no peer would receive the delete.
    void this.#cluster.size
    if (this.#isClosed) throw new HearsayError('ERR_HEARSAY_STOPPED', `the cache '${this.name}' is closed`)
    this.#counts.deletes++
    return untilAborted(this.#deletes.drop(add, timeoutMs), signal)
  }

  metrics(): CacheMetrics {
    const { own, copies, refusedFills } = this.#memory
    const { owner, stale, loads, loadErrors, loadMs } = this.#missHandler.counts
    const { memory, missing, deletes } = this.#counts
    return {
      memory,
      owner,
      stale: stale + this.#counts.stale,
      missing,
      loads,
      loadErrors,
      loadMs: Math.round(loadMs),
      waits: this.#owner.waits,
      deletes,
      refusedFills,
      evicted: own.evicted + copies.evicted,
      entries: own.size + copies.size,
      ownBytes: own.bytes,
      copyBytes: copies.bytes,
    }
  }

  close(): void {
    for (const end of this.#cleanups.splice(0)) end()
    this.#isClosed = true
    this.#peers.end()
    this.#memory.close()
  }

  handOverNow(timeoutMs: number): void {
    this.#handover.leaveNow(timeoutMs)
  }

  handOver(timeoutMs: number): Promise<void> {
    return this.#handover.leave(timeoutMs)
  }

  #answerRequest(from: string, request: CacheRequest): Reply | Promise<Reply> {
    const now = this.#clock.now()
    this.#checkForPause(now)
    if (request.ask !== 'hello') this.#peers.handshakes.markResponsive(from)
    switch (request.ask) {
      case 'get':
        return this.#peers.handshakes.awaitsHandshake(from) ? { is: 'again' } : this.#owner.serve(request)
      case 'peek':
        return this.#peers.handshakes.awaitsHandshake(from)
          ? { is: 'again' }
          : this.#owner.peek(from, request.key)
      case 'loading':
        this.#owner.renewLoad(request.token)
        break
      case 'loaded': {
        const { text, leftMs, staleMs, tags } = request
        this.#owner.recordLoadOutcome(request.token, { is: 'value', text, leftMs, staleMs, tags })
        break
      }
      case 'failed':
        this.#owner.recordLoadOutcome(request.token, { is: 'failed', message: request.message })
        break
      case 'tooLong':
        this.#owner.recordLoadOutcome(request.token, { is: 'tooLong' })
        break
      case 'drop': {
        const { drop, isFirst, run, batch } = request
        const puts =
          this.#peers.recordStamp(from, request) && !this.#peers.areOutdated(request) ? request.puts : []
        if (isFirst) {
          const by = batch === undefined ? undefined : { run, number: batch }
          const gaveMs = Math.floor(Math.min(this.#memory.drop(drop, puts, now, by), Number.MAX_SAFE_INTEGER))
          return { is: 'done', gaveMs }
        }
        this.#memory.dropCopies(drop)
        break
      }
      case 'missed':
        this.#peers.recordStamp(from, request)
        this.#memory.drop(request.drop, [], now)
        this.#memory.healsUntil = now + this.#peers.repair.healingMs
        if (request.isLast) return this.#peers.repair.handleDeletesReported(from, request)
        break
      case 'list':
        return this.#lists.next(request.token, request.prefix)
      case 'take':
        if (this.#peers.areOutdated(request)) return { is: 'again' }
        // Store the transferred values even if this member is leaving, so that it can forward them. Only a
        // sender that is leaving itself would send them elsewhere.
        this.#owner.take(request.puts)
        if (this.#handover.isLeaving) return { is: 'leaving' }
        if (!this.#memory.isOpen) return { is: 'again' }
        break
      case 'hello':
        return this.#peers.handshakes.handleHello(from, request)
      case 'here':
        this.#peers.arrived(from, request.run)
        break
    }
    return { is: 'done' }
  }

  #checkForPause(now: number): void {
    // `ownEpisode` asks the addon whether the event loop was blocked, and runs the `onResume` listener if so. Once per
    // tick is enough, because only a longer block requires a reset. Most cache hits thus avoid the addon.
    if (now - this.#lastBlockCheckAt >= TICK_INTERVAL_MS) {
      this.#lastBlockCheckAt = now
      this.#view.ownEpisode()
    }
    const wasPaused = now - this.#lastPauseCheckAt > RESET_THRESHOLD_MS
    this.#lastPauseCheckAt = now
    if (wasPaused) this.#peers.handshakes.restartHandshakes()
  }
}

brandAcrossCopies(ClusterCache, 'ClusterCache')
