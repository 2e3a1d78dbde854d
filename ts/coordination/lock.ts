import type { NativeEvent } from '../addon/packed.js'
import { offAbort, onAbort } from '../common/abort.js'
import { beginWait, endWait } from '../common/alive.js'
import { checkKey as checkText, show } from '../common/check.js'
import {
  AbortError,
  attempt,
  callAddon,
  codeOf,
  type Deferred,
  deferred,
  fromNative,
  HearsayError,
  stoppedError,
  throwIfAborted,
} from '../common/errors.js'
import { honest } from '../common/signal.js'
import { clearInterval, DELAY_MAX_MS, performance, setInterval, sleep } from '../common/timers.js'
import { checkWait, type WaitOptions } from '../common/wait.js'
import type { NativeCluster } from '../native.js'
import { type KeyLock, keyLockLost } from '../state/round.js'
import { LockQueue } from './lock-queue.js'
import type { LockObserver } from './observer.js'

/** Longest key in bytes. */
const KEY_BYTES_MAX = 256
/** Default of `timeoutMs`. */
const DEFAULT_TIMEOUT_MS = 30_000
/** How long a call with a `timeoutMs` of 0 waits for the first answer. */
const TRY_LOCK_TIMEOUT_MS = 5_000
/** Locks that a member holds and waits for, at most. The addon has the same limit. */
const REQUESTS_MAX = 65_536

/** Prefix of the space of tasks with a leader, so that they share no keys with locks. The name of the namespace follows. */
export const LEAD_SPACE = '\0lead'

/** The space of the locks that `state.update` takes. The state key follows. */
const UPDATE_SPACE = '\0update'

/** Options of `lock`. */
export interface LockOptions extends WaitOptions {
  /** How long to wait for the lock, in milliseconds. With 0, the call rejects if the lock is taken. Default 30,000. */
  timeoutMs?: number | undefined
}

/** A distributed lock that this process holds. */
export interface Held extends AsyncDisposable {
  /** The name of the lock. */
  readonly key: string
  /**
   * Fencing token: increases with each grant of this lock. Send it with every write, and have your database reject lower tokens. For
   * `cluster.state`, pass this whole object as the option `lock`.
   */
  readonly token: number
  /**
   * Aborted with `ERR_HEARSAY_LOCK_LOST` when the lock is lost or this member starts to leave.
   *
   * After a pause of the process, `aborted` is correct immediately, and the `abort` event follows.
   */
  readonly signal: AbortSignal
  /** Whether the lease is valid at this moment, also in code that blocks the event loop. It can expire right after the check. */
  readonly valid: boolean
  /** Releases the lock. Further calls do nothing. */
  release(): Promise<void>
}

/** What locks take of their cluster. */
export interface LockHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  /** Its name. */
  name(): string
  /** Whether this member has what earlier holders of locks have spread. */
  isWhole(): boolean
  /** Waits until it is. Rejects as `Cluster.ready` does. */
  synced(timeoutMs: number, signal: AbortSignal | undefined): Promise<void>
  /** @internal Hears of waits and losses. */
  observer?: LockObserver
}

/** A lock that a member holds, as operators see it. */
export interface HeldLock {
  readonly key: string
  /** The name of its namespace; absent outside of namespaces. */
  readonly namespace?: string
  /** Whether its holder leads the task `key`. */
  readonly leads: boolean
  readonly token: number
  /** For how long it has been held. */
  readonly heldMs: number
}

interface Pending {
  space: string
  key: string
  hasWork: boolean
  resolve(held: Holding): void
  reject(error: Error): void
}

class Holding implements Held {
  readonly key: string
  /** Whether a function runs under the lock that gives it back when it has settled. */
  readonly hasWork: boolean
  readonly token: number
  readonly #request: number
  readonly #locks: Locks
  readonly #space: string
  readonly #since = performance.now()
  readonly #controller = new AbortController()
  readonly signal: AbortSignal = honest(this.#controller, () => this.#checkLease())
  #ended = false
  /** For a lock of `state.update`: its round's wait for the addon. */
  step: Deferred<void> | undefined

  constructor(locks: Locks, { space, key, hasWork }: Pending, request: number, token: number) {
    this.#locks = locks
    this.#space = space
    this.key = key
    this.hasWork = hasWork
    this.#request = request
    this.token = token
  }

  /** The number by which the addon knows `lock`, if that is one of `locks`. */
  static requestOf(lock: unknown, locks: Locks): number | undefined {
    const isHolding = typeof lock === 'object' && lock !== null && #request in lock
    return isHolding && lock.#locks === locks ? lock.#request : undefined
  }

  /** Whether `state.update` took it. */
  get isInternal(): boolean {
    return this.#space.startsWith(UPDATE_SPACE)
  }

  get valid(): boolean {
    return !this.#ended && this.#locks.holds(this.#request)
  }

  get shown(): HeldLock {
    const leads = this.#space.startsWith(LEAD_SPACE)
    const namespace = leads ? this.#space.slice(LEAD_SPACE.length) : this.#space
    const { key, token } = this
    const heldMs = Math.round(performance.now() - this.#since)
    return { key, ...(namespace === '' ? {} : { namespace }), leads, token, heldMs }
  }

  async release(): Promise<void> {
    if (this.#ended) return
    const wasLost = !this.valid
    this.#ended = true
    this.#locks.release(this.#request)
    this.step?.reject(keyLockLost())
    if (wasLost) this.#reportLoss()
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release()
  }

  /** Detects a lost lock before its event arrives. */
  #checkLease(): void {
    if (!this.#ended && !this.#locks.holds(this.#request)) this.expire()
  }

  /** The lease of the lock has expired. */
  expire(): void {
    if (this.#ended) return
    this.#ended = true
    this.#reportLoss()
    this.lose(lost(this.key))
  }

  #reportLoss(): void {
    // `state.update` reports the loss of its lock to its caller.
    if (!this.isInternal) this.#locks.observer?.lost(this.shown)
  }

  /** The lock has ended though nobody gave it back: aborts its signal. */
  lose(why: Error): void {
    this.#ended = true
    this.#controller.abort(why)
    this.step?.reject(codeOf(why.cause) === 'ERR_HEARSAY_STOPPED' ? why.cause : keyLockLost())
  }

  /** The lock is to end soon: aborts its signal, though it is still held. */
  warn(why: Error): void {
    this.#controller.abort(why)
  }
}

/** The locks of one cluster and its namespaces. */
export class Locks {
  readonly #host: LockHost
  readonly #pending = new Map<number, Pending>()
  readonly #held = new Map<number, Holding>()
  /** The requests of those that have a function that runs. */
  readonly #working = new Set<number>()
  readonly #queue = new LockQueue()
  /** Objects that stand for a lock in the option `lock` of writes, each with that lock. */
  readonly #aliases = new WeakMap<object, Held>()
  /** Ends the wait of `stepDown`. */
  #resting: AbortController | undefined
  #attending: NodeJS.Timeout | undefined
  #ended: Error | undefined

  constructor(host: LockHost) {
    this.#host = host
  }

  /** @internal */
  get observer(): LockObserver | undefined {
    return this.#host.observer
  }

  /** See `Cluster.lock`; `space` tells keys of namespaces and of leaders apart. */
  async lock<T>(
    space: string,
    key: string,
    work: ((held: Held) => T | Promise<T>) | LockOptions | undefined,
    options?: LockOptions,
  ): Promise<Held | T> {
    if (typeof work !== 'function') {
      // Otherwise a function that comes last, as in the Web Locks API, would never run, and nobody would give the lock back.
      if (options !== undefined) {
        const message = `lock takes the function before the options, got ${show(work)} in its place`
        throw new HearsayError('ERR_HEARSAY_ARGUMENT', message)
      }
      return this.#observed(space, key, checkWait(work, 'lock'), false)
    }
    const held = await this.#observed(space, key, checkWait(options, 'lock'), true)
    try {
      // Work that waits for the signal would never hear of a loss that came before it.
      held.signal.throwIfAborted()
      const result = await work(held)
      // While this member leaves, the signal is aborted before the lock ends.
      if (held.signal.aborted && !held.valid) throw lost(key, held.signal.reason)
      return result
    } catch (error) {
      if (!held.signal.aborted || isLost(error)) throw error
      throw lost(key, error)
    } finally {
      await held.release()
    }
  }

  /** @internal Waits for the lock under which `state.update` changes a key, until `signal` is aborted. */
  async lockStateKey(key: string, signal: AbortSignal): Promise<KeyLock> {
    // State keys can be longer than the names of locks, and spaces have no limit.
    const held = await this.acquire(UPDATE_SPACE + key, 'update', { timeoutMs: DELAY_MAX_MS, signal }, true)
    const request = this.requestOf(held) as number
    const advanced = async (): Promise<void> => {
      const holding = this.#held.get(request)
      if (holding === undefined) throw this.#ended ?? keyLockLost()
      holding.step = deferred()
      await holding.step.promise
    }
    return { request, advanced, release: () => held.release() }
  }

  /** The number by which the addon knows a lock that was granted here; undefined for any other value. */
  requestOf(lock: unknown): number | undefined {
    return Holding.requestOf(this.#aliases.get(lock as object) ?? lock, this)
  }

  /** Lets `alias` fence writes as `lock` does, and returns it. */
  alias(lock: Held, alias: Held): Held {
    this.#aliases.set(alias, lock)
    return alias
  }

  #observed(
    space: string,
    key: string,
    wait: Parameters<Locks['acquire']>[2],
    hasWork: boolean,
  ): Promise<Held> {
    const acquire = (): Promise<Held> => this.acquire(space, key, wait, false, hasWork)
    return this.observer?.wait(space, acquire) ?? acquire()
  }

  /** Whether functions run under locks. */
  get haveWork(): boolean {
    return this.#working.size > 0
  }

  /**
   * Prepares to leave: grants no more locks here, and aborts the signals of all held ones. Resolves when the functions that run under locks
   * have settled, so that they do not overlap with the next holders, or after `timeoutMs`.
   */
  async stepDown(why: Error, timeoutMs: number): Promise<void> {
    this.#ended ??= why
    this.#queue.end()
    for (const [request, { reject }] of [...this.#pending]) {
      reject(why)
      this.release(request)
    }
    for (const [request, held] of [...this.#held]) {
      const text = `the lock '${held.key}' is being released because this member is leaving`
      const reason = new HearsayError('ERR_HEARSAY_LOCK_LOST', text)
      if (held.hasWork) held.warn(reason)
      else {
        held.lose(reason)
        this.release(request)
      }
    }
    if (!this.haveWork) return
    this.#resting = new AbortController()
    await sleep(timeoutMs, { signal: this.#resting.signal }).catch(() => {})
  }

  /**
   * Waits for a lock. The process stays alive meanwhile, unless the call `isBackground`. With `hasWork`, a function will run under the lock and
   * give it back when it has settled; `stepDown` waits for that.
   *
   * Holders read in the state what those before them wrote, so a member that joins or was cut off gets no lock before it has that.
   */
  async acquire(
    space: string,
    key: string,
    wait: { timeoutMs?: number; signal?: AbortSignal },
    isBackground = false,
    hasWork: boolean = isBackground,
  ): Promise<Held> {
    checkKey(key)
    const { timeoutMs = DEFAULT_TIMEOUT_MS, signal } = wait
    throwIfAborted(signal)
    if (this.#ended !== undefined) throw stoppedError(this.#ended)
    // With the length in front, no characters of a key make it that of another space.
    const full = `${space.length}\0${space}${key}`
    if (this.#queue.size + this.#pending.size + this.#held.size >= REQUESTS_MAX) {
      const message = `too many held locks and lock requests: at most ${REQUESTS_MAX}`
      throw new HearsayError('ERR_HEARSAY_BUSY', message)
    }
    const deadline = performance.now() + (timeoutMs === 0 ? TRY_LOCK_TIMEOUT_MS : timeoutMs)
    if (!isBackground) beginWait()
    try {
      for (;;) {
        const leftMs = Math.max(1, Math.ceil(deadline - performance.now()))
        if (!this.#host.isWhole()) await this.#host.synced(leftMs, signal)
        const held = await this.#request({ space, key, hasWork }, full, {
          timeoutMs,
          deadline,
          signal,
        })
        // It may have been out of sight of the others when it asked, and have met them since.
        if (this.#ended === undefined && this.#host.isWhole()) return held
        await held.release()
        // A listener has ended this member between the grant and now.
        if (this.#ended !== undefined) throw this.#ended
      }
    } finally {
      if (!isBackground) endWait()
    }
  }

  /** Asks for a lock once, and waits for it. `full` is its key with that of its space. */
  async #request(
    wanted: Pick<Pending, 'space' | 'key' | 'hasWork'>,
    full: string,
    { timeoutMs, deadline, signal }: { timeoutMs: number; deadline: number; signal: AbortSignal | undefined },
  ): Promise<Holding> {
    let request: number | undefined
    let abort = (): void => {}
    try {
      const held = await new Promise<Holding>((resolve, reject) => {
        const send = (): number | undefined => {
          try {
            if (this.#ended !== undefined) throw stoppedError(this.#ended)
            const leftMs = timeoutMs === 0 ? 0 : Math.max(1, Math.ceil(deadline - performance.now()))
            const call = wanted.space.startsWith(UPDATE_SPACE) ? 'lockForUpdate' : 'lock'
            request = callAddon(this.#host.native(), (native) => native[call](full, leftMs))
            this.#pending.set(request, { ...wanted, resolve, reject })
          } catch (error) {
            reject(error)
          }
          return request
        }
        const leave = this.#queue.enqueue(send, deadline)
        abort = () => {
          reject(new AbortError(signal?.reason))
          leave()
          if (request !== undefined) this.release(request)
        }
        onAbort(signal, abort)
      })
      // If the signal was aborted after the lock was granted, `abort` has given the lock back.
      throwIfAborted(signal)
      return held
    } finally {
      if (request !== undefined) {
        this.#pending.delete(request)
        this.#queue.complete(request)
      }
      offAbort(signal, abort)
    }
  }

  /** What this member holds: at most `max` locks, the oldest first, and how many others. */
  list(max: number): { held: HeldLock[]; more: number } {
    const all = [...this.#held.values()].filter((holding) => !holding.isInternal)
    const held = all.slice(0, max).map((holding) => holding.shown)
    return { held, more: all.length - held.length }
  }

  /** Whether the lock of this request is held now. */
  holds(request: number): boolean {
    return this.#held.has(request) && attempt(() => this.#host.native().holdsLock(request)) === true
  }

  /** Gives a lock back, or gives up waiting for it. */
  release(request: number): void {
    this.#pending.delete(request)
    this.#forget(request)
    // If the member has stopped, its locks have ended with it.
    attempt(() => this.#host.native().unlock(request))
  }

  /** Takes an event of the addon about a lock. */
  deliver(event: NativeEvent): void {
    if (event.type === 'lockLost') {
      const held = this.#held.get(event.request)
      this.#forget(event.request)
      held?.expire()
    } else if (event.type === 'updateAdvanced') {
      const held = this.#held.get(event.request)
      held?.step?.resolve()
      if (held !== undefined) held.step = undefined
    } else if (event.type === 'lockRefused') {
      const pending = this.#pending.get(event.request)
      const isOwn = event.message === `${this.#host.name()} holds it`
      const why = isOwn
        ? `${event.message}, which is this member; release it first, because locks are not reentrant`
        : event.message
      pending?.reject(refused(pending.key, event.code, why))
    } else if (event.type === 'lockGranted') {
      const pending = this.#pending.get(event.request)
      if (pending === undefined) return
      const held = new Holding(this, pending, event.request, event.token)
      this.#held.set(event.request, held)
      if (held.hasWork) this.#working.add(event.request)
      this.#attend()
      pending.resolve(held)
    }
  }

  /** Ends all locks and all waiting calls, as this member leaves or has stopped, before anybody else can get the locks. */
  end(why: Error): void {
    this.#ended ??= why
    this.#queue.end()
    for (const { reject } of this.#pending.values()) reject(why)
    this.#pending.clear()
    this.#resting?.abort()
    for (const [request, held] of [...this.#held]) {
      this.#forget(request)
      held.lose(lost(held.key, why))
    }
  }

  #forget(request: number): void {
    this.#held.delete(request)
    this.#working.delete(request)
    if (!this.haveWork) this.#resting?.abort()
    if (this.#held.size > 0) return
    clearInterval(this.#attending)
    this.#attending = undefined
  }

  /** Tells the engine as often as it wants that the event loop turns. Otherwise it gives the locks back after `locks.blockedMaxMs`. */
  #attend(): void {
    if (this.#attending !== undefined) return
    const heartbeat = (): number | undefined => attempt(() => this.#host.native().attendLocks())
    const everyMs = heartbeat()
    if (everyMs !== undefined) this.#attending = setInterval(heartbeat, everyMs).unref()
  }
}

/** Throws unless this can be the key of a lock or a claim, or the name of a task. */
export function checkKey(key: unknown, of: 'lock' | 'claim' | 'task' = 'lock'): void {
  checkText(key)
  const bytes = Buffer.byteLength(key)
  if (bytes >= 1 && bytes <= KEY_BYTES_MAX) return
  const what = of === 'task' ? 'name' : 'key'
  throw new HearsayError(
    'ERR_HEARSAY_KEY',
    `a ${of}'s ${what} must have 1..${KEY_BYTES_MAX} bytes, got ${bytes}`,
  )
}

function lost(key: string, cause?: unknown): HearsayError {
  if (isLost(cause)) return cause
  return new HearsayError('ERR_HEARSAY_LOCK_LOST', `the lock '${key}' was lost`, { cause })
}

function isLost(error: unknown): error is HearsayError {
  return codeOf(error) === 'ERR_HEARSAY_LOCK_LOST'
}

function refused(key: string, code: string, message: string): HearsayError {
  const text =
    code === 'ERR_HEARSAY_NO_QUORUM'
      ? `no lock '${key}': ${message}`
      : `the lock '${key}' is not free: ${message}`
  return fromNative(Object.assign(new Error(text), { code }))
}
