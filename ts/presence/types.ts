import type { AnyCluster } from '../any-cluster.ts'
import type { Cluster } from '../cluster.ts'

/** A `Cluster` with any schema, reduced to the methods that presence uses. */
export type PresenceCluster = AnyCluster & Pick<Cluster, 'ready'>

/** Options of {@link presence}. Set the same on all members. */
export interface PresenceOptions {
  /**
   * How long a person stays listed after their last connection closes, in milliseconds: at most a day.
   * Default 5,000.
   *
   * It keeps a page reload or a server restart from showing people as offline.
   */
  graceMs?: number | undefined
}

/** A person in a room, listed once regardless of their connections. */
export interface Person<M> {
  /** The ID that was passed to `add`. */
  readonly id: string
  /** The latest metadata from any server. All readers share this object, so copy it before you change it. */
  readonly meta: M
  /** The number of open connections on all servers; 0 during the grace period. */
  readonly tabs: number
}

/** The changes in a room since the listener's previous call. A change of `tabs` alone is not reported. */
export interface Changes<M> {
  /** People who entered the room. */
  readonly joined: readonly Person<M>[]
  /** People whose `meta` changed. */
  readonly updated: readonly Person<M>[]
  /** IDs of the people who left the room. */
  readonly left: readonly string[]
}

/** One connection of a person, such as a browser tab. */
export interface Tab<M> {
  /**
   * Replaces the person's metadata in this room. Does nothing after `remove`.
   *
   * @throws The errors of {@link Presence.add}.
   */
  update(meta: M): void
  /** Removes this connection. Further calls do nothing. */
  remove(): void
}

/**
 * Tracks who is online in each room across all servers. Opened by {@link presence}.
 *
 * All methods throw `ERR_HEARSAY_ARGUMENT` unless `room` and `id` are strings of 1 to 256 bytes.
 */
export interface Presence<M = unknown> {
  /**
   * Registers a person's connection to a room on this server.
   *
   * `meta` is visible on all servers, and replaces the person's metadata in this room. Without it, the
   * current metadata stays.
   *
   * @throws `ERR_HEARSAY_CODEC` if `meta` is not JSON, or `ERR_HEARSAY_VALUE` if its JSON exceeds 1,000
   * bytes.
   * @example
   * ```ts
   * const tab = online.add('room:42', 'user:7', { name: 'Ada' })
   * socket.on('close', () => tab.remove())
   * ```
   */
  add(room: string, id: string, meta?: M): Tab<M>
  /** Lists the people in a room on all servers, from local memory and in no particular order. */
  list(room: string): Person<M>[]
  /** Returns a person in a room, or `undefined` if they are not in it. */
  get(room: string, id: string): Person<M> | undefined
  /** Returns the number of people in a room, regardless of their connections. */
  count(room: string): number
  /**
   * Calls `listener` with a room's future changes, at most every 50 ms, and returns a function that stops
   * watching.
   *
   * @example
   * ```ts
   * const unwatch = online.watch('room:42', ({ joined, left }) => console.log(joined, left))
   * ```
   */
  watch(room: string, listener: (changes: Changes<M>) => void): () => void
  /**
   * Resolves when this server has the lists of all current members, except any that do not answer for 5 s.
   *
   * It rejects with `ERR_HEARSAY_STOPPED` if the member stops first.
   */
  readonly ready: Promise<void>
}
