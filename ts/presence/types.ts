import type { AnyCluster } from '../any-cluster.js'
import type { Cluster } from '../cluster.js'

/** A cluster of whatever schema, as far as presence needs it. */
export type PresenceCluster = AnyCluster & Pick<Cluster, 'ready'>

/** Options of {@link presence}. All members should use the same. */
export interface PresenceOptions {
  /**
   * How long a person without tabs stays in the lists, in milliseconds, at most a day: a reload or the end of a server then shows nobody as
   * offline. Default 5,000.
   */
  graceMs?: number | undefined
}

/** A person in a room, once for all tabs and servers. */
export interface Person<M> {
  readonly id: string
  /** What was given last, at any server. All readers share it, so copy it before you change it. */
  readonly meta: M
  /** Open tabs on all servers; 0 while the person may still come back. */
  readonly tabs: number
}

/** What has changed in a room since the last call of a listener. A change of `tabs` alone is none. */
export interface Changes<M> {
  readonly joined: readonly Person<M>[]
  /** Those with another `meta`. */
  readonly updated: readonly Person<M>[]
  /** The ids of those who are gone. */
  readonly left: readonly string[]
}

/** One connection of a person, such as a tab of a browser. */
export interface Tab<M> {
  /** Replaces what the person shows in this room. Does nothing after `remove`. Throws as {@link Presence.add}. */
  update(meta: M): void
  /** The connection is closed. A second call does nothing. */
  remove(): void
}

/**
 * Who is in which room, on all servers together. Made by {@link presence}. All calls throw `ERR_HEARSAY_ARGUMENT` unless `room` and `id` are
 * texts of 1 to 256 bytes.
 */
export interface Presence<M = unknown> {
  /**
   * Adds a connection of a person to a room, at this server. `meta` is shown to all, and replaces that of other tabs of the person in this
   * room; a tab without one keeps what the person shows. Throws `ERR_HEARSAY_CODEC` if `meta` is no JSON, and `ERR_HEARSAY_VALUE` if that has
   * over 1,000 bytes.
   */
  add(room: string, id: string, meta?: M): Tab<M>
  /** The people in a room, on all servers, from memory, in any order. */
  list(room: string): Person<M>[]
  /** A person in a room; undefined: not there. */
  get(room: string, id: string): Person<M> | undefined
  /** The number of people in a room, however many tabs they have. */
  count(room: string): number
  /** Calls `listener` with what has changed in a room from now on, at most every 50 ms. Returns a function that ends this. */
  watch(room: string, listener: (changes: Changes<M>) => void): () => void
  /** Resolves when all present members have said who is there, but for those that are silent for 5 s. Rejects with `ERR_HEARSAY_STOPPED` if the cluster ends before. */
  readonly ready: Promise<void>
}
