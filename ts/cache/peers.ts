import { packedMembers } from '../addon/natives.js'
import { untilReady } from '../any-cluster.js'
import { BoundedMap } from '../common/bounded.js'
import { codeOf } from '../common/errors.js'
import type { Member } from '../common/member.js'
import { HashRing } from '../coordination/ring.js'
import { Inbound } from '../messages/inbound.js'
import type { Namespace } from '../namespace.js'
import { BlockedMembers } from './blocked.js'
import type { Clock } from './clock.js'
import type { CacheCluster } from './types.js'
import {
  type Drop,
  type Introduction,
  parts,
  type Question,
  type Reply,
  readReply,
  type Stamp,
  toBytes,
} from './wire.js'

/** The topic of all questions. */
export const TOPIC = 'ask'
/** How long a member has to answer what it is told. Then it is told again. */
const ANSWER_MS = 1_500
/** After so many questions in a row without an answer this member finds out whether the event loop of the other one is blocked. */
const LATE_MAX = 2
/**
 * After this time every member has noticed that others came back. Then these hear again what was deleted, as they may have copied an old
 * value meanwhile from a member that did not know of the delete yet.
 */
export const AGAIN_MS = 1_500
/**
 * After this time a member that came back takes values of keys that it was told to forget, and gets those that were written on this side and
 * belong to it.
 */
const GIVE_MS = 20_000
/** Time a member that came back has to say what was deleted at its side; then this member forgets all its values. */
const BACK_MS = 1_000
/** Members that do not know each other yet are asked again after this time, and then each time after twice as long. */
const APART_MS = 5
/** How long a new member waits at most until all others know each other. */
const APART_MAX_MS = 3_000
/**
 * So often this member looks for one that has greeted it, or that another one has named. Messages may arrive a little before it sees their
 * sender, or after that one has ended.
 */
const UNKNOWN_MAX = 100
/** Dead members remembered, so that they can be told what they have missed. */
const DEAD_MAX = 1_024
/** Runs of members whose last stamp is remembered. */
const HEARD_MAX = 4_096

/** A question of which the answer says only that the member answers: no load has this token. */
const NOTHING: Question = { ask: 'loading', token: 0 }
const NOBODY: ReadonlySet<string> = new Set()

/** What {@link Peers} needs of its cache. */
export interface PeersHost {
  /** What was deleted after `time`, and shortly before it. */
  deletedSince(time: number): Drop
  /** Forgets all values, as deletes may have been missed. */
  forgetAll(): void
  /** Lets all members forget all values at once. */
  clearAll(): Promise<void>
  /** Forgets all values, and keeps none until `opened` is called. */
  closed(): void
  /** Starts to keep values: all members tell this one of deletes from now on. */
  opened(): void
  /** A member has begun to keep values, and owns a share of the keys from now on. */
  arrived(name: string): void
}

/** What a greeted member has answered: whom it knows, and whether it keeps values. */
interface Greeted {
  names: ReadonlySet<string>
  isSettled: boolean
}

/**
 * The members that have this cache. A new one greets all the others before it keeps a value, takes a place on the ring or deletes, so that
 * each knows whom to tell of a delete.
 *
 * Some may have begun apart, and still have values that were deleted on the other side. When such members meet, they forget their values, and
 * the one that knew fewer others begins anew. A new member that knows both waits until they have met, as it could get an old value from one of them.
 */
export class Peers {
  /** The other members with this cache, by name, with the id of their run. */
  readonly runs: Map<string, string> = new Map()
  /** The name of this member. */
  readonly me: string
  /** Resolves when this member has greeted all others that it sees, or has ended. Replaced when others come. */
  settled: Promise<void>
  isSettled = false
  readonly #cluster: CacheCluster
  readonly #space: Namespace
  readonly #inbound: Inbound
  readonly #clock: Clock
  readonly #host: PeersHost
  readonly #ring = new HashRing()
  /** Members that did not answer in time. They are passed over as owners until they do. */
  readonly #doubted = new Set<string>()
  readonly #blocked: BlockedMembers
  readonly #dead = new BoundedMap<string, { run: string; at: number }>(DEAD_MAX)
  /** Members that came back, and have not yet said what was deleted at their side. */
  readonly #returning = new Set<string>()
  /** Calls that wait until `isSure` is true. */
  readonly #unsure: (() => void)[] = []
  /** Members that had values when this one came. */
  readonly #elders = new Set<string>()
  /**
   * While this member begins anew: how many others it knew before. It may have deleted values, and those that it has not met yet have not
   * heard of that.
   */
  #before: number | undefined
  /**
   * Whether this member has met others that began apart. These forget their values one after the other, and may copy old ones meanwhile from
   * those that have not met this member yet.
   */
  #mustClear = false
  /** This member stood still while it greeted the others, and has to greet them once more. */
  #mustRepeat = false
  /** Members that this one is greeting, or will greet next. */
  readonly #strangers = new Set<string>()
  /** The living members that this one has taken note of, with or without this cache, by name, with the id of their run. */
  readonly #noticed: Map<string, string>
  /** The list of members as `catchUp` saw it last, packed; undefined if an event has changed `#noticed` since. */
  #listed: Buffer | undefined
  readonly #ends: (() => void)[] = []
  #hasEnded = false
  #number = 0
  /** The largest number that each run of a member has sent. */
  readonly #heard = new BoundedMap<string, number>(HEARD_MAX)

  constructor(cluster: CacheCluster, space: Namespace, clock: Clock, host: PeersHost) {
    this.#cluster = cluster
    this.#space = space
    this.#inbound = new Inbound(space)
    this.#clock = clock
    this.#host = host
    this.me = cluster.self.name
    this.#blocked = new BlockedMembers(space, (name, timeoutMs) => this.ask(name, NOTHING, timeoutMs))
    this.#noticed = new Map(cluster.members().map(({ name, id }) => [name, id]))
    this.#on('memberDied', ({ name, id }) => {
      this.#noticed.delete(name)
      this.#blocked.forget(name)
      if (this.runs.get(name) !== id) return
      this.#dead.set(name, { run: id, at: this.#clock.now() })
      this.gone(name, id)
    })
    this.#on('memberLeft', ({ name, id }) => {
      this.#noticed.delete(name)
      this.#blocked.forget(name)
      this.gone(name, id)
    })
    this.#on('memberJoined', ({ name, id }) => this.#joined(name, id))
    this.#on('memberRevived', ({ name, id }) => void this.#back(name, id))
    this.settled = this.#greet()
  }

  /**
   * Takes note of members that the cluster lists already, while their events are still on the way. Returns `settled`, which then waits for them
   * too.
   */
  catchUp(): Promise<void> {
    if (this.#hasEnded) return this.settled
    // Each delete comes here, and decoding the list costs several times as much as comparing it.
    const listed = packedMembers(this.#cluster)
    if (listed !== undefined && this.#listed?.equals(listed)) return this.settled
    for (const { name, id } of this.#cluster.members()) {
      if (this.#noticed.get(name) === id) continue
      if (this.#dead.get(name)?.run === id) void this.#back(name, id)
      else this.#joined(name, id)
    }
    this.#listed = listed
    return this.settled
  }

  #joined(name: string, run: string): void {
    this.#noticed.set(name, run)
    this.#blocked.forget(name)
    const before = this.runs.get(name)
    if (before !== undefined && before !== run) this.gone(name, before)
    this.#meet(name)
  }

  /** Whether all members tell this one of deletes, and those that came back have told what they deleted. */
  get isSure(): boolean {
    return this.isSettled && this.#returning.size === 0
  }

  /** Resolves when `isSure` is true. */
  sure(): Promise<void> {
    return new Promise((resolve) => {
      this.#unsure.push(resolve)
      this.#look()
    })
  }

  #look(): void {
    if (this.isSure) for (const resolve of this.#unsure.splice(0)) resolve()
  }

  /** Whether a greeting of this member is not answered yet. */
  get isGreeting(): boolean {
    return this.#strangers.size > 0
  }

  /** The members that this one has not greeted yet. */
  get unmet(): string[] {
    return [...this.#strangers].filter((name) => !this.runs.has(name))
  }

  /**
   * Whether this member gives no values to another one yet: both may have begun alone, and then this one must first forget what was deleted
   * on the other side.
   */
  isStranger(name: string): boolean {
    return this.isSettled && this.#strangers.has(name) && !this.runs.has(name)
  }

  /** The stamp of the next message that deletes or sets values. */
  stamp(): Stamp {
    return { run: this.#cluster.self.id, number: ++this.#number }
  }

  /**
   * Notes the stamp of a message that has come. Returns false if its sender has sent a newer one before: then the message was under way for
   * long, perhaps during a partition, and what it sets may have been deleted meanwhile.
   */
  noteStamp(name: string, { run, number }: Stamp): boolean {
    const last = this.#heard.get(run) ?? 0
    if (number <= last) return false
    this.#heard.set(run, number)
    return this.runs.get(name) === run
  }

  /** Asks a member. Rejects as `cluster.request`. */
  async ask(name: string, question: Question, timeoutMs: number): Promise<Reply> {
    const reply = await this.#space.request(name, TOPIC, toBytes(question), { timeoutMs })
    return this.#inbound.decode(() => readReply(reply))
  }

  /** The owner of a key, without those that do not answer at the moment; undefined while this member knows no owner. */
  ownerOf(key: string): string | undefined {
    if (this.#ring.size === 0) return undefined
    if (this.#doubted.size === 0) return this.#ring.owner(key)
    return this.#ring.owners(key, 1 + this.#doubted.size).find((name) => !this.#doubted.has(name))
  }

  /** The owner of a key if this member were not there, nor those in `without`. */
  nextOwner(key: string, without: ReadonlySet<string> = NOBODY): string | undefined {
    for (const name of this.#ring.owners(key, 2 + without.size)) {
      if (name !== this.me && !without.has(name)) return name
    }
    return undefined
  }

  /** Whether a member owns a share of the keys. */
  isPlaced(name: string): boolean {
    return this.#ring.has(name)
  }

  /** Greets all members of which it is not known that they have this cache. */
  meetAll(): void {
    for (const { name } of this.#cluster.members()) this.#meet(name)
  }

  /** The member that owned the key before this one came. */
  formerOwner(key: string): string | undefined {
    const next = this.nextOwner(key)
    return next !== undefined && this.#elders.has(next) && !this.#doubted.has(next) ? next : undefined
  }

  /** A member did not answer: it is passed over until it does, or forgotten if it has no such cache. */
  failed(name: string, error: unknown): void {
    const code = codeOf(error)
    if (code === 'ERR_HEARSAY_NO_ANSWER') this.gone(name)
    if (code !== 'ERR_HEARSAY_TIMEOUT' && code !== 'ERR_HEARSAY_UNKNOWN_MEMBER') return
    const run = this.runs.get(name)
    if (run === undefined || this.#doubted.has(name)) return
    this.#doubted.add(name)
    void this.#tell(name, run, NOTHING).then(() => this.#doubted.delete(name))
  }

  /** Forgets all values, and greets all members again: not all of them may tell this one of deletes until then. */
  greetAnew(): void {
    this.#host.closed()
    this.#mustRepeat = true
    if (!this.isSettled) return
    this.isSettled = false
    this.#before = this.runs.size
    this.settled = this.#greet()
  }

  /** A member asks this one something. If it was left out, it has not stood still, and does not know that it must greet this one. */
  heard(name: string): void {
    if (!this.#blocked.has(name)) return
    this.#blocked.forget(name)
    this.#meet(name)
  }

  /** A member, or this run of it, has the cache no more. */
  gone(name: string, run: string | undefined = this.runs.get(name)): void {
    if (this.runs.get(name) !== run) return
    this.runs.delete(name)
    this.#doubted.delete(name)
    this.#returning.delete(name)
    this.#elders.delete(name)
    this.#ring.remove(name)
    this.#look()
  }

  /** A member greets this one. */
  greeted(name: string, { run, isSettled, others }: Question & { ask: 'hello' }): Reply {
    const isNew = this.runs.get(name) !== run
    const reply = { is: 'known' as const, names: [...this.runs.keys()], ...this.#introduction() }
    this.#know(name, run)
    if (isSettled) this.#meetSettled(name, isNew, others)
    return reply
  }

  /** A member keeps values from now on. */
  arrived(name: string, run: string): void {
    this.#know(name, run)
    this.#place(name)
    this.#host.arrived(name)
  }

  #introduction(): Introduction {
    const others = this.#before ?? this.runs.size
    return { run: this.#cluster.self.id, isSettled: this.isSettled || this.#before !== undefined, others }
  }

  /**
   * Another member has kept values too. If it is new here, neither has told the other one of deletes, so both forget their values. The one that
   * knew fewer others with values also has to meet those of the other one before it keeps values again.
   */
  #meetSettled(name: string, isNew: boolean, others = 0): void {
    if (isNew && this.isSettled) {
      if (others > 0 && others >= this.runs.size - 1) {
        this.#mustClear = true
        this.greetAnew()
      } else this.#host.forgetAll()
    }
    this.#place(name)
  }

  /** A member has said what was deleted while it was away. */
  returned(name: string): Reply {
    const wasLost = this.#returning.delete(name) || this.#dead.has(name)
    this.#look()
    return { is: wasLost ? 'done' : 'neverLost' }
  }

  end(): void {
    this.#hasEnded = true
    for (const end of this.#ends) end()
  }

  #on(
    event: 'memberDied' | 'memberLeft' | 'memberJoined' | 'memberRevived',
    act: (member: Member) => void,
  ): void {
    const listener = (member: Member): void => {
      this.#listed = undefined
      act(member)
    }
    this.#cluster.on(event, listener)
    this.#ends.push(() => this.#cluster.off(event, listener))
  }

  #know(name: string, run: string): void {
    this.runs.set(name, run)
    this.#dead.delete(name)
    this.#doubted.delete(name)
    this.#blocked.forget(name)
  }

  #place(name: string): void {
    if (!this.#ring.has(name)) this.#ring.add({ name })
  }

  #greet(): Promise<void> {
    return this.#greetAll().catch((error) => {
      // The cluster has ended meanwhile. Calls that wait reject by themselves.
      if (codeOf(error) !== 'ERR_HEARSAY_STOPPED') throw error
    })
  }

  async #greetAll(): Promise<void> {
    await untilReady(this.#cluster)
    const greeted = new Map<string, Greeted | undefined>()
    const apart = new Set<string>()
    const disputed = new Set<string>()
    this.#mustRepeat = true
    for (let waitedMs = 0, pauseMs = APART_MS; !this.#hasEnded; ) {
      if (this.#mustRepeat) {
        this.#mustRepeat = false
        greeted.clear()
        // Some have greeted this member before it sees them.
        const names = [...this.#cluster.members().map(({ name }) => name), ...this.runs.keys()]
        for (const name of names) if (name !== this.me) this.#strangers.add(name)
      }
      if (this.#strangers.size === 0) {
        if (apart.size === 0 || waitedMs >= APART_MAX_MS) {
          if (!this.#mustClear) break
          this.#mustClear = false
          await this.#host.clearAll()
          continue
        }
        await this.#clock.pause(pauseMs)
        waitedMs += pauseMs
        pauseMs = Math.min(2 * pauseMs, APART_MAX_MS - waitedMs)
        for (const name of apart) if (this.runs.has(name)) this.#strangers.add(name)
      }
      apart.clear()
      for (const name of disputed) this.#strangers.add(name)
      disputed.clear()
      // Each member names those that it knows, so that two that join at once learn of each other.
      await Promise.all([...this.#strangers].map((name) => this.#greetOne(name, greeted, apart)))
      for (const [witness, reply] of greeted) {
        for (const name of reply?.names ?? []) {
          if (name === this.me) continue
          if (!greeted.has(name)) this.#strangers.add(name)
          else if (this.runs.has(witness) && this.#isLost(name)) {
            // The news of its death may be old, and then the witness would read values there that this member has deleted. Both are asked
            // again, until the one is back or the other has lost it too.
            disputed.add(name)
            apart.add(witness)
          }
        }
      }
    }
    if (this.#hasEnded) return
    for (const [name, reply] of greeted) if (reply?.isSettled && this.runs.has(name)) this.#place(name)
    this.isSettled = true
    this.#before = undefined
    this.#host.opened()
    this.#place(this.me)
    this.#look()
    const run = this.#cluster.self.id
    for (const [name, theirs] of this.runs) void this.#tell(name, theirs, { ask: 'here', run })
  }

  /**
   * Greets a member, and finds out which others do not know it yet. Until they do, neither is asked for values. `apart` gets the one of them
   * that knows fewer, which will be the first to know the other one.
   */
  async #greetOne(
    name: string,
    greeted: Map<string, Greeted | undefined>,
    apart: Set<string>,
  ): Promise<void> {
    const reply = await this.#hello(name)
    this.#strangers.delete(name)
    const one = reply && { names: new Set(reply.names), isSettled: reply.isSettled }
    greeted.set(name, one)
    if (one === undefined) return
    for (const [otherName, other] of greeted) {
      if (other === undefined || other === one || !this.runs.has(otherName)) continue
      if (!(one.isSettled || other.isSettled) || one.names.has(otherName) || other.names.has(name)) continue
      this.#ring.remove(name)
      this.#ring.remove(otherName)
      apart.add(one.names.size < other.names.size ? name : otherName)
    }
  }

  /** Whether this member leaves another one out because it takes that one for dead. */
  #isLost(name: string): boolean {
    return !this.runs.has(name) && this.#cluster.member(name)?.liveness === 'dead'
  }

  /** Greets a member until it has answered; undefined if it has no such cache, is gone or its event loop is blocked. */
  async #hello(name: string): Promise<(Reply & { is: 'known' }) | undefined> {
    for (let [turn, late] = [0, 0]; !this.#hasEnded && !this.#blocked.has(name); turn++) {
      try {
        const member = this.#cluster.member(name)
        if (member === undefined && turn < UNKNOWN_MAX) {
          await this.#clock.pause(10)
          continue
        }
        if (member === undefined || member.liveness === 'dead' || member.liveness === 'left') return undefined
        const reply = await this.ask(name, { ask: 'hello', ...this.#introduction() }, 1_000)
        if (reply.is !== 'known') return undefined
        // If it has greeted this one meanwhile, nothing is left to forget.
        const isNew = this.runs.get(name) !== reply.run
        this.#know(name, reply.run)
        if (reply.isSettled) {
          this.#elders.add(name)
          this.#meetSettled(name, isNew, reply.others)
        }
        return reply
      } catch (error) {
        const code = codeOf(error)
        if (code === 'ERR_HEARSAY_NO_ANSWER' || code === 'ERR_HEARSAY_STOPPED') return undefined
        if (code !== 'ERR_HEARSAY_TIMEOUT') await this.#clock.pause(50)
        else if (++late >= LATE_MAX) await this.#blocked.examine(name)
      }
    }
    return undefined
  }

  /**
   * Greets a member that has not greeted this one: both may have begun alone, and have met only now. Deletes wait for it, as they would
   * otherwise leave it out.
   */
  #meet(name: string): void {
    if (this.#hasEnded || name === this.me || this.runs.has(name) || this.#strangers.has(name)) return
    this.#strangers.add(name)
    // While this member greets all others, it comes to this one as well.
    if (!this.isSettled) return
    const greeting = this.#hello(name).then((reply) => {
      this.#strangers.delete(name)
      for (const other of reply?.names ?? []) this.#meet(other)
    })
    this.settled = Promise.all([this.settled, greeting]).then(() => {})
  }

  /** A member that was cut off hears what was deleted here, and says what was deleted there. Until then nothing is served from memory. */
  async #back(name: string, run: string): Promise<void> {
    this.#noticed.set(name, run)
    this.#blocked.forget(name)
    const died = this.#dead.get(name)
    this.#dead.delete(name)
    if (died?.run !== run) {
      this.#meet(name)
      return
    }
    this.#know(name, run)
    this.#returning.add(name)
    this.#clock.after(BACK_MS, () => {
      if (this.#returning.delete(name)) this.#host.forgetAll()
      this.#look()
    })
    const missed = [...parts(this.#host.deletedSince(died.at))]
    for (const [i, { drop }] of missed.entries()) {
      const reply = await this.#tell(name, run, {
        ask: 'missed',
        drop,
        isLast: i === missed.length - 1,
        ...this.stamp(),
      })
      if (reply?.is === 'neverLost') this.#returning.delete(name)
    }
    this.#look()
    if (this.runs.get(name) === run) this.#place(name)
    this.#clock.after(AGAIN_MS, () => {
      for (const { drop } of missed)
        void this.#tell(name, run, { ask: 'drop', drop, puts: [], isFirst: false, ...this.stamp() })
    })
    this.#clock.after(GIVE_MS, () => {
      if (this.runs.get(name) === run) this.#host.arrived(name)
    })
  }

  /**
   * Tells a member until it has answered; undefined if it is gone or its event loop is blocked. Rejects with `ERR_HEARSAY_STOPPED` if this
   * member has ended, which says nothing about the other one, and if the message is too long.
   */
  async tell(name: string, run: string, question: Question): Promise<Reply | undefined> {
    for (let [late, unknown] = [0, 0]; this.runs.get(name) === run; ) {
      try {
        return await this.ask(name, question, ANSWER_MS)
      } catch (error) {
        const code = codeOf(error)
        if (code === 'ERR_HEARSAY_STOPPED' || code === 'ERR_HEARSAY_VALUE') throw error
        // After the end of this cache no event tells that a member has gone.
        const isGone =
          code === 'ERR_HEARSAY_NO_ANSWER' ||
          (code === 'ERR_HEARSAY_UNKNOWN_MEMBER' && (this.#hasEnded || ++unknown >= UNKNOWN_MAX))
        if (isGone) this.gone(name, run)
        // A member that is unknown or busy, unlike one that is late, refuses at once.
        else if (code !== 'ERR_HEARSAY_TIMEOUT') await this.#clock.pause(20)
        else if (++late >= LATE_MAX && (await this.#blocked.examine(name))) this.gone(name, run)
      }
    }
    return undefined
  }

  #tell(name: string, run: string, question: Question): Promise<Reply | undefined> {
    return this.tell(name, run, question).catch(() => undefined)
  }
}
