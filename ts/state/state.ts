import { types } from 'node:util'
import { readEntries, readKeys } from '../addon/packed.ts'
import type { RawChange } from '../addon/reader.ts'
import { isBacklogged, writtenVersion } from '../addon/written.ts'
import {
  argument,
  boolean,
  type Check,
  callable,
  checkKey,
  integer,
  isThenable,
  object,
  rejectOptions,
  string,
  wrongArgument,
} from '../common/check.ts'
import { type Codec, decode, encode, isJsonCodec } from '../common/codec.ts'
import {
  AbortError,
  callAddon,
  codeOf,
  fromNative,
  HearsayError,
  messageOf,
  throwIfAborted,
} from '../common/errors.ts'
import { perProcess } from '../common/per-process.ts'
import type { KeyOf, KeyUnder, NoSchema, SchemaShape, ValueOf } from '../common/schema.ts'
import { Stream } from '../common/stream.ts'
import type { Telemetry } from '../common/telemetry.ts'
import { TTL_MAX_MS } from '../common/ttl.ts'
import { type LoopOptions, signal, timeoutMs, type WaitOptions } from '../common/wait.ts'
import type { Lagged } from '../members/events.ts'
import type { NativeCluster } from '../native.ts'
import { ownValue, sharedValue } from './decoded.ts'
import type { Durability } from './durability.ts'
import { type CheckedFence, type Fence, type FenceOptions, throwFenceLost } from './fence.ts'
import { checkSpread, type Spread, type SpreadOptions, unknownKeyError } from './spread.ts'
import {
  type CurrentValue,
  type NextValue,
  REMOVE,
  type UpdatedValue,
  type UpdateOptions,
  type Updates,
} from './update.ts'
import { SPACES, type StateChange, type Watcher, type Watchers } from './watchers.ts'

/** The result of `state.set`. */
export interface Written {
  /**
   * The version of this write: an opaque string. Compare two versions of one key with `<` or `>` to find the
   * newer one.
   */
  version: string
  /**
   * Backpressure signal: writes have exceeded `bandwidth.bytesPerSecondMax` for over a second, or the send
   * queue is filling up. The write is valid, but replicates later.
   */
  backlogged: boolean
}

/** Maximum changes queued for a slow watcher. Beyond that, only the newest change of each key is kept. */
const WATCH_BUFFER_MAX = 1_024
/**
 * Marks an entry in a page of scan results that is followed by another entry. On the last entry of a page, it
 * means that there is a next page.
 */
const MORE_ENTRIES_MARKER = 1

/** Options of `state.set`. */
export interface WriteOptions extends FenceOptions {
  /** TTL in milliseconds, 1 to 31,536,000,000,000. Default `Infinity`: the key stays until it is deleted. */
  ttlMs?: number | undefined
  /**
   * Removes the value from all members when this member leaves, dies or restarts. Default `false`.
   *
   * Watchers get an `expire` change, and a `set` change if the member was only partitioned and returns.
   * Cannot be combined with a finite `ttlMs`.
   */
  ephemeral?: boolean | undefined
}

/** Options of `state.deleteAndSpread`. */
export interface DeleteAndSpreadOptions extends FenceOptions, Pick<SpreadOptions, 'timeoutMs' | 'signal'> {}

/** Options of `state.setAndSpread`. */
export interface SetAndSpreadOptions extends WriteOptions, DeleteAndSpreadOptions {}

/** Options of `state.keys` and `state.entries`. Keys are sorted by their UTF-8 bytes. */
export interface PrefixOptions<P extends string = string> {
  /** Lists only keys that start with this string. Default: all keys. */
  prefix?: P | undefined
  /**
   * Lists only keys that sort after this string. Pass the last key of one page to get the next page.
   *
   * Pages are not a snapshot, but a key that exists throughout appears exactly once.
   */
  after?: string | undefined
  /** Maximum number of keys, at least 1. A shorter result is the last page. Default: no limit. */
  limit?: number | undefined
}

/** Options of `state.watch`. */
export interface WatchOptions extends LoopOptions {
  /**
   * Shares each decoded value with the other watchers that set this option. Use it for a watcher per client.
   * Default `false`: each watcher gets its own copy.
   *
   * JSON values are deeply frozen. Values of other codecs cannot be frozen, and must not be modified.
   */
  shared?: boolean | undefined
}

/** @internal What a {@link State} needs of its cluster. */
export interface StateHost {
  /** The running member; throws `ERR_HEARSAY_STOPPED`. */
  native(): NativeCluster
  codec: Codec
  /** Whether `codec` wraps the output of a namespace's own codec in a JSON string of base64. */
  isBase64: boolean
  /** The option `limits.valueBytesMax`, or its default. */
  valueBytesMax: number
  /** Names a key in the errors of `update` and of the codec, for a feature whose keys mean nothing to its callers. */
  describeKey?(key: string): string
  /**
   * Prefix of this namespace's keys: {@link SPACES}, the namespace's name and U+0000. Empty for
   * `cluster.state`.
   */
  space: string
  /** The watchers of all namespaces. */
  watchers: Watchers
  /** Counts changes that a slow watcher has skipped. */
  lagged(lagged: Lagged): void
  /** Reports an error that has no caller to throw to. */
  failed(error: HearsayError): void
  durability: Durability
  updates: Updates
  telemetry: Telemetry
  /** Returns the addon's request id of a lock that this member acquired; undefined for any other value. */
  requestOf(lock: unknown): number | undefined
}

const hosts = perProcess('state hosts', () => new WeakMap<object, StateHost>())

/** @internal Returns the internals behind a `State`, for code that works with encoded values. */
export const hostOf = (state: State): StateHost => hosts.get(state) as StateHost

/**
 * A key-value store that is replicated to every member: eventually consistent and last-writer-wins.
 *
 * Reads and writes are synchronous and use the local replica.
 */
export class State<S extends SchemaShape = NoSchema> {
  readonly #host: StateHost

  /** @internal Created by `Cluster.start`. */
  constructor(host: StateHost) {
    this.#host = host
    hosts.set(this, host)
  }

  /**
   * Writes a value to the local replica and starts replicating it.
   *
   * By default a key has at most 512 bytes and an encoded value at most 1 MiB. A later message can overtake
   * the write; {@link State.setAndSpread} waits until all members have it.
   *
   * @throws `ERR_HEARSAY_KEY` or `ERR_HEARSAY_VALUE` for an invalid key or an oversized value,
   * `ERR_HEARSAY_CODEC` if the value cannot be encoded, `ERR_HEARSAY_STORE_FULL`, `ERR_HEARSAY_QUOTA` or
   * `ERR_HEARSAY_STOPPED`. With the `lock` option, also `ERR_HEARSAY_LOCK_LOST`.
   * @example
   * ```ts
   * cluster.state.set('flags/beta', { on: true })
   * cluster.state.set('banner', 'back at noon', { ttlMs: 60_000 })
   * ```
   */
  set<K extends KeyOf<S>>(key: K, value: ValueOf<S, K>, options?: WriteOptions): Written {
    const full = this.#fullKey(key)
    const { ttlMs, ephemeral, lock } = checkWrite(options)
    const fence = this.#checkLockOption(lock)
    const encoded = this.#encode(key, value)
    /** The version as 32 hex digits, followed by one more character if writes are backlogged. */
    const written = this.#callWithKey(full, (native) => {
      if (fence !== undefined) {
        return (
          native.setFenced(fence.request, full, Buffer.from(encoded), ttlMs, ephemeral) ??
          throwFenceLost(key, fence)
        )
      }
      return typeof encoded === 'string'
        ? native.setText(full, encoded, ttlMs, ephemeral)
        : native.setBytes(full, encoded, ttlMs, ephemeral)
    })
    return { version: writtenVersion(written), backlogged: isBacklogged(written) }
  }

  /**
   * Writes a default value, unless the key has a value on this member, and returns whether it did.
   *
   * Any `set` or `delete` from another member overrides a default, even an older one. That makes it safe to
   * call before the state has arrived.
   *
   * It also writes a key that this member knows to be deleted. Of two concurrent defaults, all members keep
   * the same one.
   *
   * @throws The errors of {@link State.set}.
   * @example
   * ```ts
   * cluster.state.setDefault('config', { retries: 3 })
   * ```
   */
  setDefault<K extends KeyOf<S>>(key: K, value: ValueOf<S, K>): boolean
  setDefault<K extends KeyOf<S>>(key: K, value: ValueOf<S, K>, options?: unknown): boolean {
    rejectOptions('setDefault', options, 'remove them, or use `set` for a value that expires')
    const full = this.#fullKey(key)
    const encoded = this.#encode(key, value)
    return this.#callWithKey(full, (native) => native.setDefault(full, encoded))
  }

  /**
   * Reads a value from the local replica, or returns `undefined` if there is none.
   *
   * @throws `ERR_HEARSAY_CODEC` if the value cannot be decoded, or `ERR_HEARSAY_STOPPED`.
   * @example
   * ```ts
   * const banner = cluster.state.get('banner') ?? 'Welcome'
   * ```
   */
  get<K extends KeyOf<S>>(key: K): ValueOf<S, K> | undefined {
    const full = this.#fullKey(key)
    const json = isJsonCodec(this.#host.codec)
    const encoded = this.#callWithKey(full, (native) => (json ? native.getText(full) : native.getBytes(full)))
    return encoded === null ? undefined : (this.#decode(key, encoded) as ValueOf<S, K>)
  }

  /** Returns whether the key has a value in the local replica. */
  has(key: KeyOf<S>): boolean {
    const full = this.#fullKey(key)
    return this.#callWithKey(full, (native) => native.has(full))
  }

  /**
   * Returns the milliseconds until a key expires: `Infinity` if it has no TTL or is ephemeral, and
   * `undefined` if it has no value.
   *
   * @throws `ERR_HEARSAY_STOPPED`.
   * @example
   * ```ts
   * const remainingMs = cluster.state.ttlMs('banner')
   * ```
   */
  ttlMs(key: KeyOf<S>): number | undefined {
    const full = this.#fullKey(key)
    const ttlMs = this.#callWithKey(full, (native) => native.ttlMs(full))
    if (ttlMs === null) return undefined
    return ttlMs < 0 ? Number.POSITIVE_INFINITY : ttlMs
  }

  /**
   * Deletes a key, starts replicating the delete, and returns whether the key had a value.
   *
   * It does nothing to a key that has not reached this member yet; {@link State.deleteAndSpread} deletes it too.
   *
   * @throws `ERR_HEARSAY_KEY` or `ERR_HEARSAY_STOPPED`. With the `lock` option, also `ERR_HEARSAY_LOCK_LOST`.
   * @example
   * ```ts
   * cluster.state.delete('flags/beta')
   * ```
   */
  delete(key: KeyOf<S>, options?: FenceOptions): boolean {
    const full = this.#fullKey(key)
    // When this method is a `forEach` callback, `options` is an array index.
    const hasOptions = typeof options === 'object' && options !== null
    const fence = hasOptions ? this.#checkLockOption(argument(deleteOptions, options, '').lock) : undefined
    if (fence === undefined) return this.#callWithKey(full, (native) => native.delete(full))
    return (
      this.#callWithKey(full, (native) => native.deleteFenced(fence.request, full)) ??
      throwFenceLost(key, fence)
    )
  }

  /**
   * Changes a key atomically, like `INCR` or compare-and-set in Redis, and resolves with the new value once
   * all live members have it.
   *
   * `change` runs at most once, in this process, on a copy of the newest value. It returns the new value, or
   * {@link REMOVE} to delete the key. It must not be async. If it throws, the value stays and the call rejects
   * with that error. Updates of one key are linearizable; `set` and `delete` of that key are not ordered with
   * them. Updates need a quorum, as locks do.
   *
   * Every update rewrites the key, even if `change` throws or returns the same value, and makes an ephemeral
   * value an ordinary one. Concurrent updates of one key on one member become one write: `watch` skips their
   * intermediate values, and all of them reject if the last value exceeds a limit. A call that stalls for
   * lack of CPU can fail with `ERR_HEARSAY_LOCK_LOST`.
   *
   * @throws `ERR_HEARSAY_NO_QUORUM`, `ERR_HEARSAY_TIMEOUT`, `ERR_HEARSAY_LOCK_LOST`, `ERR_HEARSAY_STOPPED` or
   * an `AbortError`. If the error's `mayHaveRun` is false, nothing was changed; if true, the change takes
   * effect once or not at all. Also `ERR_HEARSAY_ARGUMENT`, `ERR_HEARSAY_BUSY` above 65,536 pending calls,
   * and the errors of `set`.
   * @example
   * ```ts
   * const number = await cluster.state.update('orders', (n = 0) => n + 1)
   * ```
   */
  async update<K extends KeyOf<S>, R extends NextValue<S, K>>(
    key: K,
    change: (value: CurrentValue<S, K>) => R,
    options?: UpdateOptions,
  ): Promise<UpdatedValue<R>> {
    const full = this.#fullKey(key)
    argument(callable, change, 'change')
    const { ttlMs, keepTtl = true, timeoutMs, signal, lock } = argument(updateOptions, options ?? {}, '')
    const fence = this.#checkLockOption(lock)
    this.#callWithKey(full, (native) => native.checkWrite(full, 0))
    const apply = (before: Buffer | undefined): { value: unknown; bytes: Buffer | undefined } => {
      // Copy the input and the output, because the `bytes` codec would share its arrays with the caller.
      const current = before === undefined ? undefined : this.#decode(key, Buffer.from(before))
      const value: unknown = change(current as CurrentValue<S, K>)
      const staysMissing = value === undefined && before === undefined
      if (value === REMOVE || staysMissing) return { value: undefined, bytes: undefined }
      checkNextValue(value)
      const bytes = Buffer.from(this.#encode(key, value))
      // Check the size here, so that an oversized value fails only this call, not the others that are batched
      // with it.
      this.#callWithKey(full, (native) => native.checkWrite(full, bytes.length))
      return { value, bytes }
    }
    const subject = this.#describeKey(key)
    const run = (): Promise<unknown> =>
      this.#host.updates.run(full, { subject, apply, ttlMs, keepTtl, timeoutMs, signal, fence })
    return (await this.#host.telemetry.trace('update', this.#namespace, run)) as UpdatedValue<R>
  }

  /**
   * Lists the keys that have a value, sorted.
   *
   * @example
   * ```ts
   * const flags = cluster.state.keys({ prefix: 'flags/' })
   * const page = cluster.state.keys({ prefix: 'users/', limit: 100 })
   * const next = cluster.state.keys({ prefix: 'users/', limit: 100, after: page.at(-1) })
   * ```
   */
  keys(options?: PrefixOptions): KeyOf<S>[] {
    const keys: string[] = []
    for (const page of this.#scanPages(false, options)) {
      for (const key of readKeys(page)) keys.push(this.#shortKey(key))
    }
    return keys as KeyOf<S>[]
  }

  /**
   * Lists keys and their values, sorted by key.
   *
   * @throws `ERR_HEARSAY_CODEC` if a value cannot be decoded.
   * @example
   * ```ts
   * const flags = new Map(cluster.state.entries({ prefix: 'flags/' }))
   * ```
   */
  entries<const P extends string = string>(
    options?: PrefixOptions<P>,
  ): [KeyUnder<S, P>, ValueOf<S, KeyUnder<S, P>>][] {
    const entries: [string, unknown][] = []
    for (const page of this.#scanPages(true, options)) {
      for (const [key, encoded] of readEntries(page, isJsonCodec(this.#host.codec))) {
        const short = this.#shortKey(key)
        entries.push([short, this.#decode(short, encoded)])
      }
    }
    return entries as [KeyUnder<S, P>, ValueOf<S, KeyUnder<S, P>>][]
  }

  /** The number of keys that have a value, read in constant time. A key that has just expired can still count. */
  get size(): number {
    const { space } = this.#host
    return this.#callAddon((native) => (space === '' ? native.length() : native.namespaceLength(space)))
  }

  /**
   * Iterates over future changes of the keys that start with `prefix`.
   *
   * The changes of one key never go back to an older version. A reader that falls 1,024 changes behind gets
   * only the latest value of each key, and the `lagged` event counts the skipped ones.
   *
   * @throws `ERR_HEARSAY_STOPPED`. The loop throws an `AbortError` when `signal` is aborted.
   * @example
   * ```ts
   * const changes = cluster.state.watch('flags/') // watch first, so that no change is missed
   * const flags = new Map(cluster.state.entries({ prefix: 'flags/' }))
   * for await (const { type, key, value } of changes) {
   *   if (type === 'set') flags.set(key, value)
   *   else flags.delete(key)
   * }
   * ```
   */
  watch<const P extends string = string>(
    prefix?: P,
    options?: WatchOptions,
  ): AsyncIterableIterator<StateChange<KeyUnder<S, P>, ValueOf<S, KeyUnder<S, P>>>> & AsyncDisposable {
    return this.#watch(prefix ?? '', options) as never
  }

  #watch(prefix: string, options: WatchOptions = {}): Watcher {
    if (typeof prefix === 'function' || typeof options === 'function') {
      const call = 'for await (const change of state.watch(prefix)) callback(change)'
      throw new HearsayError('ERR_HEARSAY_ARGUMENT', `watch takes no callback; write: ${call}`)
    }
    const full = this.#fullPrefix(prefix)
    const { signal, timeoutMs, shared = false } = argument(watchOptions, options, '')
    const native = this.#host.native()
    const watched = this.#host.space === '' ? { prefix } : { prefix, namespace: this.#namespace }
    const watcher: Watcher = new Stream({
      max: WATCH_BUFFER_MAX,
      signal,
      timeoutMs,
      keyOf: (raw) => raw.key,
      map: (raw) => this.#decodeChange(raw, shared),
      onDropped: (dropped) => this.#host.lagged({ source: 'watch', dropped, ...watched }),
      onClosed: (watcher) => {
        if (this.#host.watchers.delete(full, watcher)) native.unwatch(full)
      },
    })
    if (!signal?.aborted) this.#host.watchers.add(full, watcher, native.watch(full))
    return watcher
  }

  /**
   * Waits for replication: until all live members, or `others` other members, have acknowledged a write.
   *
   * It waits for `version` or a newer one. The default is the newest version on this member, which may be a
   * delete.
   *
   * @throws `ERR_HEARSAY_TIMEOUT` after `timeoutMs`, naming the missing members. The write was applied and
   * keeps replicating. Also `ERR_HEARSAY_KEY` if this member knows no write of the key, `ERR_HEARSAY_BUSY`
   * above 65,536 waiting calls, `ERR_HEARSAY_SEED` while a seed refuses this member's keys or label,
   * `ERR_HEARSAY_STOPPED` or an `AbortError`.
   * @example
   * ```ts
   * const { version } = cluster.state.set('config', { retries: 5 })
   * await cluster.state.spread('config', { version, others: 2 })
   * ```
   */
  async spread(key: KeyOf<S>, options?: SpreadOptions): Promise<void> {
    const full = this.#fullKey(key)
    await this.#spread(full, key, checkSpread(options, 'spread'))
  }

  async #spread(full: string, key: string, checked: Spread): Promise<void> {
    const timeoutMs = checked.timeoutMs ?? this.#callAddon((native) => native.detectionMs())
    try {
      await this.#host.durability.spread(full, key, { ...checked, timeoutMs })
    } catch (error) {
      if (codeOf(error) !== 'ERR_HEARSAY_KEY') throw error
      // The key is either invalid, in which case this throws, or unknown.
      this.#callAddon((native) => native.checkWrite(full, 0))
      throw unknownKeyError(key)
    }
  }

  /**
   * Writes a value, and resolves once every live member reads it or a newer one, like `SET` in Redis.
   *
   * It is {@link State.set} followed by {@link State.spread}. The last writer wins, and no quorum is needed.
   * With `lock`, a quorum of the lock voters must have the write too, so that the next holder sees it.
   *
   * @throws The errors of `set`, after which nothing was written. Also the errors of `spread`, and
   * `ERR_HEARSAY_LOCK_LOST` if the lock is lost before a quorum has the write: if `mayHaveRun` is true, the write
   * was applied and keeps replicating.
   * @example
   * ```ts
   * await cluster.state.setAndSpread('config', { retries: 5 })
   * cluster.broadcast('reload', 'config') // every subscriber finds the new value
   * ```
   */
  async setAndSpread<K extends KeyOf<S>>(
    key: K,
    value: ValueOf<S, K>,
    options?: SetAndSpreadOptions,
  ): Promise<Written> {
    const { timeoutMs, signal, ...write } = argument(setAndSpreadOptions, options ?? {}, '')
    throwIfAborted(signal)
    const written = this.set(key, value, write as WriteOptions)
    const fence = this.#checkLockOption(write.lock)
    await this.#spreadOwnWrite(key, { version: written.version, timeoutMs, signal }, fence)
    return written
  }

  /**
   * Deletes a key, and resolves once every live member has the delete or a newer write, like `DEL` in Redis.
   *
   * It also deletes a value that has not reached this member yet, unless that value has a later timestamp. It
   * therefore leaves a tombstone even if the key never existed. With `lock`, it needs a quorum of the lock voters, as
   * {@link State.setAndSpread} does.
   *
   * @throws The errors of `delete` or `ERR_HEARSAY_STORE_FULL`, after which nothing was deleted. Also the errors
   * of `spread`: if `mayHaveRun` is true, the delete was applied and keeps replicating.
   * @example
   * ```ts
   * await cluster.state.deleteAndSpread('flags/beta')
   * ```
   */
  async deleteAndSpread(key: KeyOf<S>, options?: DeleteAndSpreadOptions): Promise<void> {
    const full = this.#fullKey(key)
    const { lock, ...wait } = argument(deleteAndSpreadOptions, options ?? {}, '')
    const fence = this.#checkLockOption(lock)
    throwIfAborted(wait.signal)
    const written =
      this.#callWithKey(full, (native) => native.forceDelete(full, fence?.request)) ??
      throwFenceLost(key, fence as CheckedFence)
    await this.#spreadOwnWrite(key, { version: writtenVersion(written), ...wait }, fence)
  }

  /** Waits for the replication of a write that was just applied, so each error has `mayHaveRun`. */
  async #spreadOwnWrite(
    key: KeyOf<S>,
    options: SpreadOptions,
    fence: CheckedFence | undefined,
  ): Promise<void> {
    try {
      await this.#spread(this.#fullKey(key), key, { ...checkSpread(options, 'spread'), fence })
    } catch (error) {
      if (error instanceof AbortError) throw new AbortError(error.cause, true)
      if (!(error instanceof HearsayError) || error.mayHaveRun) throw error
      const text = `${error.message}. The write of '${key}' was applied, but its replication is unconfirmed.`
      throw new HearsayError(error.code, text, { cause: error, mayHaveRun: true })
    }
  }

  /**
   * Waits until all writes that this member has made or received are on disk and would survive a power loss.
   *
   * @throws `ERR_HEARSAY_STORAGE` if the disk fails or the `storage` option is not set, `ERR_HEARSAY_TIMEOUT`
   * after `timeoutMs` (default 5,000), `ERR_HEARSAY_STOPPED` or an `AbortError`.
   */
  async flush(options?: WaitOptions): Promise<void> {
    await this.#host.durability.flush(options)
  }

  /** The name of the namespace; empty for `cluster.state`. */
  get #namespace(): string {
    return this.#host.space.slice(SPACES.length, -1)
  }

  #checkLockOption(lock: unknown): CheckedFence | undefined {
    if (lock === undefined) return undefined
    const request = this.#host.requestOf(lock)
    if (request !== undefined) return { key: (lock as Fence).key, request }
    throw wrongArgument('lock', 'the object that `lock` or `lead` of this member provided', lock)
  }

  #callAddon<T>(call: (native: NativeCluster) => T): T {
    return callAddon(this.#host.native(), call)
  }

  /** Calls the addon for the key `full`, and explains the encoding and the prefix that the caller cannot see. */
  #callWithKey<T>(full: string, call: (native: NativeCluster) => T): T {
    try {
      return this.#callAddon(call)
    } catch (error) {
      const { space, isBase64, valueBytesMax } = this.#host
      if (isBase64 && codeOf(error) === 'ERR_HEARSAY_VALUE') throw explainBase64(error, valueBytesMax)
      if (codeOf(error) === 'ERR_HEARSAY_CODEC')
        throw new HearsayError('ERR_HEARSAY_CODEC', `the value of '${this.#shortKey(full)}' is not UTF-8`)
      // The key length in the addon's error includes the namespace prefix, except for an empty key.
      if (space === '' || full === '' || codeOf(error) !== 'ERR_HEARSAY_KEY') throw error
      const text = `${messageOf(error)}, ${Buffer.byteLength(space)} of them for the namespace`
      throw new HearsayError('ERR_HEARSAY_KEY', text)
    }
  }

  #decodeChange(raw: RawChange, isShared: boolean): StateChange | undefined {
    const { type, version, origin } = raw
    const key = this.#shortKey(raw.key)
    if (type !== 'set') return { type, key, value: undefined, version, origin }
    try {
      const read = isShared ? sharedValue : ownValue
      const value = read(raw, isJsonCodec(this.#host.codec), () => this.#decode(key, raw.bytes))
      return { type, key, value, version, origin }
    } catch (error) {
      this.#host.failed(fromNative(error))
      return undefined
    }
  }

  /**
   * Scans keys, and their values if `values` is set. Yields packed pages for {@link readKeys} and
   * {@link readEntries}.
   */
  *#scanPages(values: boolean, options: PrefixOptions = {}): Generator<Buffer, void> {
    const { prefix = '', after: start, limit } = argument(prefixOptions, options, '')
    const full = this.#fullPrefix(prefix)
    // The cursor is kept as bytes, because keys that other programs write need not be UTF-8.
    let after: Buffer | undefined = start === undefined ? undefined : Buffer.from(this.#host.space + start)
    for (let left = limit ?? Number.POSITIVE_INFINITY; left > 0;) {
      const page = this.#callAddon((native) => native.scan(full, after, values, left))
      if (page.length === 0) return
      yield page
      const { last, count } = countRecords(page)
      if (page[last + 4] !== MORE_ENTRIES_MARKER) return
      after = page.subarray(last + 9, last + 9 + page.readUInt32LE(last + 5))
      left -= count
    }
  }

  /** Validates a key and adds the namespace prefix. */
  #fullKey(key: unknown): string {
    checkKey(key)
    const { space } = this.#host
    if (space !== '') return key === '' ? '' : space + key
    if (!key.startsWith(SPACES)) return key
    const text = 'keys that begin with U+10FFFF U+10FFFF hearsay/ are reserved for namespaces'
    throw new HearsayError('ERR_HEARSAY_KEY', text)
  }

  /** Validates a key prefix, which may be empty, and adds the namespace prefix. */
  #fullPrefix(prefix: string): string {
    return argument(string, prefix, 'prefix') === '' ? this.#host.space : this.#fullKey(prefix)
  }

  /** Strips the namespace prefix from a key. */
  #shortKey(full: string): string {
    return full.slice(this.#host.space.length)
  }

  #describeKey(key: string): string {
    return this.#host.describeKey?.(key) ?? `'${key}'`
  }

  #encode(key: string, value: unknown): string | Uint8Array {
    return encode(this.#host.codec, `the value of ${this.#describeKey(key)}`, value)
  }

  #decode(key: string, encoded: string | Buffer): unknown {
    return decode(this.#host.codec, `the value of ${this.#describeKey(key)}`, encoded)
  }
}

/** Extends the addon's error for an oversized value, which counts the bytes after their base64 encoding. */
function explainBase64(error: unknown, valueBytesMax: number): HearsayError {
  const room = 3 * Math.floor((valueBytesMax - '""'.length) / 4)
  const why = `a namespace with its own codec stores base64, which leaves room for ${room} bytes`
  const remedy = 'Split the value, or raise limits.valueBytesMax.'
  return new HearsayError('ERR_HEARSAY_VALUE', `${messageOf(error)} as base64: ${why}. ${remedy}`)
}

/** The number of records in a packed page, and the offset of the last one. */
function countRecords(page: Buffer): { last: number; count: number } {
  for (let last = 0, count = 1; ; count++) {
    const next = last + 4 + page.readUInt32LE(last)
    if (next >= page.length) return { last, count }
    last = next
  }
}

const prefixOptions = object({ prefix: string, after: string, limit: integer(1) })
const watchOptions = object({
  signal: (value) => signal(value, 'watch.signal'),
  timeoutMs: (value) => timeoutMs(value, 'watch.timeoutMs'),
  shared: (value) => boolean(value, 'watch.shared'),
})
const finiteTtlMs = integer(1, TTL_MAX_MS)
const ttlMs: Check<number | undefined> = (value, path) =>
  value === Number.POSITIVE_INFINITY ? undefined : finiteTtlMs(value, path)
/**
 * Accepts any value for the option `lock`. `State` validates it later, because only the member can recognize
 * its own locks.
 */
const lock = (value: unknown): unknown => value
const writeOptions = object({ ttlMs, ephemeral: boolean, lock })
const deleteOptions = object({ lock })
const setAndSpreadOptions = object({ ttlMs, ephemeral: boolean, lock, timeoutMs, signal })
const deleteAndSpreadOptions = object({ lock, timeoutMs, signal })
const updateOptions = object({
  signal,
  timeoutMs: integer(1, 2_147_483_647),
  ttlMs,
  keepTtl: boolean,
  lock,
})

function checkNextValue(value: unknown): void {
  if (value === undefined) {
    const remedy = 'return the new value, or REMOVE to delete the key'
    throw new HearsayError(
      'ERR_HEARSAY_ARGUMENT',
      `change returned undefined, so nothing was changed: ${remedy}`,
    )
  }
  if (!isThenable(value)) return
  // Avoid an unhandled rejection: the caller gets the error below, and nothing else awaits this promise.
  if (types.isPromise(value)) value.catch(() => {})
  throw new HearsayError(
    'ERR_HEARSAY_ARGUMENT',
    'change must return the new value, not a promise; it cannot be async',
  )
}

function checkWrite(options: WriteOptions | undefined): Omit<WriteOptions, 'lock'> & { lock?: unknown } {
  if (options === undefined) return {}
  const checked = argument(writeOptions, options, '')
  if (checked.ttlMs === undefined || checked.ephemeral !== true) return checked
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', 'ephemeral and ttlMs cannot be given together')
}
