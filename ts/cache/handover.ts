import { codeOf } from '../common/errors.js'
import { getOrMake } from '../common/maps.js'
import type { Clock } from './clock.js'
import type { Memory } from './memory.js'
import type { Peers } from './peers.js'
import { asValue, type Entry } from './store.js'
import { type Drop, PART_BYTES, type Put, parts, putBytes } from './wire.js'

/** Messages with values that are under way at a time when this member leaves. */
const PARCELS = 8
/** How many values are scanned without yielding, when searching for those that a new member owns. */
const SCAN_BATCH = 1_000
/** Timeout of one message with values. Must be shorter than the time for which the receiver rejects deleted values. */
const TRANSFER_TIMEOUT_MS = 10_000
/** How long a leaving member waits for members that are still opening the cache, if others could take the values. */
const SETTLE_TIMEOUT_MS = 1_000
/** How often it checks on them. */
const POLL_INTERVAL_MS = 5
/** The second pass is for what was written during the first. With more, constant writes would hold a member up. */
const PASSES = 2

const NOTHING: Drop = { keys: [], tags: [], all: false }

/** The keys that a member is to own. Those before `next` are dealt with. */
interface Share {
  readonly owner: string
  readonly keys: string[]
  next: number
}

const isOpen = ({ keys, next }: Share): boolean => next < keys.length

/** Gives the values of this member to those that own them next: to a member that comes, and to those that stay when this one leaves. */
export class HandOver {
  /** Whether this member has begun to leave. */
  isLeaving = false
  readonly #clock: Clock
  readonly #memory: Memory
  readonly #peers: Peers
  /** Lets the cache forget its values if this process has stood still. */
  readonly #awake: () => void
  /** Values that need no further message. */
  readonly #transferred = new WeakSet<Entry>()
  /** Members that leave too, are gone or hang. */
  readonly #passedOver = new Set<string>()
  /** Members that have refused values because they greet the others anew. */
  readonly #closed = new Set<string>()
  #arrivals = 0

  constructor(clock: Clock, memory: Memory, peers: Peers, awake: () => void) {
    this.#clock = clock
    this.#memory = memory
    this.#peers = peers
    this.#awake = awake
  }

  /** A member keeps values from now on. */
  arrived(name: string): void {
    this.#arrivals++
    this.#closed.delete(name)
    if (!this.isLeaving) void this.#transferShare(name)
  }

  /** Sends all values to their next owners, and waits for no answer. */
  leaveNow(timeoutMs: number): void {
    const end = this.#clock.now() + timeoutMs
    for (const share of this.#shares()) {
      while (isOpen(share) && this.#clock.now() < end) void this.#send(share, timeoutMs)
    }
  }

  /** Resolves when members that stay have all values, when there is no such member, or after `timeoutMs`. */
  async leave(timeoutMs: number): Promise<void> {
    this.isLeaving = true
    if (this.#memory.own.size === 0) return
    const release = this.#clock.hold()
    try {
      await this.#transferAll(timeoutMs)
    } catch {
      // This member has ended meanwhile.
    } finally {
      release()
    }
  }

  async #transferAll(timeoutMs: number): Promise<void> {
    const began = this.#clock.now()
    const end = began + timeoutMs
    const patientUntil = began + Math.min(SETTLE_TIMEOUT_MS, timeoutMs / 2)
    // The greeting of a member that has just opened the cache may still be on its way.
    this.#peers.meetAll()
    for (let passes = 0; passes < PASSES && this.#memory.own.size > 0 && this.#clock.now() < end; ) {
      const isComing = this.#isOneComing()
      // A greeting that arrived after this member has left would let the other one forget its values.
      const isPatient = this.#clock.now() < patientUntil && (isComing || this.#peers.hasPendingHandshakes)
      const isNeeded = isComing && this.#peers.nextOwner('', this.#unwilling()) === undefined
      const mustWait = !this.#peers.isSure || isPatient || isNeeded
      if (!mustWait && (await this.#pass(end))) passes++
      else await this.#clock.pause(POLL_INTERVAL_MS)
    }
  }

  /** Whether a member has the cache, and keeps no values yet. */
  #isOneComing(): boolean {
    const isComing = (name: string): boolean => this.#closed.has(name) || !this.#peers.isOnRing(name)
    return [...this.#peers.runs.keys()].some((name) => isComing(name) && !this.#passedOver.has(name))
  }

  /** The members that take no values at present. */
  #unwilling(): Set<string> {
    return new Set([...this.#passedOver, ...this.#closed])
  }

  /** Sends the values that nobody has taken yet. Resolves with false if some were refused. */
  async #pass(end: number): Promise<boolean> {
    const shares = this.#shares()
    let areTaken = true
    const send = async (): Promise<void> => {
      for (let share = shares.find(isOpen); share !== undefined; share = shares.find(isOpen)) {
        const left = end - this.#clock.now()
        if (left < 1) return
        if (!(await this.#send(share, Math.min(Math.ceil(left), TRANSFER_TIMEOUT_MS)))) areTaken = false
      }
    }
    await Promise.all(Array.from({ length: PARCELS }, send))
    return areTaken
  }

  /** The keys of the values that nobody has taken yet, those that were read lately first. */
  #shares(): Share[] {
    const unwilling = this.#unwilling()
    const byOwner = new Map<string, string[]>()
    const none = (): string[] => []
    for (const wasRead of [true, false]) {
      for (const [key, entry] of this.#memory.own.entries()) {
        if (entry.wasRead !== wasRead || this.#transferred.has(entry)) continue
        const owner = this.#peers.nextOwner(key, unwilling)
        if (owner === undefined) return []
        getOrMake(byOwner, owner, none).push(key)
      }
    }
    return Array.from(byOwner, ([owner, keys]) => ({ owner, keys, next: 0 }))
  }

  /** Sends the next values of a share in one message. Resolves with false if they have to be sent again, maybe to another member. */
  async #send(share: Share, timeoutMs: number): Promise<boolean> {
    const { owner, keys } = share
    this.#awake()
    // Until this member is sure, it may hold values that were deleted on the other side of a partition.
    if (!this.#peers.isSure || this.#passedOver.has(owner) || this.#closed.has(owner)) {
      share.next = keys.length
      return false
    }
    // The values are read only now, as some may have been deleted while earlier messages were under way.
    const now = this.#clock.now()
    const sent: Entry[] = []
    const puts: Put[] = []
    for (let bytes = 0; isOpen(share); share.next++) {
      const key = keys[share.next] as string
      const entry = this.#memory.own.get(key, now)
      const put = entry && this.#putOf(key, entry, now)
      if (entry === undefined || put === undefined) continue
      bytes += putBytes(put)
      if (bytes > PART_BYTES && puts.length > 0) break
      sent.push(entry)
      puts.push(put)
    }
    if (puts.length === 0) return true
    const isDone = await this.#offer(owner, puts, timeoutMs)
    if (isDone) for (const entry of sent) this.#transferred.add(entry)
    return isDone
  }

  /** As `#send`. Notes why a member does not take the values. */
  async #offer(owner: string, puts: readonly Put[], timeoutMs: number): Promise<boolean> {
    const arrivals = this.#arrivals
    try {
      const { is } = await this.#peers.request(owner, { ask: 'take', puts }, timeoutMs)
      if (is === 'done') return true
      if (is !== 'again') this.#passedOver.add(owner)
      // The news that it keeps values may have overtaken its answer.
      else if (arrivals === this.#arrivals) this.#closed.add(owner)
    } catch (error) {
      const code = codeOf(error)
      // The message is too long for any member.
      if (code === 'ERR_HEARSAY_VALUE') return true
      if (code !== 'ERR_HEARSAY_BUSY') this.#passedOver.add(owner)
    }
    return false
  }

  /** A value for its next owner; undefined if it is not worth a message. */
  #putOf(key: string, entry: Entry, now: number): Put | undefined {
    const value = asValue(entry, now)
    if (value.text === undefined || value.leftMs === 0) return undefined
    return { key, ...value, after: this.#memory.drops.before(key, value.tags) }
  }

  /** Sends a new member the values that it now owns. It also fetches them on demand, but only for a limited time. */
  async #transferShare(name: string): Promise<void> {
    let scanned = 0
    let puts: Put[] = []
    try {
      for (const [key, entry] of this.#memory.own.entries()) {
        if (this.#peers.ownerOf(key) === name) {
          const put = this.#putOf(key, entry, this.#clock.now())
          if (put !== undefined) puts.push(put)
        }
        if (++scanned % SCAN_BATCH > 0) continue
        await this.#transfer(name, puts)
        puts = []
        await this.#clock.pause(1)
      }
      await this.#transfer(name, puts)
    } catch {
      // It is gone or hangs, or this member has ended: the values stay here, and the new owner may ask for them.
    }
  }

  async #transfer(name: string, all: readonly Put[]): Promise<void> {
    if (all.length === 0) return
    for (const { puts } of parts(NOTHING, all)) {
      await this.#peers.request(name, { ask: 'take', puts }, TRANSFER_TIMEOUT_MS)
    }
  }
}
