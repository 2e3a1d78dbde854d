import { AsyncLocalStorage } from 'node:async_hooks'
import type { Clock } from '../common/clock.ts'
import { encodeJson } from '../common/codec.ts'
import { codeOf, HearsayError, messageOf } from '../common/errors.ts'
import { clampTtlMs, tagList } from './check.ts'
import { Fetch, Flight } from './flights.ts'
import type { Memory } from './memory.ts'
import type { Owner } from './owner.ts'
import type { Peers } from './peers.ts'
import type { Load, Loading } from './types.ts'
import type { CacheRequest, Reply, Value } from './wire.ts'

/**
 * How long a lookup waits for the key's owner before it tries the next member on the hash ring. This covers
 * hanging processes, since killed ones are detected much sooner. A shorter timeout would reload values
 * whenever servers are busy.
 */
const OWNER_TIMEOUT_MS = 1_500
/**
 * How often a member that is loading a value tells the key's owner that the load is still running. This must
 * be well below `LOAD_LEASE_MS`, after which the owner lets another member load the value.
 */
const HEARTBEAT_INTERVAL_MS = 300
/**
 * After this many failed requests to a key's owners, this member loads the value itself, without caching it.
 */
const OWNER_FAILURES_MAX = 4

/** The cache's options that apply to a load. */
interface LoadTimes {
  ttlMs: number
  staleMs: number
  missingMs: number
  loadMs: number
}

/**
 * One call of the user's `load` function, tracked to detect a load that requests its own key. `outer` is the
 * enclosing load, if any. `hasEnded` is needed because resources that a load creates, such as a connection,
 * keep its async context afterwards.
 */
interface LoadCall {
  handler: MissHandler
  key: string
  hasEnded: boolean
  outer: LoadCall | undefined
}

/** The load in whose async context the current code runs. All caches share it, so that a cycle through several is found. */
const currentLoad = /* @__PURE__ */ new AsyncLocalStorage<LoadCall>()

/**
 * Handles local cache misses. It queries the key's owner, which returns either the value or a token that
 * permits this process to load it.
 */
export class MissHandler {
  readonly #clock: Clock
  readonly #memory: Memory
  readonly #peers: Peers
  readonly #owner: Owner
  readonly #times: LoadTimes
  readonly counts = { owner: 0, stale: 0, loads: 0, loadErrors: 0, loadMs: 0 }

  constructor(clock: Clock, memory: Memory, peers: Peers, owner: Owner, times: LoadTimes) {
    this.#clock = clock
    this.#memory = memory
    this.#peers = peers
    this.#owner = owner
    this.#times = times
  }

  /**
   * Resolves with a value's JSON, or undefined if there is none. Concurrent calls for a key share one fetch,
   * unless the later call has a `load` and the earlier one does not.
   */
  find(key: string, load: Load<unknown> | undefined): Promise<string | undefined> {
    const error = this.#deadlockError(key)
    if (error !== undefined) return Promise.reject(error)
    const running = this.#memory.fetches.findShareable(key, ({ canLoad }) => canLoad || load === undefined)
    if (running !== undefined) return running.text
    const fetch = new Fetch(load !== undefined, (fetch) => this.#fetchFromOwner(key, load, fetch))
    this.#memory.fetches.add(key, fetch)
    return fetch.text
  }

  /** Even a near owner may first have to query the key's former owner, which can be any member. */
  get #ownerTimeoutMs(): number {
    return this.#peers.roundTrips.timeoutMs(OWNER_TIMEOUT_MS, { trips: 2 })
  }

  /** Returns an error if the caller is the `load` of this same key, which would deadlock. */
  #deadlockError(key: string): HearsayError | undefined {
    for (let run = currentLoad.getStore(); run !== undefined; run = run.outer) {
      if (run.hasEnded || run.handler !== this || run.key !== key) continue
      const text = `the load of '${key}' requests the same key, which would deadlock`
      return new HearsayError('ERR_HEARSAY_LOAD', text)
    }
    return undefined
  }

  /** Loads a value without contacting the owner, and does not cache it. */
  async loadUncached(key: string, load: Load<unknown> | undefined): Promise<string | undefined> {
    const error = this.#deadlockError(key)
    if (error !== undefined) throw error
    return load === undefined ? undefined : (await this.#callLoad(key, load)).text
  }

  async #fetchFromOwner(
    key: string,
    load: Load<unknown> | undefined,
    fetch: Fetch,
  ): Promise<string | undefined> {
    try {
      // Yield until `find` has added this fetch to `memory.fetches`, where a concurrent delete can invalidate
      // it.
      await null
      let end = this.#clock.now() + this.#times.loadMs
      let token: number | undefined
      let before: string | undefined
      for (let failures = 0; failures < OWNER_FAILURES_MAX;) {
        const owner = this.#peers.ownership.ownerOf(key)
        if (owner === undefined) break
        if (this.#clock.now() > end) {
          const text = `no member loaded '${key}' within ${this.#times.loadMs} ms`
          throw new HearsayError('ERR_HEARSAY_TIMEOUT', text)
        }
        if (owner !== before) token = undefined
        before = owner
        const isOwn = owner === this.#peers.me
        const request = { ask: 'get' as const, key, canLoad: load !== undefined, token }
        let reply: Reply
        try {
          reply = await (isOwn
            ? this.#owner.serve(request)
            : this.#peers.requests.request(owner, request, this.#ownerTimeoutMs))
        } catch (error) {
          failures++
          token = undefined
          this.#peers.requests.handleRequestFailure(owner, error)
          continue
        }
        switch (reply.is) {
          case 'value':
            if (reply.text !== undefined) this.counts.owner++
            if (!isOwn) this.#memory.keep(this.#memory.copies, key, reply, fetch, this.#clock.now())
            return reply.text
          case 'load': {
            if (load === undefined) return reply.text
            const loaded = this.#loadForOwner(owner, reply.token, key, load)
            if (reply.text === undefined) return await loaded
            // Serve the stale value while it reloads. A failed load is counted in the metrics.
            loaded.catch(() => {})
            this.counts.stale++
            return reply.text
          }
          case 'failed':
            throw new HearsayError('ERR_HEARSAY_LOAD', `the load of '${key}' failed: ${reply.message}`)
          case 'tooLong':
            // The value is too large to send, so each process loads its own copy.
            return load === undefined ? undefined : (await this.#loadAndKeepCopy(key, load, false)).text
          case 'wait':
            // After a tag delete, a lookup can wait for two loads in turn.
            if (token !== undefined && token !== reply.token) end = this.#clock.now() + this.#times.loadMs
            token = reply.token
            break
          case 'again':
            token = undefined
            break
          default:
            failures++
        }
      }
      return await this.loadUncached(key, load)
    } finally {
      this.#memory.fetches.remove(key, fetch)
    }
  }

  /**
   * Loads a value with the permission (`token`) of the key's owner. Sends the owner heartbeats during the
   * load, and the result afterwards.
   */
  async #loadForOwner(
    owner: string,
    token: number,
    key: string,
    load: Load<unknown>,
  ): Promise<string | undefined> {
    const isOwn = owner === this.#peers.me
    const notifyOwner = async (request: CacheRequest): Promise<void> => {
      try {
        await this.#peers.requests.request(owner, request, this.#ownerTimeoutMs)
      } catch (error) {
        if (codeOf(error) !== 'ERR_HEARSAY_VALUE') return
        await this.#peers.requests
          .request(owner, { ask: 'tooLong', key, token }, this.#ownerTimeoutMs)
          .catch(() => {})
      }
    }
    const stopHeartbeat = this.#clock.every(HEARTBEAT_INTERVAL_MS, () => {
      if (isOwn) this.#owner.renewLoad(token)
      else void notifyOwner({ ask: 'loading', token })
    })
    try {
      const value = await this.#loadAndKeepCopy(key, load, isOwn)
      if (isOwn) this.#owner.recordLoadOutcome(token, { is: 'value', ...value })
      else void notifyOwner({ ask: 'loaded', key, token, ...value })
      return value.text
    } catch (error) {
      const message = messageOf(error)
      if (isOwn) this.#owner.recordLoadOutcome(token, { is: 'failed', message })
      else void notifyOwner({ ask: 'failed', key, token, message })
      throw error
    } finally {
      stopHeartbeat()
    }
  }

  /** Loads a value, and stores it in the near cache unless this member owns the key (`isOwn`). */
  async #loadAndKeepCopy(key: string, load: Load<unknown>, isOwn: boolean): Promise<Value> {
    const flight = new Flight()
    this.#memory.running.add(key, flight)
    try {
      const value = await this.#callLoad(key, load)
      if (!isOwn) this.#memory.keep(this.#memory.copies, key, value, flight, this.#clock.now())
      return value
    } finally {
      this.#memory.running.remove(key, flight)
    }
  }

  async #callLoad(key: string, load: Load<unknown>): Promise<Value> {
    const { ttlMs, staleMs, missingMs, loadMs } = this.#times
    this.counts.loads++
    const began = this.#clock.now()
    // Created lazily, because most loads never read the signal.
    let timeout: AbortController | undefined
    const controller = (): AbortController => {
      timeout ??= new AbortController()
      return timeout
    }
    const loading: Loading = {
      tags: [],
      ttlMs,
      get signal() {
        return controller().signal
      },
    }
    let outer = currentLoad.getStore()
    while (outer?.hasEnded) outer = outer.outer
    const run: LoadCall = { handler: this, key, hasEnded: false, outer }
    try {
      const loaded = currentLoad.run(run, async () => ({ value: await load(key, loading) }))
      const found = await this.#clock.within(loaded, loadMs)
      if (found === undefined) {
        const text = `the load of '${key}' took longer than ${loadMs} ms`
        const error = new HearsayError('ERR_HEARSAY_TIMEOUT', text)
        controller().abort(error)
        throw error
      }
      const text = encodeValue(key, found.value)
      const tags = tagList(loading.tags)
      const isMissing = text === undefined
      const lifetime = clampTtlMs(loading.ttlMs)
      const leftMs = isMissing ? Math.min(missingMs, lifetime) : lifetime
      return { text, leftMs, staleMs: isMissing ? 0 : staleMs, tags }
    } catch (error) {
      this.counts.loadErrors++
      throw error
    } finally {
      run.hasEnded = true
      this.counts.loadMs += this.#clock.now() - began
    }
  }
}

/**
 * Encodes a value as JSON; undefined stays undefined. Throws `ERR_HEARSAY_CODEC` for values that JSON would
 * drop or replace, as `state.set` does.
 */
export function encodeValue(key: string, value: unknown): string | undefined {
  return value === undefined ? undefined : encodeJson(`the value of '${key}'`, value)
}
