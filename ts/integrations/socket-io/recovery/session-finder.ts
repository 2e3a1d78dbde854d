import { isDeepStrictEqual } from 'node:util'
import { BoundedMap } from '../../../common/bounded.js'
import type { Connections } from './connections.js'
import { ClosedServer } from './handover.js'
import type { Peers } from './peers.js'
import { type SessionStore, type StoredSession, versionsOf } from './session-store.js'
import type { DisconnectedSession, ResumeRequest, SavedSession } from './wire.js'

/** Maximum number of sessions for which the legacy server that took them is remembered. */
const LEGACY_TAKERS_MAX = 100_000
const FAILED_SERVERS_MAX = 100
/** Maximum number of searches on all servers for one reconnect. */
const SEARCHES_MAX = 3

/** Finds the newest version of a reconnecting client's session. Its methods reject if a server times out. */
export class SessionFinder {
  /** By session ID: the legacy member that took the session. Legacy members answer no look-ups. */
  readonly legacyTakers: BoundedMap<string, string> = new BoundedMap(LEGACY_TAKERS_MAX)
  /** The IDs of the last servers that died without a handover. */
  readonly failedServers: BoundedMap<string, true> = new BoundedMap(FAILED_SERVERS_MAX)
  /** Whether this server has handed its own sessions over, so that other servers have copies. */
  hasHandedOver = false
  readonly #store: SessionStore
  readonly #connections: Connections
  readonly #peers: Peers

  constructor(store: SessionStore, connections: Connections, peers: Peers) {
    this.#store = store
    this.#connections = connections
    this.#peers = peers
  }

  has(pid: string): boolean {
    return this.#connections.has(pid) || this.#store.get(pid) !== undefined || this.legacyTakers.has(pid)
  }

  /** Searches all servers. The offset names the client's last server, unless it received no packet there. */
  async findAnywhere(request: ResumeRequest): Promise<DisconnectedSession | undefined> {
    // The member may be closing, so look for its handover afterwards.
    const findAt = async (member: string | undefined): Promise<DisconnectedSession | undefined> =>
      (member === undefined ? undefined : await this.#peers.fetchSession(member, request)) ??
      this.findHere(request)
    const { pid, server, by } = request
    const hasClosed = (): boolean =>
      server !== by && this.#peers.memberOf(server) === undefined && !this.failedServers.has(server)
    let found = (await this.findHere(request)) ?? (await findAt(this.#peers.memberOf(server)))
    // The first member to report the session may have a stale copy, which it has dropped when it answers the fetch.
    const tried = new Set<string | undefined>()
    while (found === undefined && tried.size < SEARCHES_MAX && !tried.has(undefined)) {
      const holder = await this.#peers.locate(pid, hasClosed())
      if (tried.has(holder)) break
      tried.add(holder)
      found = await findAt(holder)
    }
    if (found !== undefined || tried.has(undefined)) return found
    // Every server reports the session if a legacy server has handed over a stale copy.
    const restorer = this.#peers.lastRestorerOf(pid)
    return restorer === undefined || tried.has(restorer) ? undefined : findAt(restorer)
  }

  /** Searches this server, and the servers to which it has passed the session. */
  async findHere(request: ResumeRequest): Promise<DisconnectedSession | undefined> {
    const { pid, by, known = [] } = request
    this.#connections.close(pid)
    this.#store.dropIfSuperseded(request)
    const stored = this.#store.get(pid)
    if (stored === undefined) {
      const taker = this.legacyTakers.get(pid)
      this.legacyTakers.delete(pid)
      return taker === undefined ? undefined : this.#peers.fetchSession(taker, request)
    }
    const { version } = stored.session
    if (known.includes(version)) return undefined
    const requester = this.#peers.memberOf(stored.requestedBy)
    if (requester !== undefined) {
      const newer = await this.#peers.fetchSession(requester, { ...request, known: [...known, version] })
      if (newer !== undefined) return newer
    }
    const isShared = this.hasHandedOver || stored.order instanceof ClosedServer
    if (isShared && !(await this.#confirmCopy(stored, request))) return undefined
    if (isShared || this.#mayHaveForked(stored, request))
      await this.#mergeLegacyCopies(stored, request, isShared)
    if (this.#store.get(pid) !== stored) return undefined
    const described = this.#store.describe(stored, request)
    if (described !== undefined) stored.requestedBy = by
    return described
  }

  /** Checks that no server has restored and changed a handed-over session without this server's knowledge. */
  async #confirmCopy(stored: StoredSession, request: ResumeRequest): Promise<boolean> {
    // The client has connected elsewhere since.
    if (!this.#store.matchesOffset(stored, request)) return false
    // Other servers send no checks to a server that has closed.
    const isUntouched = (): boolean => !this.hasHandedOver && this.#store.isUntouched(stored)
    const isTimely = stored.order instanceof ClosedServer && stored.order.isTimely
    let hasNewPacket: boolean | undefined
    // Skipping a server only requires a new offset, which a client with a missed packet gets anyway.
    const maySkipEarly = (): boolean => {
      hasNewPacket ??= this.#store.hasNewPacket(stored)
      return isTimely && hasNewPacket
    }
    // The check also notifies the other servers, in case this one stalls before the client has its new offset.
    const verdict = await this.#peers.checkVersion(
      stored.session.version,
      stored.at,
      isUntouched,
      maySkipEarly,
    )
    if (verdict === 'unconfirmed') stored.session.isUnconfirmed = true
    if (verdict === 'restored') {
      this.#store.recordRestored(request.pid, stored.session.version)
      return false
    }
    return true
  }

  /** Whether a client still has the offset of an earlier, closed server, whose handover legacy servers can restore. */
  #mayHaveForked(stored: StoredSession, request: ResumeRequest): boolean {
    if (stored.session.trail === undefined || request.server === stored.order.server) return false
    return this.#peers.memberOf(request.server) === undefined && this.#store.matchesOffset(stored, request)
  }

  /** Adopts the changes that a legacy server has made to a session. Rejects if the versions have diverged. */
  async #mergeLegacyCopies(stored: StoredSession, request: ResumeRequest, isShared: boolean): Promise<void> {
    const legacy = this.#peers.legacyMembers()
    const handedOver = this.#store.legacyCopyOf(request.pid)
    const { version, rooms, data } = stored.session
    // A handed-over copy may be older than the client's offset, so it only reveals diverged rooms.
    const copies: SavedSession[] =
      handedOver && handedOver !== stored ? [{ ...handedOver.session, data }] : []
    if (legacy.length + copies.length === 0) return
    const isTimely = !(stored.order instanceof ClosedServer) || stored.order.isTimely
    // A server that was silent before the session was first shared cannot have restored it.
    const queried = legacy.filter(
      (member) => !(isTimely && stored.earlier === undefined && this.#peers.isSilentSince(member, stored.at)),
    )
    if (queried.length < legacy.length) stored.session.isUnconfirmed = true
    const answers = await Promise.all(
      queried.map((member) => {
        const copy = this.#peers.readLegacyCopy(member, request, version)
        if (isShared) return copy
        // A stalled legacy server must not cost the clients of running servers their sessions.
        return this.#peers.awaitBriefly(copy).catch(() => {
          stored.session.isUnconfirmed = true
          return undefined
        })
      }),
    )
    copies.push(...answers.filter((copy) => copy !== undefined))
    const known = versionsOf(stored).map(({ session, replaced }) => replaced ?? session)
    const [changed, ...others] = copies.filter((copy) => !known.some((one) => hasSameState(one, copy)))
    // The copies with other rooms must no longer match the client's offset.
    if (copies.some((copy) => !isDeepStrictEqual(copy.rooms, rooms))) stored.session.isUnconfirmed = true
    if (changed === undefined) return
    if (
      others.some((other) => !hasSameState(other, changed)) ||
      (this.#mayHaveForked(stored, request) && !isDeepStrictEqual(rooms, changed.rooms))
    ) {
      this.#peers.announceRestored(request.pid, version)
      throw new Error('servers have different versions of the session')
    }
    stored.replaced ??= stored.session
    stored.session = { ...stored.session, rooms: changed.rooms, data: changed.data }
  }
}

function hasSameState(a: SavedSession, b: SavedSession): boolean {
  return isDeepStrictEqual([a.rooms, a.data], [b.rooms, b.data])
}
