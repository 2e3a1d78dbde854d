import { EventEmitter } from 'node:events'
import { rejectOptions, show, wrongArgument } from '../common/check.ts'
import { HearsayError } from '../common/errors.ts'
import { isHash, nameOf } from '../common/hashed-names.ts'
import { applicationEpochMs, queueMicrotask } from '../common/timers.ts'
import type { Cache } from './types.ts'

/** TTL for values that are stored without one: a year, which in practice means until eviction. */
const DEFAULT_TTL_MS = 31_536_000_000
/** A smaller number of milliseconds is a TTL, because as an expiry time it would be before 1974. */
const EXPIRY_TIME_MIN = 1e11
/** Stands for the empty key, which a cache rejects. It has the form of a hashed key. */
const EMPTY_KEY = `#${'0'.repeat(43)}`

/** An entry of `setMany`. keyv 5 passes `ttl`, and keyv 6 passes `expires`. */
export interface KeyvEntry {
  key: string
  value: unknown
  /** TTL in milliseconds. */
  ttl?: number | undefined
  /** Expiry time in milliseconds since the Unix epoch. */
  expires?: number | undefined
}

/**
 * A store for keyv 5 and 6, and through it for cache-manager and NestJS.
 *
 * `set` and `delete` resolve when the old value is invalidated on all servers. Each Keyv namespace needs its
 * own store, but the stores can share one cache.
 *
 * @example
 * ```ts
 * import { cache, KeyvStore } from 'hearsay/cache'
 * import { Keyv } from 'keyv'
 *
 * const keyv = new Keyv({ store: new KeyvStore(cache(cluster, 'app')), namespace: 'users' })
 * ```
 */
export class KeyvStore extends EventEmitter {
  /** Options that keyv reads. Keyv 5 disables iteration unless the store names a dialect that it knows. */
  opts: Record<string, unknown> = { dialect: 'redis' }
  readonly #cacheOrOpener: Cache<unknown> | (() => Cache<unknown> | Promise<Cache<unknown>>)
  #namespace: string | undefined
  /** Whether a `Keyv` instance has assigned this store's `namespace`. */
  #hasNamespace = false
  /** Whether a Keyv is being constructed with this store, and is about to set its namespace. */
  #isKeyvStarting = false
  /**
   * Whether keyv 6 uses this store. It passes an expiry time in place of a TTL, and leaves it to the store to
   * prefix keys with the namespace.
   */
  #isKeyv6 = false

  /** Creates a store on a cache, or on a function that opens one. The function is called at each use. */
  constructor(cache: Cache<unknown> | (() => Cache<unknown> | Promise<Cache<unknown>>))
  constructor(cache: Cache<unknown> | (() => Cache<unknown> | Promise<Cache<unknown>>), options?: unknown) {
    super()
    rejectOptions('KeyvStore', options, 'pass `namespace` and `ttl` to Keyv')
    this.#cacheOrOpener = cache
  }

  async #withCache<T>(work: (cache: Cache<unknown>) => T): Promise<Awaited<T>> {
    return await work(
      typeof this.#cacheOrOpener === 'function' ? await this.#cacheOrOpener() : this.#cacheOrOpener,
    )
  }

  /** The namespace, set by keyv. `clear` deletes only its values. */
  get namespace(): string | undefined {
    return this.#namespace
  }

  /**
   * Sets the namespace.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` if a second Keyv with another namespace uses this store.
   */
  set namespace(namespace: string | undefined) {
    if (this.#hasNamespace && this.#isKeyvStarting && namespace !== this.#namespace) {
      const text = `this store already has the namespace ${show(this.#namespace)}: create a separate KeyvStore on the same cache for the namespace ${show(namespace)}`
      throw new HearsayError('ERR_HEARSAY_ARGUMENT', text)
    }
    this.#hasNamespace = true
    this.#isKeyvStarting = false
    this.#namespace = namespace
  }

  /**
   * Adds a listener. The constructor of `Keyv` listens for `error` just before it sets the namespace, which
   * lets this store detect a second `Keyv`.
   */
  override on(event: string | symbol, listener: (...args: never[]) => void): this {
    if (event === 'error') {
      this.#isKeyvStarting = true
      queueMicrotask(() => {
        this.#isKeyvStarting = false
      })
    }
    return super.on(event, listener as (...args: unknown[]) => void)
  }

  /** Declares to keyv 6 that `set` takes an expiry time instead of a TTL. */
  get capabilities(): { expires: boolean } {
    this.#isKeyv6 = true
    return { expires: true }
  }

  /** Resolves with the stored value, or `undefined` if there is none. */
  // biome-ignore lint/suspicious/noExplicitAny: keyv asks for a value of whatever type the caller names.
  get(key: string): Promise<any> {
    return this.#withCache((cache) => cache.get(this.#fullKey(key)))
  }

  /** Resolves with the values, in the order of the keys. */
  // biome-ignore lint/suspicious/noExplicitAny: as `get`.
  getMany(keys: string[]): Promise<any[]> {
    return Promise.all(keys.map((key) => this.get(key)))
  }

  /** Resolves to whether the key has a value. */
  async has(key: string): Promise<boolean> {
    return (await this.get(key)) !== undefined
  }

  /** Resolves to whether each key has a value. */
  hasMany(keys: string[]): Promise<boolean[]> {
    return Promise.all(keys.map((key) => this.has(key)))
  }

  /** Stores a value on the member that owns its key. */
  async set(key: string, value: unknown, time?: number): Promise<boolean> {
    const left = this.#ttlMsOf(time)
    const full = this.#fullKey(key)
    // The value has already expired.
    if (left <= 0) await this.#withCache((cache) => cache.delete(full))
    else {
      const tags = this.namespace ? [nameOf(this.namespace)] : []
      await this.#withCache((cache) =>
        cache.set(full, value, { ttlMs: Math.min(Math.ceil(left), DEFAULT_TTL_MS), tags }),
      )
    }
    return true
  }

  /** Stores several values. */
  setMany(entries: KeyvEntry[]): Promise<boolean[]> {
    return Promise.all(entries.map(({ key, value, ttl, expires }) => this.set(key, value, expires ?? ttl)))
  }

  /** Deletes a value; resolves to whether there was one. */
  async delete(key: string): Promise<boolean> {
    const held = this.has(key)
    // Start the delete synchronously, so that a read right after this call misses.
    await Promise.all([held, this.#withCache((cache) => cache.delete(this.#fullKey(key)))])
    return held
  }

  /** Deletes several values. Resolves to whether each existed (keyv 6), or whether any did (keyv 5). */
  // biome-ignore lint/suspicious/noExplicitAny: the two versions of keyv ask for different types.
  async deleteMany(keys: string[]): Promise<any> {
    const held = this.hasMany(keys)
    await Promise.all([held, this.#withCache((cache) => cache.delete(keys.map((key) => this.#fullKey(key))))])
    // A repeated key is already gone at its second occurrence.
    const undeleted = new Set(keys)
    const existed = (await held).map((isHeld, i) => undeleted.delete(keys[i] as string) && isHeld)
    return this.#isKeyv6 ? existed : existed.includes(true)
  }

  /** Deletes all values of the namespace; without a namespace, all values of the cache. */
  clear(): Promise<void> {
    return this.#withCache((cache) =>
      this.namespace ? cache.deleteTag(nameOf(this.namespace)) : cache.clear(),
    )
  }

  /**
   * Iterates over the entries of the namespace, by scanning the whole cache. Keys over 256 bytes are skipped.
   */
  // biome-ignore lint/suspicious/noExplicitAny: as `get`.
  async *iterator(namespace: string | undefined = this.namespace): AsyncGenerator<any, void> {
    const prefix = namespace ? `${namespace}:` : ''
    for await (const [key, value] of await this.#withCache((cache) => cache.entries({ prefix }))) {
      if (key === EMPTY_KEY) yield ['', value]
      else if (!isHash(key)) yield [this.#isKeyv6 ? key.slice(prefix.length) : key, value]
    }
  }

  /** Does nothing, because the cache may have other users. Call the cache's `close` instead. */
  async disconnect(): Promise<void> {}

  /** keyv forwards whatever the application has set, also a numeric string. */
  #ttlMsOf(time: unknown): number {
    const ms = Number(time ?? 0)
    if (Number.isNaN(ms)) throw wrongArgument('ttl', 'a number of milliseconds, or undefined for none', time)
    if (this.#isKeyv6 && ms > EXPIRY_TIME_MIN) return ms - applicationEpochMs()
    return ms || DEFAULT_TTL_MS
  }

  #fullKey(given: string): string {
    // keyv passes a number on unchanged.
    const [key, { namespace }] = [String(given), this]
    const isNamed = !namespace || (!this.#isKeyv6 && key.startsWith(`${namespace}:`))
    return nameOf(isNamed ? key : `${namespace}:${key}`) || EMPTY_KEY
  }
}
