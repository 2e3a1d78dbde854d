import { codeOf } from '../common/errors.js'
import { getOrMake } from '../common/maps.js'
import type { Clock } from './clock.js'
import type { Memory } from './memory.js'
import type { Peers } from './peers.js'
import { asValue, type Entry } from './store.js'
import { type Drop, type Put, parts } from './wire.js'

/** Messages with values that are under way at a time when this member leaves. */
const PARCELS = 8
/** How many values are looked at without a pause for those that a member that came owns now. */
const LOOK_MAX = 1_000
/** How long a member has to take a message with values. It must be shorter than the time for which that member refuses deleted ones. */
const GIVE_MS = 10_000
/** How long a member that leaves waits for those that are about to keep values, if others could take them. */
const PATIENCE_MS = 1_000
/** How often it looks meanwhile whether they do. */
const POLL_MS = 5
/** The second pass is for what was written during the first. With more, constant writes would hold a member up. */
const PASSES = 2

const NOTHING: Drop = { keys: [], tags: [], all: false }

/** Values for one message, and the member that is to own them. */
interface Parcel {
  owner: string
  keys: readonly string[]
  entries: ReadonlyMap<string, Entry>
}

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
  readonly #given = new WeakSet<Entry>()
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
    if (!this.isLeaving) void this.#giveShare(name)
  }

  /** Sends all values to their next owners, and waits for no answer. */
  leaveNow(timeoutMs: number): void {
    const end = this.#clock.now() + timeoutMs
    for (const parcel of this.#parcels()) {
      if (this.#clock.now() >= end) return
      void this.#send(parcel, timeoutMs)
    }
  }

  /** Resolves when members that stay have all values, when there is no such member, or after `timeoutMs`. */
  async leave(timeoutMs: number): Promise<void> {
    this.isLeaving = true
    if (this.#memory.own.size === 0) return
    const release = this.#clock.hold()
    try {
      await this.#giveAll(timeoutMs)
    } catch {
      // This member has ended meanwhile.
    } finally {
      release()
    }
  }

  async #giveAll(timeoutMs: number): Promise<void> {
    const began = this.#clock.now()
    const end = began + timeoutMs
    const patientUntil = began + Math.min(PATIENCE_MS, timeoutMs / 2)
    // The greeting of a member that has just opened the cache may still be on its way.
    this.#peers.meetAll()
    for (let passes = 0; passes < PASSES && this.#memory.own.size > 0 && this.#clock.now() < end; ) {
      const isComing = this.#isOneComing()
      // A greeting that arrived after this member has left would let the other one forget its values.
      const isPatient = this.#clock.now() < patientUntil && (isComing || this.#peers.isGreeting)
      const mustWait = !this.#peers.isSure || isPatient || (isComing && this.#nextOwner('') === undefined)
      if (!mustWait && (await this.#pass(end))) passes++
      else await this.#clock.pause(POLL_MS)
    }
  }

  /** Whether a member has the cache, and keeps no values yet. */
  #isOneComing(): boolean {
    const isComing = (name: string): boolean => this.#closed.has(name) || !this.#peers.isPlaced(name)
    return [...this.#peers.runs.keys()].some((name) => isComing(name) && !this.#passedOver.has(name))
  }

  #nextOwner(key: string): string | undefined {
    return this.#peers.nextOwner(key, this.#passedOver, this.#closed)
  }

  /** Sends the values that nobody has taken yet. Resolves with false if some were refused. */
  async #pass(end: number): Promise<boolean> {
    const parcels = this.#parcels()
    let areTaken = true
    const send = async (): Promise<void> => {
      for (let next = parcels.shift(); next !== undefined; next = parcels.shift()) {
        const left = end - this.#clock.now()
        if (left < 1) return
        if (!(await this.#send(next, Math.min(Math.ceil(left), GIVE_MS)))) areTaken = false
      }
    }
    await Promise.all(Array.from({ length: PARCELS }, send))
    return areTaken
  }

  /** The values that nobody has taken yet, those that were read lately first. */
  #parcels(): Parcel[] {
    const entries = new Map(
      [...this.#memory.own.entries()]
        .filter(([, entry]) => !this.#given.has(entry))
        .sort(([, a], [, b]) => Number(b.wasRead) - Number(a.wasRead)),
    )
    const byOwner = new Map<string, Put[]>()
    for (const [key, entry] of entries) {
      const owner = this.#nextOwner(key)
      if (owner === undefined) return []
      const put = this.#putOf(key, entry)
      if (put !== undefined) getOrMake(byOwner, owner, () => []).push(put)
    }
    return [...byOwner].flatMap(([owner, all]) =>
      [...parts(NOTHING, all)].map(({ puts }) => ({ owner, keys: puts.map(({ key }) => key), entries })),
    )
  }

  /** Resolves with false if the values have to be sent again, maybe to another member. */
  async #send({ owner, keys, entries }: Parcel, timeoutMs: number): Promise<boolean> {
    this.#awake()
    // Until this member is sure, it may hold values that were deleted on the other side of a partition.
    if (!this.#peers.isSure || this.#passedOver.has(owner) || this.#closed.has(owner)) return false
    // The values are read only now, as some may have been deleted while the parcel waited.
    const now = this.#clock.now()
    const sent: Entry[] = []
    const puts: Put[] = []
    for (const key of keys) {
      const entry = this.#memory.own.get(key, now)
      const put = entry !== undefined && entry === entries.get(key) ? this.#putOf(key, entry) : undefined
      if (entry === undefined || put === undefined) continue
      sent.push(entry)
      puts.push(put)
    }
    if (puts.length === 0) return true
    const isDone = await this.#offer(owner, puts, timeoutMs)
    if (isDone) for (const entry of sent) this.#given.add(entry)
    return isDone
  }

  /** As `#send`. Notes why a member does not take the values. */
  async #offer(owner: string, puts: readonly Put[], timeoutMs: number): Promise<boolean> {
    const arrivals = this.#arrivals
    try {
      const { is } = await this.#peers.ask(owner, { ask: 'take', puts }, timeoutMs)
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
  #putOf(key: string, entry: Entry): Put | undefined {
    const value = asValue(entry, this.#clock.now())
    if (value.text === undefined || value.leftMs === 0) return undefined
    return { key, ...value, after: this.#memory.drops.before(key, value.tags) }
  }

  /**
   * Gives a member that came the values of the keys that it owns now. It also asks for them, but only for a while, and nobody may read them
   * meanwhile.
   */
  async #giveShare(name: string): Promise<void> {
    let looked = 0
    let puts: Put[] = []
    try {
      for (const [key, entry] of this.#memory.own.entries()) {
        if (this.#peers.ownerOf(key) === name) {
          const put = this.#putOf(key, entry)
          if (put !== undefined) puts.push(put)
        }
        if (++looked % LOOK_MAX > 0) continue
        await this.#give(name, puts)
        puts = []
        await this.#clock.pause(1)
      }
      await this.#give(name, puts)
    } catch {
      // It is gone or hangs, or this member has ended: the values stay here, and the new owner may ask for them.
    }
  }

  async #give(name: string, all: readonly Put[]): Promise<void> {
    if (all.length === 0) return
    for (const { puts } of parts(NOTHING, all)) {
      await this.#peers.ask(name, { ask: 'take', puts }, GIVE_MS)
    }
  }
}
