import { linkedTo } from '../common/abort.js'
import { BoundedMap } from '../common/bounded.js'
import {
  codeOf,
  deferred,
  fromNative,
  HearsayError,
  stoppedError,
  throwIfAborted,
  untilAborted,
} from '../common/errors.js'
import { Places } from '../messages/balancer.js'

/** Members of the ring that must agree to a claim: the owner of its key, and those to which the key belongs next. */
const OWNERS = 3
/** Pause before a claim is tried again. It doubles up to the second value. */
const AGAIN_MS = 20
const AGAIN_MAX_MS = 500
/** How often a member that has just started looks whether it has met the others. */
const MEET_MS = 50
/** Longest wait for the answer to one request. Then a claim is tried again. */
const ANSWER_MS = 20_000
/** How long the owner of a key waits until an earlier claim of the key is settled. It looks after 5, 10, 20 ms and so on. */
const TURN_MS = 300
/**
 * Time after which a member that has agreed to a claim may agree to another one, unless the first was granted, or this member still decides
 * it.
 */
const AGREED_MS = 2_000
/**
 * Time after which the claiming member is asked about a granted claim that is not in the shared state. Each pause before the next question
 * is twice as long.
 */
const ASK_MS = 500
/** How long a claiming member waits until another member has written the claim too. */
const KEEP_MS = 2_000
/** How long it waits if all others are blocked: the state reaches them without their event loops. */
const SPREAD_MS = 500
/**
 * Claims of one member that are decided at a time. If thousands were, each step of all of them would come before the next step of the first
 * one. On a busy machine that takes longer than an agreement holds, so none would be decided, or longer than members wait for an answer, so
 * that each would decide alone.
 */
const DECIDED_MAX = 128
/** Claims that a member has agreed to and that are not settled, at most; more are refused. */
const NOTES_MAX = 65_536

/**
 * Requests about the claim of a key. The claiming member sends `claim` and `release` to the owner of the key, which sends `agree`, `grant`
 * and `forget` to the other members that decide. These ask the claiming member by `wants` whether it still wants the key, and it sends them
 * `keep` when it has the key.
 */
export type ClaimRequest =
  | { ask: 'claim'; key: string; id: string; ttlMs: number; members: number; withinMs: number }
  | { ask: 'agree'; key: string; id: string; owners: string[] }
  | { ask: 'grant'; key: string; id: string; ttlMs: number; ifAgreed?: boolean; ageMs?: number }
  | { ask: 'keep'; key: string; id: string; ttlMs: number }
  | { ask: 'release' | 'forget' | 'wants'; key: string; id: string }

/** `yes`: granted. `no`: another claim has the key. `later`: members do not agree yet, so ask again. An object: an error. */
export type Verdict = 'yes' | 'no' | 'later' | { code: string; message: string }

/** No later attempt would fit either. The text is short, as it has to fit an answer under the same limit. */
const TOO_LONG = {
  code: 'ERR_HEARSAY_VALUE',
  message: 'a message about this claim is over limits.valueBytesMax',
} as const

/** The checked options of a call of `claim`. */
export interface ClaimCall {
  ttlMs: number
  minMembers: number
  timeoutMs: number
  signal: AbortSignal | undefined
}

/** What claims need of their cluster. Tests implement it with virtual time and messages of their own. */
export interface ClaimsHost {
  /** The name of this member. */
  name: string
  /** Monotonic, ms. */
  now(): number
  wait(ms: number): Promise<void>
  /** Does something later, unless the member has ended by then or the returned function was called. */
  later(ms: number, act: () => void): () => void
  /** Whether this member has met the rest of the cluster. */
  hasMet(): boolean
  /** Members alive and suspect that answer, self included. */
  size(): number
  /** The first `count` members to which a key belongs. */
  owners(key: string, count: number): string[]
  /** The member that has run for longest. */
  oldest(): string | undefined
  /** How a member ended: an unknown one counts as dead, and one that answers nothing; undefined if it is alive or suspect. */
  fate(member: string): 'left' | 'dead' | undefined
  /** Asks a member; rejects if it dies, leaves or does not answer, or the signal is aborted. */
  ask(member: string, asked: ClaimRequest, timeoutMs: number, signal?: AbortSignal): Promise<Verdict>
  /** How many members live and answer nothing. */
  silent(): number
  /** Another member leaves this one out, perhaps because it answers nothing. */
  doubt(member: string): void
  /** The claim that the shared state holds for a key. */
  read(key: string): string | undefined
  /** Writes a claim to the shared state. Throws if there is no room. */
  write(key: string, id: string, ttlMs: number): void
}

/** One attempt of a call. The id is the name of the claiming member, a space, the call, a slash and the number of the attempt. */
function splitId(id: string): { member: string; call: string; attempt: number } {
  const space = id.lastIndexOf(' ')
  const slash = id.indexOf('/', space)
  return { member: id.slice(0, space), call: id.slice(0, slash), attempt: Number(id.slice(slash + 1)) }
}

/** Whether the second id is that of a later attempt of the same call. Then the first one counts no more. */
function isLater(id: string, other: string): boolean {
  if (id === other) return false
  const [a, b] = [splitId(id), splitId(other)]
  return a.call === b.call && a.attempt < b.attempt
}

function lateError(key: string): HearsayError {
  // The name of a namespace and U+0000 come before the key that the user gave.
  const given = key.slice(key.indexOf('\0') + 1)
  return new HearsayError('ERR_HEARSAY_TIMEOUT', `the claim of '${given}' was not decided in time`)
}

/** A claim that this member has agreed to, and that is not in the shared state yet. */
interface Note {
  id: string
  at: number
  /**
   * The lifetime of the claim, once all members have agreed to it. From then on no other claim gets the key, unless the claiming member no
   * longer wants it.
   */
  ttlMs: number | undefined
  /** Whether the claiming member has restarted since it may have been told that it has the key. */
  isLost: boolean
  /** When the claiming member was first seen to have left. */
  leftAt?: number
}

/** A call of `claim` by this process that is under way. */
interface Pending {
  key: string
  minMembers: number
  /** The id of the present attempt, and the member that it asks. */
  id: string
  owner: string | undefined
  /** Whether it has had its turn, and others may know of it. */
  hasBegun: boolean
  hasKey: boolean
  /** Ends the call, without the key unless it has it. */
  ending: AbortController
}

/**
 * Claims of keys. The owner of a key on the hash ring asks the others that decide twice: whether they agree to a claim, and whether they
 * still do, after which they agree to no other. The claiming member writes the claim to the shared state when it hears that it is granted.
 */
export class Claims {
  readonly #host: ClaimsHost
  readonly #notes = new Map<string, Note>()
  /** Calls of this process under way, by the part of their ids that all attempts share. */
  readonly #pending = new Map<string, Pending>()
  /** Tells the calls of this run from those of an earlier one under the same name. */
  readonly #run: string = crypto.randomUUID()
  /** The last attempts that have ended. What others still say of them comes too late. */
  readonly #over = new BoundedMap<string, true>(NOTES_MAX)
  /** Members that are asked in a decision under way, by the attempt. Later the ring may name others. */
  readonly #deciding = new Map<string, ReadonlySet<string>>()
  readonly #places = new Places({ concurrency: DECIDED_MAX, queueMax: Number.POSITIVE_INFINITY })
  #calls = 0
  #hasLeft = false

  constructor(host: ClaimsHost) {
    this.#host = host
  }

  /** True if this call has the key from now on; see `Cluster.claim`. */
  async claim(key: string, { ttlMs, minMembers, timeoutMs, signal }: ClaimCall): Promise<boolean> {
    if (this.#hasLeft) throw stoppedError()
    const host = this.#host
    const until = host.now() + timeoutMs
    const call = `${host.name} ${this.#run}.${this.#calls++}`
    throwIfAborted(signal)
    const { ending, unlink } = linkedTo(signal)
    const pending: Pending = {
      key,
      minMembers,
      id: `${call}/0`,
      owner: undefined,
      hasBegun: false,
      hasKey: false,
      ending,
    }
    this.#pending.set(call, pending)
    try {
      // Members that start together may form several clusters for a moment, each with owners of its own.
      while (!host.hasMet()) {
        if (host.read(key) !== undefined) return false
        if (host.now() >= until) throw lateError(key)
        await untilAborted(host.wait(Math.min(MEET_MS, until - host.now())), ending.signal)
      }
      await this.#turn(key, Math.max(0, until - host.now()), ending.signal)
      pending.hasBegun = true
      let pause = AGAIN_MS
      // How long the others hold the key for an attempt. It must outlast the decision, even if the claim itself is shorter.
      let holdMs = Math.max(ttlMs, ASK_MS)
      for (let attempt = 1; ; attempt++) {
        const held = host.read(key)
        if ((held !== undefined && splitId(held).call !== call) || host.size() < minMembers) return false
        const left = Math.ceil(until - host.now())
        if (left <= 0) throw lateError(key)
        const asked = host.now()
        pending.id = `${call}/${attempt}`
        pending.owner = host.owners(key, 1)[0]
        const wanted = { ttlMs: holdMs, members: minMembers, withinMs: Math.min(left, ANSWER_MS) }
        const verdict = await untilAborted(this.#attempt(pending, wanted, signal), ending.signal)
        throwIfAborted(ending.signal)
        if (typeof verdict === 'object') {
          throw fromNative(Object.assign(new Error(verdict.message), { code: verdict.code }))
        }
        if (verdict === 'no') return false
        // This process may have hung meanwhile: then the others may hold the key no more, and another call may have it.
        const tookMs = host.now() - asked
        if (verdict === 'yes' && tookMs < holdMs && this.#isFree(key, pending.id)) {
          host.write(key, pending.id, ttlMs)
          pending.hasKey = true
          await untilAborted(this.#keep(key, pending.id, ttlMs), ending.signal).catch(() => {})
          return true
        }
        if (verdict === 'yes') holdMs = Math.max(holdMs, Math.min(Math.ceil(2 * tookMs), ANSWER_MS))
        await untilAborted(host.wait(Math.min(pause, left)), ending.signal)
        pause = Math.min(pause * 2, AGAIN_MAX_MS)
      }
    } catch (error) {
      if (this.#hasLeft) throw stoppedError()
      if (pending.hasBegun) this.#release(pending)
      throw error
    } finally {
      if (pending.hasBegun) this.#places.leave()
      this.#pending.delete(call)
      unlink()
    }
  }

  /** Resolves when a claim of this process is to be decided. Its place must be given back after that. */
  async #turn(key: string, timeoutMs: number, signal: AbortSignal): Promise<void> {
    const entered = this.#places.enter()
    if (entered === true) return
    const late = deferred<never>()
    const cancel = this.#host.later(timeoutMs, () => late.reject(lateError(key)))
    try {
      await untilAborted(Promise.race([entered, late.promise]), signal)
    } catch (error) {
      // Its turn comes all the same, and goes to the next one.
      void Promise.resolve(entered).then(() => this.#places.leave())
      throw error
    } finally {
      cancel()
    }
  }

  /** Ends the calls of this process, as its member leaves, and tells others of granted claims that are not in the shared state yet. */
  leave(): void {
    const host = this.#host
    this.#hasLeft = true
    for (const pending of this.#pending.values()) {
      if (pending.hasBegun && !pending.hasKey) this.#release(pending)
      pending.ending.abort()
    }
    for (const [key, { id, at, ttlMs }] of this.#notes) {
      if (ttlMs === undefined || host.read(key) !== undefined) continue
      const grant = { ask: 'grant', key, id, ttlMs, ageMs: Math.floor(host.now() - at) } as const
      for (const other of host.owners(key, OWNERS + 1)) {
        if (other !== host.name) void this.#ask(other, grant, ANSWER_MS)
      }
    }
  }

  /** Answers a request of another member. */
  async answer(asked: ClaimRequest): Promise<Verdict> {
    switch (asked.ask) {
      case 'claim':
        return this.#decide(asked)
      case 'agree': {
        const mine = this.#host.owners(asked.key, OWNERS)
        const isSame =
          mine.length === asked.owners.length && mine.every((owner, i) => owner === asked.owners[i])
        if (isSame) return this.#agree(asked.key, asked.id)
        for (const owner of mine) {
          if (owner !== this.#host.name && !asked.owners.includes(owner)) this.#host.doubt(owner)
        }
        return 'later'
      }
      case 'grant':
        // A member that leaves tells others of a claim to which they may not have agreed.
        if (asked.ifAgreed !== true) this.#agree(asked.key, asked.id)
        return this.#grant(asked.key, asked.id, asked.ttlMs, asked.ageMs)
      case 'release':
        this.#undo(asked.key, asked.id, this.#agreeing(asked.key, OWNERS))
        return 'yes'
      case 'forget':
        this.#forget(asked.key, asked.id)
        return 'yes'
      case 'keep':
        if (this.#host.read(asked.key) === undefined) this.#host.write(asked.key, asked.id, asked.ttlMs)
        this.#forget(asked.key, asked.id)
        return 'yes'
      case 'wants':
        return this.#wants(asked.key, asked.id)
      default:
        return 'later'
    }
  }

  /** Asks the owner of the key. An attempt that it does not answer is released, as it may have been granted. */
  async #attempt(
    pending: Pending,
    wanted: { ttlMs: number; members: number; withinMs: number },
    signal: AbortSignal | undefined,
  ): Promise<Verdict> {
    const { key, id, owner } = pending
    if (owner === undefined) return 'later'
    const claim = { ask: 'claim', key, id, ...wanted } as const
    if (owner === this.#host.name) return this.#decide(claim)
    const verdict = await this.#ask(owner, claim, wanted.withinMs, signal)
    if (verdict === undefined && pending.id === id) this.#release(pending)
    return verdict ?? 'later'
  }

  /** The answer of another member; undefined if it has gone or does not answer in time. */
  async #ask(...question: Parameters<ClaimsHost['ask']>): Promise<Verdict | undefined> {
    try {
      return await this.#host.ask(...question)
    } catch (error) {
      return codeOf(error) === TOO_LONG.code ? TOO_LONG : undefined
    }
  }

  /** The other members that must agree to a claim of this key. */
  #agreeing(key: string, count: number): Set<string> {
    const host = this.#host
    const members = new Set(host.owners(key, Math.max(OWNERS, count)))
    const oldest = host.oldest()
    if (oldest !== undefined) members.add(oldest)
    members.delete(host.name)
    return members
  }

  /** Decides as the owner of the key. */
  async #decide({ key, id, ttlMs, members, withinMs }: ClaimRequest & { ask: 'claim' }): Promise<Verdict> {
    const host = this.#host
    let verdict: Verdict = 'later'
    for (let pause = 5; ; pause *= 2) {
      const [owner] = host.owners(key, 1)
      if (owner !== undefined && owner !== host.name) {
        // The claiming member leaves out that one.
        host.doubt(owner)
        return 'later'
      }
      if (owner === undefined || host.size() < members) return 'later'
      if (host.fate(splitId(id).member) !== undefined || this.#over.has(id)) return 'later'
      verdict = this.#agree(key, id)
      if (verdict !== 'later' || pause > TURN_MS) break
      await host.wait(pause)
    }
    if (verdict !== 'yes') return verdict
    const others = this.#agreeing(key, members)
    // The ring may lag behind the number of members.
    if (others.size + 1 < members) {
      this.#forget(key, id)
      return 'later'
    }
    this.#deciding.set(id, others)
    const askOthers = async (asked: ClaimRequest): Promise<Verdict> => {
      const answers = await Promise.all([...others].map((other) => this.#ask(other, asked, withinMs)))
      const against = answers.filter((answer) => answer !== 'yes')
      return against.find((answer) => answer !== 'later') ?? (against.length > 0 ? 'later' : 'yes')
    }
    verdict = await askOthers({ ask: 'agree', key, id, owners: host.owners(key, OWNERS) })
    if (verdict === 'yes') verdict = this.#grant(key, id, ttlMs)
    if (verdict === 'yes') verdict = await askOthers({ ask: 'grant', key, id, ttlMs, ifAgreed: true })
    this.#deciding.delete(id)
    // The claiming member may have left meanwhile, and nobody can ask it any more.
    if (this.#over.has(id)) verdict = 'later'
    if (verdict !== 'yes') this.#undo(key, id, others)
    return verdict
  }

  /** Agrees to a claim, unless there is another. */
  #agree(key: string, id: string): Verdict {
    const host = this.#host
    const held = host.read(key)
    if (held !== undefined && !isLater(held, id)) return held === id ? 'yes' : 'no'
    if (this.#over.has(id)) return 'later'
    const before = this.#notes.get(key)
    if (before?.id === id) return 'yes'
    if (before !== undefined && !isLater(before.id, id)) {
      const fate = host.fate(splitId(before.id).member)
      // The claiming member may have been told that it has the key before it crashed.
      if (before.isLost || (before.ttlMs !== undefined && fate === 'dead')) return 'no'
      if (before.ttlMs !== undefined && !this.#isAbandoned(before)) return 'later'
      const isOpen = host.now() - before.at < AGREED_MS || this.#deciding.has(before.id)
      if (before.ttlMs === undefined && fate === undefined && isOpen) return 'later'
    }
    if (before === undefined && this.#notes.size >= NOTES_MAX) {
      return { code: 'ERR_HEARSAY_BUSY', message: `too many claims at once: at most ${NOTES_MAX}` }
    }
    const note: Note = { id, at: host.now(), ttlMs: undefined, isLost: false }
    this.#notes.set(key, note)
    // On a busy machine the answers come late. Until another claim has taken its place, this one can still be granted.
    host.later(ANSWER_MS, () => {
      if (note.ttlMs === undefined && this.#notes.get(key) === note) this.#notes.delete(key)
    })
    return 'yes'
  }

  /** Holds a key for a claim to which all have agreed, if this member still does. `ageMs`: for how long a member that leaves has held it. */
  #grant(key: string, id: string, ttlMs: number, ageMs?: number): Verdict {
    const note = this.#notes.get(key)
    if (note?.id !== id) return this.#host.read(key) === id ? 'yes' : 'later'
    if (note.ttlMs === undefined) {
      if (ageMs !== undefined) note.at = this.#host.now() - ageMs
      this.#settleAfter(ASK_MS, key, note)
    }
    note.ttlMs = ttlMs
    return 'yes'
  }

  /** Whether the claiming member has left so long ago that the state would hold the claim by now, had it been told of the grant. */
  #isAbandoned(note: Note): boolean {
    const host = this.#host
    if (!note.isLost && host.fate(splitId(note.id).member) === 'left') note.leftAt ??= host.now()
    return note.leftAt !== undefined && host.now() - note.leftAt >= KEEP_MS
  }

  #settleAfter(ms: number, key: string, note: Note): void {
    // If it fails, this member has stopped.
    this.#host.later(ms, () => void this.#settle(key, note, ms).catch(() => {}))
  }

  /**
   * Asks the claiming member what became of a granted claim that is not in the shared state, until that is known or the claim's lifetime is
   * over.
   */
  async #settle(key: string, note: Note, pause: number): Promise<void> {
    const host = this.#host
    if (this.#notes.get(key) !== note) return
    const { member } = splitId(note.id)
    const held = host.read(key)
    const isKnown = held !== undefined && !isLater(held, note.id)
    const endsAt = note.at + (note.ttlMs ?? 0)
    let isOver = isKnown || host.now() > endsAt
    if (!isOver && !note.isLost && note.leftAt === undefined && host.fate(member) === undefined) {
      const asked = { ask: 'wants', key, id: note.id } as const
      const verdict = await (member === host.name ? this.answer(asked) : this.#ask(member, asked, ANSWER_MS))
      isOver = verdict === 'no'
      note.isLost = verdict === 'yes'
    }
    if (isOver || this.#isAbandoned(note)) this.#forget(key, note.id)
    else this.#settleAfter(Math.min(pause * 2, Math.max(0, endsAt - host.now()) + 1), key, note)
  }

  /**
   * Whether an attempt of this member has the key (`yes`), is under way (`later`) or has failed (`no`). An earlier run under this name may
   * have got the key, so the answer for its attempts is `yes`.
   */
  #wants(key: string, id: string): Verdict {
    const { call } = splitId(id)
    const pending = this.#pending.get(call)
    if (pending?.hasKey === false) return pending.id === id ? 'later' : 'no'
    const held = this.#host.read(key)
    const isEarlierRun = !call.startsWith(`${this.#host.name} ${this.#run}.`)
    return isEarlierRun || (held !== undefined && splitId(held).call === call) ? 'yes' : 'no'
  }

  /** Waits until another member has written the granted claim too, so that it outlives a crash of this one. */
  async #keep(key: string, id: string, ttlMs: number): Promise<void> {
    const keep = { ask: 'keep', key, id, ttlMs } as const
    const others = [...this.#agreeing(key, OWNERS)].slice(0, 2)
    if (others.length === 0 && this.#host.silent() > 0) await this.#host.wait(SPREAD_MS)
    await Promise.any(others.map((other) => this.#host.ask(other, keep, KEEP_MS))).catch(() => {})
  }

  /** Whether no other call has the key. After a partition another one may have got it too. */
  #isFree(key: string, id: string): boolean {
    const held = this.#host.read(key)
    return held === undefined || held === id || isLater(held, id)
  }

  #forget(key: string, id: string): void {
    if (this.#notes.get(key)?.id === id) this.#notes.delete(key)
    this.#over.set(id, true)
  }

  /** An attempt has failed. Its id is not used again, so it does not matter when the others hear of it. */
  #undo(key: string, id: string, others: ReadonlySet<string>): void {
    this.#forget(key, id)
    for (const other of others) void this.#ask(other, { ask: 'forget', key, id }, ANSWER_MS)
  }

  /** Gives up an attempt for which nobody waits any more, and tells all members that may have agreed to it. */
  #release({ key, id, owner, minMembers }: Pending): void {
    const others = this.#agreeing(key, minMembers)
    for (const other of this.#deciding.get(id) ?? []) others.add(other)
    if (owner !== undefined && owner !== this.#host.name) {
      others.delete(owner)
      void this.#ask(owner, { ask: 'release', key, id }, ANSWER_MS)
    }
    this.#undo(key, id, others)
  }
}
