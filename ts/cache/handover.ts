import type { Clock } from '../common/clock.ts'
import { classifyFailure } from '../common/peer-failure.ts'
import type { Memory } from './memory.ts'
import type { Peers } from './peers.ts'
import { type Entry, entryToValue } from './store.ts'
import { type Drop, estimatePutBytes, PART_BYTES_MAX, type Put, parts } from './wire.ts'

/** Maximum messages that a leaving member has in flight while it transfers its cached values. */
const TRANSFERS_IN_FLIGHT_MAX = 8
/** While searching for the values that a new member owns, yield to the event loop after this many values. */
const SCAN_BATCH_SIZE = 1_000
/**
 * Timeout of one message that transfers values. It must be shorter than `DELETE_PROPAGATION_MAX_MS`, the time
 * for which the receiver can recognize that a transferred value has been deleted.
 */
const TRANSFER_TIMEOUT_MS = 10_000
/**
 * How long a leaving member waits for peers that are still opening the cache. The limit applies only if some
 * other peer could take the values instead.
 */
const OPENING_PEERS_TIMEOUT_MS = 1_000
/** How often a leaving member checks whether its peers are ready to accept its values. */
const POLL_INTERVAL_MS = 5
/**
 * How many times a leaving member goes through its values to transfer them. The second pass sends what was
 * written during the first. More passes would let constant writes delay the exit.
 */
const TRANSFER_PASSES_MAX = 2

const EMPTY_DROP: Drop = { keys: [], tags: [], all: false }

/** The keys that go to one new owner. Those before the index `next` have been handled. */
interface KeysForOwner {
  readonly owner: string
  readonly keys: string[]
  next: number
}

const hasKeysLeft = ({ keys, next }: KeysForOwner): boolean => next < keys.length

/**
 * Transfers cached values when their ownership moves: to a member that joins, or to the remaining members
 * when this one leaves.
 */
export class CacheHandover {
  /** Whether this member has begun to leave. */
  isLeaving = false
  readonly #clock: Clock
  readonly #memory: Memory
  readonly #peers: Peers
  /** Clears the cache if this process has been paused. */
  readonly #checkForPause: () => void
  /** Entries that this leaving member has already transferred, and need not send again. */
  #transferred = new WeakSet<Entry>()
  /** Members that get no values, because they are leaving too, have exited or do not answer. */
  readonly #excludedMembers = new Set<string>()
  /** Members that reject transferred values for now, because they are still opening the cache. */
  readonly #handshakingMembers = new Set<string>()
  #arrivalCount = 0
  #hasTimedOut = false
  /** Identifies the peers at the previous call of `leave`. */
  #peersAtLeave = ''

  constructor(clock: Clock, memory: Memory, peers: Peers, checkForPause: () => void) {
    this.#clock = clock
    this.#memory = memory
    this.#peers = peers
    this.#checkForPause = checkForPause
  }

  /** Called when a peer starts caching. Sends that peer the values whose keys it now owns. */
  arrived(name: string): void {
    this.#arrivalCount++
    this.#handshakingMembers.delete(name)
    if (!this.isLeaving) void this.#transferToNewOwner(name)
  }

  /** Sends all values to their next owners without waiting for replies, for use while the process exits. */
  leaveNow(timeoutMs: number): void {
    const end = this.#clock.now() + timeoutMs
    for (const share of this.#groupKeysByNextOwner()) {
      while (hasKeysLeft(share) && this.#clock.now() < end) void this.#sendNextValues(share, timeoutMs)
    }
  }

  /**
   * Resolves when the remaining members have all values, when no member remains, or after `timeoutMs`. A second
   * call sends only the values that have changed, unless peers have come or gone.
   */
  async leave(timeoutMs: number): Promise<void> {
    this.isLeaving = true
    const peers = `${this.#arrivalCount} ${this.#peers.instances.size}`
    if (peers !== this.#peersAtLeave) {
      this.#peersAtLeave = peers
      this.#transferred = new WeakSet()
      this.#excludedMembers.clear()
    }
    if (this.#memory.own.size === 0) return
    const release = this.#clock.hold()
    try {
      await this.#transferAll(timeoutMs)
    } catch {
      // This member stopped during the transfer.
    } finally {
      release()
    }
  }

  async #transferAll(timeoutMs: number): Promise<void> {
    const began = this.#clock.now()
    const end = began + timeoutMs
    const openingMs = this.#peers.roundTrips.timeoutMs(OPENING_PEERS_TIMEOUT_MS)
    const settleUntil = began + Math.min(openingMs, timeoutMs / 2)
    // A member may have just opened the cache, with its handshake still in transit.
    this.#peers.handshakes.meetAll()
    for (
      let passes = 0;
      passes < TRANSFER_PASSES_MAX && this.#memory.own.size > 0 && this.#clock.now() < end;
    ) {
      const isOpening = this.#hasOpeningPeer()
      // Complete the handshakes with new peers first. A peer that received this member's handshake only after
      // this member had left would clear its cache.
      const isSettling =
        this.#clock.now() < settleUntil && (isOpening || this.#peers.handshakes.hasPendingHandshakes)
      const isNeeded =
        isOpening && this.#peers.ownership.nextOwner('', this.#unavailableMembers()) === undefined
      const mustWait = !this.#peers.isSynced || isSettling || isNeeded
      if (!mustWait && (await this.#transferRemaining(end))) passes++
      else await this.#clock.pause(POLL_INTERVAL_MS)
    }
    const hasGivenUp = this.#hasTimedOut || end - this.#clock.now() < 1
    if (hasGivenUp && this.#peers.instances.size > 0 && this.#hasValuesLeft()) this.#peers.recordFallback()
  }

  #hasValuesLeft(): boolean {
    const now = this.#clock.now()
    for (const [key, entry] of this.#memory.own.entries())
      if (!this.#transferred.has(entry) && this.#toTransferable(key, entry, now) !== undefined) return true
    return false
  }

  /** Whether some member has opened the cache but does not accept values yet. */
  #hasOpeningPeer(): boolean {
    const isOpening = (name: string): boolean =>
      this.#handshakingMembers.has(name) || !this.#peers.ownership.isOnRing(name)
    return [...this.#peers.instances.keys()].some(
      (name) => isOpening(name) && !this.#excludedMembers.has(name),
    )
  }

  /** The members that currently accept no values. */
  #unavailableMembers(): Set<string> {
    return new Set([...this.#excludedMembers, ...this.#handshakingMembers])
  }

  /**
   * Sends all values that have not been transferred yet, until the time `end`. Resolves with false if a
   * receiver rejected some.
   */
  async #transferRemaining(end: number): Promise<boolean> {
    const shares = this.#groupKeysByNextOwner()
    let areAccepted = true
    const send = async (): Promise<void> => {
      for (let share = shares.find(hasKeysLeft); share !== undefined; share = shares.find(hasKeysLeft)) {
        const left = end - this.#clock.now()
        if (left < 1) return
        if (!(await this.#sendNextValues(share, Math.min(Math.ceil(left), TRANSFER_TIMEOUT_MS))))
          areAccepted = false
      }
    }
    await Promise.all(Array.from({ length: TRANSFERS_IN_FLIGHT_MAX }, send))
    return areAccepted
  }

  /**
   * Groups the untransferred keys by the member that will own them after this one leaves. Recently read keys
   * come first.
   */
  #groupKeysByNextOwner(): KeysForOwner[] {
    const unavailable = this.#unavailableMembers()
    const byOwner = new Map<string, string[]>()
    const none = (): string[] => []
    for (const wasRead of [true, false]) {
      for (const [key, entry] of this.#memory.own.entries()) {
        if (entry.wasRead !== wasRead || this.#transferred.has(entry)) continue
        const owner = this.#peers.ownership.nextOwner(key, unavailable)
        if (owner === undefined) return []
        byOwner.getOrInsertComputed(owner, none).push(key)
      }
    }
    return Array.from(byOwner, ([owner, keys]) => ({ owner, keys, next: 0 }))
  }

  /**
   * Sends one message with the next values for a new owner. Resolves with false if the values must be sent
   * again, possibly to another member.
   */
  async #sendNextValues(share: KeysForOwner, timeoutMs: number): Promise<boolean> {
    const { owner, keys } = share
    this.#checkForPause()
    // Send nothing while this member may have missed deletes, or while the new owner accepts no values.
    if (!this.#peers.isSynced || this.#excludedMembers.has(owner) || this.#handshakingMembers.has(owner)) {
      share.next = keys.length
      return false
    }
    // Read the values only here, because some may have been deleted while earlier messages were in flight.
    const now = this.#clock.now()
    const sent: Entry[] = []
    const puts: Put[] = []
    for (let bytes = 0; hasKeysLeft(share); share.next++) {
      const key = keys[share.next] as string
      const entry = this.#memory.own.get(key, now)
      const put = entry && this.#toTransferable(key, entry, now)
      if (entry === undefined || put === undefined) continue
      bytes += estimatePutBytes(put)
      if (bytes > PART_BYTES_MAX && puts.length > 0) break
      sent.push(entry)
      puts.push(put)
    }
    if (puts.length === 0) return true
    const isDone = await this.#offerValues(owner, puts, timeoutMs)
    if (isDone) for (const entry of sent) this.#transferred.add(entry)
    return isDone
  }

  /**
   * Sends values to their new owner, and records the reason if it rejects them. Resolves with false if the
   * values must be sent again.
   */
  async #offerValues(owner: string, puts: readonly Put[], timeoutMs: number): Promise<boolean> {
    const arrivals = this.#arrivalCount
    try {
      const { is } = await this.#peers.requests.request(
        owner,
        { ask: 'take', ...this.#peers.putsFor(owner, puts) },
        timeoutMs,
      )
      if (is === 'done') return true
      if (is !== 'again') this.#excludedMembers.add(owner)
      // The owner is still opening the cache. Do not record that if any peer has started caching since the
      // request: the owner's announcement (`here`) may have overtaken this reply.
      else if (arrivals === this.#arrivalCount) this.#handshakingMembers.add(owner)
    } catch (error) {
      const failure = classifyFailure(error)
      // The message is too large for any member, so a retry is pointless.
      if (failure === 'too-large') return true
      if (failure === 'timeout') this.#hasTimedOut = true
      if (failure !== 'busy') this.#excludedMembers.add(owner)
    }
    return false
  }

  /**
   * Converts a cache entry for transfer to another member. Returns undefined if the entry is stale or only
   * records a missing value, because neither is worth sending.
   */
  #toTransferable(key: string, entry: Entry, now: number): Put | undefined {
    const value = entryToValue(entry, now)
    if (value.text === undefined || value.leftMs === 0) return undefined
    return { key, ...value, after: this.#memory.drops.before(key, value.tags) }
  }

  /**
   * Sends a newly joined member the values whose keys it now owns. That member also fetches them from here on
   * a miss, until this transfer has succeeded.
   */
  async #transferToNewOwner(name: string): Promise<void> {
    const [run, arrivals] = [this.#peers.instances.get(name), this.#arrivalCount]
    // The scan skips hidden values.
    let isComplete = !this.#peers.repair.hidesValues
    let scanned = 0
    let puts: Put[] = []
    try {
      for (const [key, entry] of this.#memory.own.entries()) {
        if (this.#peers.ownership.ownerOf(key) === name) {
          const put = this.#toTransferable(key, entry, this.#clock.now())
          if (put !== undefined) puts.push(put)
        }
        if (++scanned % SCAN_BATCH_SIZE > 0) continue
        const areAccepted = await this.#sendInParts(name, puts)
        puts = []
        await this.#clock.pause(1)
        isComplete &&= areAccepted && !this.#peers.repair.hidesValues
      }
      if (!(await this.#sendInParts(name, puts)) || !isComplete) return
      // A later arrival may be a reset of this peer, which has dropped the values again.
      if (arrivals === this.#arrivalCount && this.#peers.instances.get(name) === run && run !== undefined)
        this.#peers.ownership.handedOver.add(name)
    } catch {
      // The peer is gone or unresponsive, or this member has stopped. The values stay here, where the new
      // owner can fetch them.
    }
  }

  /** Resolves with whether the peer accepted every part. */
  async #sendInParts(name: string, all: readonly Put[]): Promise<boolean> {
    if (all.length === 0) return true
    let areAccepted = true
    for (const { puts } of parts(EMPTY_DROP, all)) {
      const { is } = await this.#peers.requests.request(
        name,
        { ask: 'take', ...this.#peers.putsFor(name, puts) },
        TRANSFER_TIMEOUT_MS,
      )
      areAccepted &&= is === 'done'
    }
    return areAccepted
  }
}
