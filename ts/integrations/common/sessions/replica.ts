import { writeIgnoringQuotas } from '../../../addon/natives.ts'
import { Reader } from '../../../addon/reader.ts'
import type { AnyCluster } from '../../../any-cluster.ts'
import { JsonText } from '../../../common/codec.ts'
import { attempt, callAddon } from '../../../common/errors.ts'
import { isString } from '../../../common/shapes.ts'
import { TTL_MAX_MS } from '../../../common/ttl.ts'
import type { Inbound } from '../../../messages/inbound.ts'
import { hostOf, type State } from '../../../state/state.ts'
import { keyPages } from '../pages.ts'
import {
  decodeRank,
  encodeFields,
  generationOf,
  isStoredSession,
  type Rank,
  type StoredSession,
} from './stored.ts'

/** State key prefixes for sessions, and for the markers of destroyed sessions and replaced generations. */
const SESSION_PREFIX = '+'
const DESTROYED_PREFIX = '-'
const REPLACED_PREFIX = '^'
/**
 * How long a marker is kept after its session would have expired. The marker must outlast any HTTP request that
 * could still write the session back.
 */
export const MARKER_GRACE_MS = 3_600_000
/** A record of `scan` starts with its length and its kind. */
const RECORD_HEADER_BYTES = 5

/** The TTL of a marker for a session that has `remainingMs` to live. */
const markerTtlMs = (remainingMs: number): number =>
  Math.min(Math.ceil(Math.max(0, remainingMs)) + MARKER_GRACE_MS, TTL_MAX_MS)

/** The sessions and their markers in this member's replica of the shared state. */
export class SessionReplica {
  readonly #cluster: AnyCluster
  readonly #state: State
  readonly #inbound: Inbound

  constructor(cluster: AnyCluster, state: State, inbound: Inbound) {
    this.#cluster = cluster
    this.#state = state
    this.#inbound = inbound
  }

  async *idPages(): AsyncGenerator<string[]> {
    for await (const keys of keyPages(this.#state, SESSION_PREFIX))
      yield keys.map((key) => key.slice(SESSION_PREFIX.length))
  }

  get(sid: string): StoredSession | undefined {
    return this.#inbound.get(SESSION_PREFIX + sid, isStoredSession)
  }

  /** Returns a session's rank. Avoids parsing, because each server calls it for each write. */
  rankOf(sid: string): Rank | undefined {
    const host = hostOf(this.#state)
    const text = callAddon(host.native(), (native) => native.getText(host.space + SESSION_PREFIX + sid))
    return text === null ? undefined : (decodeRank(text) ?? this.get(sid))
  }

  /** Whether the replica has a session with a later state version, so that it will never accept `version`. */
  hasLaterVersion(sid: string, version: string): boolean {
    const host = hostOf(this.#state)
    const key = host.space + SESSION_PREFIX + sid
    const page = callAddon(host.native(), (native) => native.scan(key, undefined, true, 1))
    if (page.length === 0) return false
    const entry = new Reader(page, RECORD_HEADER_BYTES)
    if (entry.text() !== key) return false
    entry.bytes()
    return entry.text() > version
  }

  /** Whether this state version of a session, or a later one, has expired or was deleted. */
  hasTombstone(sid: string, version: string): boolean {
    const host = hostOf(this.#state)
    const key = host.space + SESSION_PREFIX + sid
    const tombstone = callAddon(host.native(), (native) => native.tombstoneVersion(key))
    return tombstone !== null && tombstone >= version
  }

  /**
   * Stores a session whose data is `json`, and returns its state version. The rank of unchanged content has one more
   * field, for which a full quota must not let an active session expire.
   */
  set(sid: string, rank: Rank, json: string, ttlMs: number): string {
    const value = new JsonText(`{${encodeFields(rank, json)}}`)
    const write = (): string => this.#state.set(SESSION_PREFIX + sid, value, { ttlMs }).version
    return rank.renewed === undefined ? write() : writeIgnoringQuotas(this.#cluster, write)
  }

  /** Deletes a session. Throws `ERR_HEARSAY_KEY` if the ID is too long, even if there is no such session. */
  delete(sid: string): void {
    this.#state.delete(SESSION_PREFIX + sid)
  }

  isDestroyed(sid: string): boolean {
    return this.#state.has(DESTROYED_PREFIX + sid)
  }

  /**
   * Deletes a session that had `remainingMs` to live, and records that with a marker. The marker outlives every
   * copy of the session, including copies on the other side of a network partition.
   */
  markDestroyed(sid: string, remainingMs: number): void {
    this.delete(sid)
    const ttlMs = markerTtlMs(remainingMs)
    writeIgnoringQuotas(this.#cluster, () => this.#state.set(DESTROYED_PREFIX + sid, 1, { ttlMs }))
  }

  isReplaced(generation: string): boolean {
    return this.#state.has(REPLACED_PREFIX + generation)
  }

  /**
   * Records that a generation of a session is no longer valid. Unlike a logout, this counts against the quota,
   * because one session can be regenerated any number of times.
   */
  markReplaced(sid: string, generation: string, remainingMs: number): void {
    this.#state.set(REPLACED_PREFIX + generation, sid, { ttlMs: markerTtlMs(remainingMs) })
  }

  unmarkReplaced(generation: string): void {
    this.#state.delete(REPLACED_PREFIX + generation)
  }

  /** Resolves with whether all live members have this replica's version of a session or its marker, or a later one. */
  async isOnAllMembers(
    sid: string,
    entry: 'session' | 'marker',
    timeoutMs: number,
    signal: AbortSignal,
  ): Promise<boolean> {
    const { durability, space } = hostOf(this.#state)
    const key = space + (entry === 'session' ? SESSION_PREFIX : DESTROYED_PREFIX) + sid
    return (await durability.acknowledgements(key, timeoutMs, signal)).missing.length === 0
  }

  /**
   * Deletes a session whenever the marker of its destruction replicates to this server. During a network
   * partition another server may have rewritten the session, which would otherwise reappear when the marker
   * expires. Calls `onRestore` when a restore deletes a marker to bring its session back.
   */
  async watchLogouts(onRestore: (sid: string) => void): Promise<void> {
    try {
      for await (const { type, key } of this.#state.watch(DESTROYED_PREFIX)) {
        const sid = key.slice(DESTROYED_PREFIX.length)
        // A restore can delete the marker before this loop has seen it.
        if (type === 'set' && this.isDestroyed(sid)) this.delete(sid)
        else if (type === 'delete') onRestore(sid)
      }
    } catch {
      // The cluster has stopped.
    }
  }

  /** Deletes a replaced generation that would outlive its marker, because it was renewed during a long partition. */
  async watchReplacements(): Promise<void> {
    const onMarker = (key: string, sid: string): void => {
      const markerMs = this.#state.ttlMs(key)
      if (markerMs === undefined || (this.#state.ttlMs(SESSION_PREFIX + sid) ?? 0) <= markerMs) return
      const stored = this.get(sid)
      if (stored && generationOf(stored.data) === key.slice(REPLACED_PREFIX.length)) this.delete(sid)
    }
    await this.#inbound
      .watch(REPLACED_PREFIX, isString, (key, sid) => sid !== undefined && attempt(() => onMarker(key, sid)))
      .catch(() => {
        // The cluster has stopped.
      })
  }
}
