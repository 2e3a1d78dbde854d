import { Backoff } from '../common/backoff.ts'
import { HearsayError, messageOf } from '../common/errors.ts'
import { clearTimeout, performance, setTimeout, sleep } from '../common/timers.ts'
import type { SeedTrouble } from '../health/health.ts'
import type { SeedCensus } from '../native.ts'
import { SEEDS_MAX, type SeedFunction, seed, seedList } from '../options/check.ts'
import type { SeedFailed } from './events.ts'

/**
 * While this member is alone, the interval between calls of the seed function doubles from the minimum to the
 * maximum.
 */
const ALONE_INTERVAL_MIN_MS = 1_000
const ALONE_INTERVAL_MAX_MS = 30_000
/**
 * Minimum interval between calls of the seed function once this member has peers. The interval grows with the
 * cluster, so that all members together make at most four calls per second.
 */
const DISCOVERY_INTERVAL_MS = 10_000
const INTERVAL_PER_MEMBER_MS = 250
/**
 * While no seed is live, one member calls the seed function at this interval. Seeds that restart at new
 * addresses wait only about a second to be contacted before they act as a new cluster.
 */
const LOST_SEEDS_INTERVAL_MS = 400
/** The other members stand in for a blocked first caller, and use the rest of the four calls per second. */
const LOST_SEEDS_INTERVAL_PER_MEMBER_MS = 700
/** Minimum delay between a member's departure and the resulting call of the seed function. */
const REDISCOVERY_DELAY_MS = 1_000
/**
 * If a call of the seed function is still pending after this time, the function is called again. A late
 * result of the first call can still be used.
 */
const DISCOVERY_TIMEOUT_MS = 60_000
/**
 * While the seed function keeps failing, `seedFailed` is emitted immediately and again after this delay,
 * which then doubles.
 */
const FAILURE_REPORT_BACKOFF_MS = 30_000

/** What {@link Joining} needs of its cluster. */
export interface JoinHost {
  /**
   * Starts to join through `seeds`. The addon also keeps contacting the earlier seeds in `retained`, but the
   * join does not wait for those. Throws once the cluster has stopped.
   */
  begin(seeds: string[], retained: string[]): void
  /** Replaces all seeds without starting a join. Throws once the cluster has stopped. */
  refresh(seeds: string[]): void
  /** What this member knows about its seeds; undefined once it has stopped. */
  census(): Omit<SeedCensus, 'hasReachedCluster' | 'reached' | 'missing'> | undefined
  /** Throws once the cluster is leaving or stopping. */
  check(): void
  /** The number of live members, including this one; undefined unless this member is running. */
  size(): number | undefined
  /** Emits the event `seedFailed`. */
  failed(failure: SeedFailed): void
  /** Called when the result of {@link Joining.trouble} changes. */
  troubled(): void
  joinTimeoutMs: number
  /** The addresses in the option `seeds`; empty if the option is a function. */
  seeds: readonly string[]
}

/**
 * Time beyond `joinTimeoutMs` that a join waits for the addon to report its end. On a busy machine that
 * report is late, and the join must not return before the `seedFailed` events have arrived.
 */
const JOIN_GRACE_MS = 5_000

/**
 * Runs a member's attempts to join one at a time. If the option `seeds` is a function, also calls it
 * periodically to discover members.
 */
export class Joining {
  readonly #host: JoinHost
  /**
   * One controller for each caller that waits for a join to finish, oldest first. Aborting it ends the wait.
   */
  #joinWaiters: AbortController[] = []
  #lastJoin: Promise<void> = Promise.resolve()
  #seedFunction: SeedFunction | undefined
  #timer: NodeJS.Timeout | undefined
  /** When the seed function is called next. */
  #nextPollAt = Number.POSITIVE_INFINITY
  readonly #aloneBackoff = new Backoff(ALONE_INTERVAL_MIN_MS, ALONE_INTERVAL_MAX_MS)
  /**
   * The addresses in the option `seeds`. If the option is a function, the addresses that it last returned.
   */
  #optionSeeds: readonly string[]
  /** The value of `#optionSeeds` at the first join, or when the last peer left. Other seeds count as added. */
  #baseSeeds: readonly string[]
  /** Seeds of the latest call of `Cluster.join`. */
  #joinSeeds: readonly string[] = []
  /** Whether the addon has received a seed list, even an empty one. */
  #hasStartedJoin = false
  /** The seed function's latest result, joined into one string for comparison. */
  #lastSeedResult = ''
  /** How often the seed function has been called. */
  #seedCallCount = 0
  /** Sequence number of the latest settled call of the seed function, starting at 1. */
  #lastSettledCall = 0
  /** When the seed function was called last. */
  #lastSeedCallAt = 0
  #seedProblem: Omit<SeedTrouble, 'alone'> | undefined
  /** Earliest time at which another failure of the seed function emits `seedFailed`. */
  #nextReportAt = Number.NEGATIVE_INFINITY
  readonly #reportBackoff = new Backoff(FAILURE_REPORT_BACKOFF_MS)

  constructor(host: JoinHost) {
    this.#host = host
    this.#optionSeeds = host.seeds
    this.#baseSeeds = host.seeds
  }

  /** Called when the addon reports that a join has finished. Wakes the caller that has waited longest. */
  ended(): void {
    this.#joinWaiters.shift()?.abort()
  }

  /** Wakes all callers that wait for a join, and stops polling the seed function. */
  end(): void {
    this.#seedFunction = undefined
    clearTimeout(this.#timer)
    for (const end of this.#joinWaiters) end.abort()
  }

  /**
   * Resolves when the addon reports that a join has finished, or at the latest after `joinTimeoutMs` plus a
   * grace period.
   */
  async wait(): Promise<void> {
    const end = new AbortController()
    this.#joinWaiters.push(end)
    await sleep(this.#host.joinTimeoutMs + JOIN_GRACE_MS, { signal: end.signal }).catch(() => {})
    this.#joinWaiters = this.#joinWaiters.filter((other) => other !== end)
  }

  /**
   * Joins through these seeds, once all earlier joins have finished. The seeds replace those of an earlier
   * `join` call, but not those of the option `seeds`.
   */
  async join(seeds: string[]): Promise<void> {
    if (seeds.length === 0) return
    await this.#enqueueJoin(() => {
      this.#joinSeeds = seeds
      return this.#join(seeds, this.#optionSeeds)
    })
  }

  async #enqueueJoin(join: () => Promise<void>): Promise<void> {
    const turn = this.#lastJoin.then(join)
    this.#lastJoin = turn.catch(() => {})
    await turn
  }

  async #join(seeds: readonly string[], others: readonly string[]): Promise<void> {
    this.#host.check()
    const end = this.wait()
    const unique = [...new Set(seeds)]
    const retained = [...new Set(others)].filter((seed) => !unique.includes(seed))
    this.#hasStartedJoin = true
    this.#host.begin(unique, retained.slice(0, SEEDS_MAX - unique.length))
    await end
    this.#host.check()
  }

  /**
   * Calls the user's seed function and joins through the result. With no seeds, this member bootstraps the
   * cluster. A failed call is retried soon. Resolves within `joinTimeoutMs`, but a later result is still
   * used.
   */
  async discover(seeds: SeedFunction): Promise<void> {
    const { joinTimeoutMs } = this.#host
    const call = ++this.#seedCallCount
    this.#lastSeedCallAt = performance.now()
    const answered = new AbortController()
    const used = this.#resolveAndJoin(seeds, call, () => answered.abort())
    // Avoid an unhandled rejection. After a timeout nothing awaits this promise, which rejects if the member
    // stops.
    used.catch(() => {})
    try {
      await sleep(joinTimeoutMs, { ref: false, signal: answered.signal })
      this.#reportSeedFailure(new Error(`no answer in ${joinTimeoutMs} ms`))
    } catch {
      // The sleep was aborted, so the function has settled in time.
      await used
    }
  }

  /** Calls the seed function and joins through its result, unless a later call has settled first. */
  async #resolveAndJoin(seeds: SeedFunction, call: number, answered: () => void): Promise<void> {
    let list: string[]
    const before = this.#lastSeedResult
    try {
      const answer = await seeds()
      if (call < this.#lastSettledCall) return
      list = this.#parseSeeds(answer)
    } catch (cause) {
      if (call >= this.#lastSettledCall) this.#reportSeedFailure(cause)
      return
    } finally {
      this.#lastSettledCall = Math.max(call, this.#lastSettledCall)
      answered()
    }
    this.#lastSeedResult = list.join()
    // The addon keeps retrying known seeds, so it needs an unchanged list only while this member is alone.
    const isNew = this.#lastSeedResult !== before
    const isNeeded = list.length > 0 ? isNew || this.#isAlone() : !this.#hasStartedJoin
    if (this.#host.size() === undefined || !isNeeded) return
    await this.#enqueueJoin(async () => {
      this.#optionSeeds = list
      if (!this.#hasStartedJoin) this.#baseSeeds = list
      if (!this.#hasStartedJoin) return await this.#join(list, this.#joinSeeds)
      this.#host.refresh([...new Set([...list, ...this.#joinSeeds])].slice(0, SEEDS_MAX))
    })
  }

  /** The addresses in the option `seeds`. If the option is a function, the addresses that it last returned. */
  get seeds(): readonly string[] {
    return this.#optionSeeds
  }

  /**
   * Whether a failing seed is probably just not running, and this member does not need it. Such a failure is
   * not logged as a warning. Before any member has left, a failure more likely means a misspelled seed.
   */
  isHarmlessFailure(seed: string): boolean {
    const census = this.#host.census()
    if (seed === 'seeds()' || !census?.toleratesAbsentSeeds) return false
    // Service discovery can list a new member before it listens, but a list without any live member is wrong.
    const isAdded = this.#optionSeeds.includes(seed) && !this.#baseSeeds.includes(seed)
    return isAdded ? !census.hasLostSeeds && !census.isLastMember : census.mayHaveHadLeave
  }

  #isAlone(): boolean {
    return this.#host.census()?.isAlone ?? false
  }

  /**
   * Validates the seed function's result. Empty entries, such as blank lines of a file, are skipped. Invalid
   * ones are skipped too, but reported as a failure.
   */
  #parseSeeds(answer: unknown): string[] {
    if (!Array.isArray(answer) || answer.length > SEEDS_MAX) return seedList(answer, 'seeds()')
    const texts = answer.map((entry: unknown) => (typeof entry === 'string' ? entry.trim() : (entry ?? '')))
    const list: string[] = []
    let wrong: unknown
    for (const [i, text] of texts.entries()) {
      if (text === '') continue
      try {
        list.push(seed(text, `seeds()[${i}]`))
      } catch (error) {
        wrong ??= error
      }
    }
    if (wrong !== undefined && list.length === 0) throw wrong
    if (wrong !== undefined) this.#reportSeedFailure(wrong)
    else {
      this.#nextReportAt = Number.NEGATIVE_INFINITY
      this.#reportBackoff.reset()
      this.#setSeedProblem(list.length === 0 ? { code: 'seeds-empty', detail: '' } : undefined)
    }
    return list
  }

  /**
   * The seed function's current problem, if any. An empty result is a problem only while this member is
   * alone, and not after its peers have left gracefully.
   */
  trouble(): SeedTrouble | undefined {
    if (this.#seedProblem === undefined) return undefined
    const alone = this.#host.size() !== undefined && this.#isAlone()
    if (this.#seedProblem.code === 'seeds-empty' && (!alone || this.#host.census()?.isLastMember))
      return undefined
    return { ...this.#seedProblem, alone }
  }

  #setSeedProblem(trouble: Omit<SeedTrouble, 'alone'> | undefined): void {
    const isSame = trouble?.code === this.#seedProblem?.code
    this.#seedProblem = trouble
    if (!isSame) this.#host.troubled()
  }

  #reportSeedFailure(cause: unknown): void {
    this.#setSeedProblem({ code: 'seeds-failing', detail: messageOf(cause) })
    const now = performance.now()
    if (now < this.#nextReportAt) return
    this.#nextReportAt = now + this.#reportBackoff.next()
    const message = `the seed function failed: ${messageOf(cause)}`
    const error = new HearsayError('ERR_HEARSAY_SEED', message, { cause })
    this.#host.failed({ seed: 'seeds()', error })
  }

  /** Keeps polling the seed function while this member runs, to find members at new addresses. */
  follow(seeds: SeedFunction): void {
    this.#seedFunction = seeds
    this.#schedulePoll(this.#pollIntervalMs())
  }

  /**
   * Calls the seed function soon after a member has died or left, because its replacement may have another
   * address.
   */
  departed(): void {
    if (this.#seedFunction === undefined) return
    const intervalMs = this.#pollIntervalMs()
    const census = this.#host.census()
    // Service discovery can still list the peers that have left.
    if (census?.isLastMember) this.#baseSeeds = this.#optionSeeds
    if (!census?.hasLostSeeds) {
      this.#schedulePoll(REDISCOVERY_DELAY_MS + (Math.random() * intervalMs) / 4)
      return
    }
    // Cancel a distant regular call, so that the two schedules do not add up.
    if (this.#nextPollAt > performance.now() + DISCOVERY_INTERVAL_MS)
      this.#nextPollAt = Number.POSITIVE_INFINITY
    this.#schedulePoll(intervalMs)
  }

  /** Calls the seed function as soon as its rate limit allows, because all seeds may have exited. */
  lookUpSoon(): void {
    if (this.#seedFunction === undefined) return
    this.#schedulePoll(Math.max(0, this.#lastSeedCallAt + LOST_SEEDS_INTERVAL_MS - performance.now()))
  }

  /** Milliseconds until the next regular call of the seed function. */
  #pollIntervalMs(): number {
    const size = this.#host.size() ?? 1
    const census = this.#host.census()
    if (census?.hasLostSeeds) {
      if (census.isFirstCaller) return LOST_SEEDS_INTERVAL_MS
      return size * LOST_SEEDS_INTERVAL_PER_MEMBER_MS * (0.5 + Math.random())
    }
    if (census?.isAlone) return Math.max(this.#aloneBackoff.delayMs, size * INTERVAL_PER_MEMBER_MS)
    this.#aloneBackoff.reset()
    return Math.max(DISCOVERY_INTERVAL_MS, size * INTERVAL_PER_MEMBER_MS) * (0.9 + Math.random() / 5)
  }

  /** Schedules a call of the seed function after `afterMs`, unless one is due sooner. */
  #schedulePoll(afterMs: number): void {
    const due = performance.now() + afterMs
    if (due >= this.#nextPollAt) return
    this.#nextPollAt = due
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => void this.#pollSeedFunction(), afterMs).unref()
  }

  async #pollSeedFunction(): Promise<void> {
    const seeds = this.#seedFunction
    const size = this.#host.size()
    if (seeds === undefined || size === undefined) return
    const isPending =
      this.#lastSettledCall < this.#seedCallCount &&
      performance.now() < this.#lastSeedCallAt + DISCOVERY_TIMEOUT_MS
    // This throws only if the cluster stops meanwhile.
    if (!isPending) await this.discover(seeds).catch(() => {})
    if (this.#isAlone()) this.#aloneBackoff.next()
    this.#nextPollAt = Number.POSITIVE_INFINITY
    if (this.#seedFunction !== undefined) this.#schedulePoll(this.#pollIntervalMs())
  }
}
