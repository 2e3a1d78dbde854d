import { isRunning } from './addon/natives.ts'
import { type AnyCluster, type ClusterSource, checkedCluster } from './any-cluster.ts'
import type { Cluster } from './cluster.ts'
import { warnOnce } from './common/check.ts'
import { bound } from './common/context.ts'
import { attempt, codeOf, HearsayError, messageOf } from './common/errors.ts'
import { perProcess } from './common/per-process.ts'
import { after, type Timer } from './common/timers.ts'
import { limitReporterOf } from './internals.ts'

/**
 * Maximum calls per integration that wait for the cluster to start. Further calls reject with
 * `ERR_HEARSAY_BUSY`.
 */
const WAITING_CALLS_MAX = 10_000
/**
 * Delay before retrying a cluster start that failed. Subscribers depend on this timer, because they make no
 * further calls that would trigger a retry.
 */
const START_RETRY_DELAY_MS = 5_000

/**
 * Whether this process belongs to `next build`, which loads the application's modules and renders its static
 * pages.
 */
export const isNextBuild = (): boolean => process.env.NEXT_PHASE === 'phase-production-build'

/**
 * Starts a cluster on demand by calling the application's function. Integrations that were given the same
 * function share one starter, so the cluster starts only once.
 */
export interface ClusterStarter<C> {
  start(): Promise<C>
  /** Calls `listener` once, as soon as the cluster is running. Does not start the cluster. */
  whenStarted(listener: (cluster: C) => void): void
  /**
   * Calls `listener` whenever a new member starts, until the returned function is called. Only `lazyCluster`
   * provides this method, because it can replace a member that has left.
   */
  follow?(listener: (cluster: C) => void): () => void
}

export const starters: WeakMap<object, ClusterStarter<unknown>> = perProcess('starters', () => new WeakMap())

/** Builds a starter that calls an application's function once, and again only after a failure. */
function createStarter<C extends Pick<Cluster, 'namespace'>>(
  source: () => C | Promise<C>,
): ClusterStarter<C> {
  const listeners: ((cluster: C) => void)[] = []
  let starting: Promise<C> | undefined
  let started: C | undefined
  const start = async (): Promise<C> => {
    started = checkedCluster(await source())
    for (const listener of listeners.splice(0)) listener(started)
    return started
  }
  return {
    start() {
      starting ??= start().catch((error) => {
        starting = undefined
        throw error
      })
      return starting
    },
    whenStarted: (listener) => void (started === undefined ? listeners.push(listener) : listener(started)),
  }
}

interface ResourceListener<T> {
  attach(opened: T): () => void
  detach?: (() => void) | undefined
  /** The member to which the listener was last attached. */
  cluster?: object | undefined
  /** Whether adding this listener starts the cluster, instead of waiting for another caller to start it. */
  starts: boolean
}

/**
 * Defers the creation of an integration's resource, such as a namespace or a cache, until the cluster runs.
 *
 * Given a running cluster, it opens the resource immediately. Given a function that starts a cluster, it
 * opens the resource at the first call that needs it. It also opens the resource when other code starts the
 * cluster, because the other members then expect this member to answer their requests.
 */
export class FirstUse<T extends object, C extends Pick<Cluster, 'namespace'> = AnyCluster> {
  readonly #openResource: (cluster: C) => T
  readonly #starter: ClusterStarter<C> | undefined
  readonly #waitingCalls: { run(opened: T): void; reject(error: unknown): void }[] = []
  readonly #listeners = new Set<ResourceListener<T>>()
  #current: { cluster: C; opened: T } | undefined
  #isStarting = false
  /** Whether a call was rejected, and no member has reported that yet. */
  #hasOverflowed = false
  #retryTimer: Timer | undefined
  #stopFollowingRestarts: (() => void) | undefined

  /** Throws `ERR_HEARSAY_ARGUMENT` if `source` is neither a cluster nor a function. */
  constructor(source: ClusterSource<C>, open: (cluster: C) => T) {
    // Run `open` in the async context of this constructor. It would otherwise inherit the trace and the
    // `AsyncLocalStorage` values of whichever HTTP request starts the cluster.
    this.#openResource = bound(open)
    if (typeof source !== 'function') {
      this.#openOnCluster(checkedCluster(source))
      return
    }
    this.#starter = starters.getOrInsertComputed(source, () => createStarter(source)) as ClusterStarter<C>
    // Ignore a failure to open the resource here: the first call of `use` retries, and gets the error.
    this.#starter.whenStarted((cluster) => attempt(() => this.#openOnCluster(cluster)))
  }

  /** The integration's resource, or undefined if the cluster has not started yet. */
  get opened(): T | undefined {
    return this.#current?.opened
  }

  /**
   * The integration's resource, if a call can use it immediately. Undefined while earlier calls are queued,
   * and while the cluster has yet to start or to restart.
   */
  get running(): T | undefined {
    return this.#isOpen && this.#waitingCalls.length === 0 ? this.opened : undefined
  }

  get #isOpen(): boolean {
    return this.#current !== undefined && (this.#starter === undefined || isRunning(this.#current.cluster))
  }

  /**
   * Runs `work` synchronously if the cluster is running, and otherwise after its start, in call order.
   * Rejects if the start fails.
   */
  use<R>(work: (opened: T) => R | PromiseLike<R>): Promise<R> {
    return new Promise((resolve, reject) => {
      const { running } = this
      if (running !== undefined) return resolve(work(running))
      if (this.#waitingCalls.length >= WAITING_CALLS_MAX) {
        this.#hasOverflowed = true
        const text = `the call was rejected, because ${WAITING_CALLS_MAX} calls are already waiting for the cluster to start`
        throw new HearsayError('ERR_HEARSAY_BUSY', text)
      }
      this.#waitingCalls.push({ run: bound((opened: T) => resolve(work(opened))), reject })
      void this.#startAndRunWaitingCalls()
    })
  }

  /**
   * Runs `work` like {@link use}, for a caller that cannot await the result. Errors are thrown, but become
   * process warnings if `work` has to wait for the member to start, or if the member has stopped.
   */
  send(work: (opened: T) => void): void {
    const warn = (error: unknown): void => warnOfFailure('a message was not sent to other servers', error)
    const { running } = this
    try {
      if (running === undefined) this.use(work).catch(warn)
      else work(running)
    } catch (error) {
      if (codeOf(error) !== 'ERR_HEARSAY_STOPPED') throw error
      warn(error)
    }
  }

  /**
   * Calls `attach` when the cluster is running, and starts the cluster unless `starts` is false. The returned
   * function detaches or cancels.
   */
  listen(attach: (opened: T) => () => void, starts = true): () => void {
    const listener: ResourceListener<T> = {
      attach: this.#starter === undefined ? attach : bound(attach),
      starts,
    }
    const isOpen = this.#isOpen
    if (isOpen) Object.assign(listener, { cluster: this.#current?.cluster, detach: attach(this.opened as T) })
    this.#listeners.add(listener)
    // Move the listeners to each new member that starts. They make no calls of their own, so they would
    // otherwise stay attached to a member that has left.
    this.#stopFollowingRestarts ??= this.#starter?.follow?.((cluster) =>
      attempt(() => this.#openOnCluster(cluster)),
    )
    if (!isOpen && starts) void this.#startAndRunWaitingCalls()
    return () => {
      if (this.#listeners.delete(listener)) listener.detach?.()
      if (this.#listeners.size > 0) return
      this.#stopFollowingRestarts?.()
      this.#stopFollowingRestarts = undefined
    }
  }

  async #startAndRunWaitingCalls(): Promise<void> {
    if (this.#isStarting || this.#starter === undefined) return
    this.#isStarting = true
    this.#retryTimer?.cancel()
    try {
      const cluster = await this.#starter.start()
      const opened = this.#openOnCluster(cluster)
      // Calls that are made during this loop are appended to the queue, and run in order.
      for (const { run, reject } of this.#waitingCalls) {
        try {
          run(opened)
        } catch (error) {
          reject(error)
        }
      }
      if (this.#hasOverflowed)
        limitReporterOf(cluster)('calls waiting for the member to start', WAITING_CALLS_MAX)
      this.#hasOverflowed = false
    } catch (error) {
      for (const { reject } of this.#waitingCalls) reject(error)
      if (!isNextBuild() && [...this.#listeners].some(({ starts }) => starts)) {
        warnOfFailure('subscribers get no messages until the cluster starts', error)
        this.#retryTimer = after(START_RETRY_DELAY_MS, () => void this.#startAndRunWaitingCalls()).unref()
      }
    }
    this.#waitingCalls.length = 0
    this.#isStarting = false
  }

  #openOnCluster(cluster: C): T {
    if (this.#current?.cluster !== cluster) this.#current = { cluster, opened: this.#openResource(cluster) }
    const { opened } = this.#current
    // The same member has new listeners if they were added after it stopped, and no other has replaced it.
    for (const listener of [...this.#listeners]) {
      if (listener.cluster === cluster) continue
      listener.cluster = cluster
      attempt(() => listener.detach?.())
      listener.detach = undefined
      try {
        listener.detach = listener.attach(opened)
      } catch (error) {
        warnOfFailure('a subscription failed', error)
      }
    }
    return opened
  }
}

function warnOfFailure(what: string, error: unknown): void {
  warnOnce(what, () => `${what}: ${messageOf(error)}`)
}
