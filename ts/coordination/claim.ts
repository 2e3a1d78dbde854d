import { linkedTo } from '../common/abort.js'
import { Backoff } from '../common/backoff.js'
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
import { Semaphore } from '../common/semaphore.js'

/** Members of the ring that must agree to a claim: the owner of its key, and those to which the key belongs next. */
const OWNERS = 3
/** First delay before a claim is retried. It doubles up to the maximum. */
const RETRY_DELAY_MS = 20
const RETRY_DELAY_MAX_MS = 500
/** First delay before the owner of a key checks again whether a competing attempt has finished. */
const CONFLICT_BACKOFF_MS = 5
/** How often a member that has just started checks whether it has met the others. */
const JOIN_POLL_INTERVAL_MS = 50
/** Timeout of one request, after which the claim is retried. */
const REQUEST_TIMEOUT_MS = 20_000
/** How long the owner of a key waits for an earlier claim of the key to settle. It polls after 5, 10, 20 ms and so on. */
const CONFLICT_TIMEOUT_MS = 300
/** After this time a member may vote for another claim, unless the first was granted or this member is still deciding it. */
const VOTE_TTL_MS = 2_000
/** Delay before the claiming member is queried about a granted claim that is not in the shared state. It doubles for each query. */
const SETTLE_DELAY_MS = 500
/** How long a claiming member waits for another member to write the claim too. */
const BACKUP_TIMEOUT_MS = 2_000
/** How long it waits instead if all others are blocked: the state replicates without their event loops. */
const REPLICATION_DELAY_MS = 500
/**
 * Claims of one member that are decided at a time. If thousands were, each step of all of them would come before the next step of the first
 * one. On a busy machine that takes longer than an agreement holds, so none would be decided, or longer than members wait for an answer, so
 * that each would decide alone.
 */
const DECIDED_MAX = 128
/** Maximum number of unsettled votes; further claims are rejected. */
const VOTES_MAX = 65_536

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
  message: 'a message about this claim exceeds limits.valueBytesMax',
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
  /** Sends a request. Rejects if the member dies, leaves or times out, or if the signal is aborted. */
  request(member: string, request: ClaimRequest, timeoutMs: number, signal?: AbortSignal): Promise<Verdict>
  /** How many members live and answer nothing. */
  silent(): number
  /** Another member leaves this one out, perhaps because it answers nothing. */
  doubt(member: string): void
  /** The claim that the shared state holds for a key. */
  read(key: string): string | undefined
  /** Writes a claim to the shared state. Throws if there is no room. No quota rejects the backup of another member's claim. */
  write(key: string, id: string, ttlMs: number, isBackup?: boolean): void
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
  const shortKey = key.slice(key.indexOf('\0') + 1)
  return new HearsayError('ERR_HEARSAY_TIMEOUT', `the claim of '${shortKey}' was not decided in time`)
}

/** This member's vote for a claim that is not in the shared state yet. */
interface Vote {
  id: string
  votedAt: number
  /**
   * The lifetime of the claim, once all members have agreed to it. From then on no other claim gets the key, unless the claiming member no
   * longer wants it.
   */
  ttlMs: number | undefined
  /** Whether the claiming member has restarted after it may have received the grant. */
  isLost: boolean
  /** When the claiming member was first seen to have left. */
  leftAt?: number
}

/** A `claim` call of this process that is in progress. */
interface Pending {
  key: string
  minMembers: number
  /** The id of the present attempt, and the member that it asks. */
  id: string
  owner: string | undefined
  /** Whether it has had its turn, and others may know of it. */
  hasBegun: boolean
  hasKey: boolean
  /** Aborts the call. It keeps the key only if it already has it. */
  controller: AbortController
}

/**
 * Decides claims in two phases. The key's owner on the hash ring first collects votes from the other deciding members, then has them
 * commit, after which they vote for no other claim. The claiming member writes a granted claim to the shared state.
 */
export class Claims {
  readonly #host: ClaimsHost
  readonly #votes = new Map<string, Vote>()
  /** Calls of this process under way, by the part of their ids that all attempts share. */
  readonly #pending = new Map<string, Pending>()
  /** Tells the calls of this run from those of an earlier one under the same name. */
  readonly #run: string = crypto.randomUUID()
  /** The last attempts that have ended. What others still say of them comes too late. */
  readonly #over = new BoundedMap<string, true>(VOTES_MAX)
  /** Members that are asked in a decision under way, by the attempt. Later the ring may name others. */
  readonly #deciding = new Map<string, ReadonlySet<string>>()
  readonly #semaphore = new Semaphore({ concurrency: DECIDED_MAX, queueMax: Number.POSITIVE_INFINITY })
  #calls = 0
  #hasLeft = false

  constructor(host: ClaimsHost) {
    this.#host = host
  }

  /** True if this call has the key from now on; see `Cluster.claim`. */
  async claim(key: string, { ttlMs, minMembers, timeoutMs, signal }: ClaimCall): Promise<boolean> {
    if (this.#hasLeft) throw stoppedError()
    const host = this.#host
    const deadline = host.now() + timeoutMs
    const call = `${host.name} ${this.#run}.${this.#calls++}`
    throwIfAborted(signal)
    const { controller, unlink } = linkedTo(signal)
    const pending: Pending = {
      key,
      minMembers,
      id: `${call}/0`,
      owner: undefined,
      hasBegun: false,
      hasKey: false,
      controller,
    }
    this.#pending.set(call, pending)
    try {
      // Members that start together may form several clusters for a moment, each with owners of its own.
      while (!host.hasMet()) {
        if (host.read(key) !== undefined) return false
        if (host.now() >= deadline) throw lateError(key)
        await untilAborted(
          host.wait(Math.min(JOIN_POLL_INTERVAL_MS, deadline - host.now())),
          controller.signal,
        )
      }
      await this.#acquire(key, Math.max(0, deadline - host.now()), controller.signal)
      pending.hasBegun = true
      const backoff = new Backoff(RETRY_DELAY_MS, RETRY_DELAY_MAX_MS)
      // How long the others hold the key for an attempt. It must outlast the decision, even if the claim itself is shorter.
      let holdMs = Math.max(ttlMs, SETTLE_DELAY_MS)
      for (let attempt = 1; ; attempt++) {
        const held = host.read(key)
        if ((held !== undefined && splitId(held).call !== call) || host.size() < minMembers) return false
        const remainingMs = Math.ceil(deadline - host.now())
        if (remainingMs <= 0) throw lateError(key)
        const sentAt = host.now()
        pending.id = `${call}/${attempt}`
        pending.owner = host.owners(key, 1)[0]
        const wanted = {
          ttlMs: holdMs,
          members: minMembers,
          withinMs: Math.min(remainingMs, REQUEST_TIMEOUT_MS),
        }
        const verdict = await untilAborted(this.#attempt(pending, wanted, signal), controller.signal)
        throwIfAborted(controller.signal)
        if (typeof verdict === 'object') {
          throw fromNative(Object.assign(new Error(verdict.message), { code: verdict.code }))
        }
        if (verdict === 'no') return false
        // This process may have hung meanwhile: then the others may hold the key no more, and another call may have it.
        const tookMs = host.now() - sentAt
        if (verdict === 'yes' && tookMs < holdMs && this.#isFree(key, pending.id)) {
          host.write(key, pending.id, ttlMs)
          pending.hasKey = true
          await untilAborted(this.#keep(key, pending.id, ttlMs), controller.signal).catch(() => {})
          return true
        }
        if (verdict === 'yes') holdMs = Math.max(holdMs, Math.min(Math.ceil(2 * tookMs), REQUEST_TIMEOUT_MS))
        await untilAborted(host.wait(Math.min(backoff.next(), remainingMs)), controller.signal)
      }
    } catch (error) {
      if (this.#hasLeft) throw stoppedError()
      if (pending.hasBegun) this.#release(pending)
      throw error
    } finally {
      if (pending.hasBegun) this.#semaphore.release()
      this.#pending.delete(call)
      unlink()
    }
  }

  /** Waits for a permit to decide a claim. The caller must release it. */
  async #acquire(key: string, timeoutMs: number, signal: AbortSignal): Promise<void> {
    const acquired = this.#semaphore.acquire()
    if (acquired === true) return
    const late = deferred<never>()
    const cancel = this.#host.later(timeoutMs, () => late.reject(lateError(key)))
    try {
      await untilAborted(Promise.race([acquired, late.promise]), signal)
    } catch (error) {
      // Its turn comes all the same, and goes to the next one.
      void Promise.resolve(acquired).then(() => this.#semaphore.release())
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
      pending.controller.abort()
    }
    for (const [key, { id, votedAt: at, ttlMs }] of this.#votes) {
      if (ttlMs === undefined || host.read(key) !== undefined) continue
      const grant = { ask: 'grant', key, id, ttlMs, ageMs: Math.floor(host.now() - at) } as const
      for (const other of host.owners(key, OWNERS + 1)) {
        if (other !== host.name) void this.#tryRequest(other, grant, REQUEST_TIMEOUT_MS)
      }
    }
  }

  /** Answers a request of another member. */
  async answer(request: ClaimRequest): Promise<Verdict> {
    switch (request.ask) {
      case 'claim':
        return this.#decide(request)
      case 'agree': {
        const mine = this.#host.owners(request.key, OWNERS)
        const isSame =
          mine.length === request.owners.length && mine.every((owner, i) => owner === request.owners[i])
        if (isSame) return this.#agree(request.key, request.id)
        for (const owner of mine) {
          if (owner !== this.#host.name && !request.owners.includes(owner)) this.#host.doubt(owner)
        }
        return 'later'
      }
      case 'grant':
        // A member that leaves tells others of a claim to which they may not have agreed.
        if (request.ifAgreed !== true) this.#agree(request.key, request.id)
        return this.#grant(request.key, request.id, request.ttlMs, request.ageMs)
      case 'release':
        this.#undo(request.key, request.id, this.#agreeing(request.key, OWNERS))
        return 'yes'
      case 'forget':
        this.#forget(request.key, request.id)
        return 'yes'
      case 'keep':
        return this.#backUp(request.key, request.id, request.ttlMs)
      case 'wants':
        return this.#wants(request.key, request.id)
      default:
        return 'later'
    }
  }

  /** Writes another member's claim. A full member keeps its vote instead, and must not fail the other requests of the batch. */
  #backUp(key: string, id: string, ttlMs: number): Verdict {
    try {
      if (this.#host.read(key) === undefined) this.#host.write(key, id, ttlMs, true)
    } catch (error) {
      if (codeOf(error) === 'ERR_HEARSAY_STORE_FULL') return 'later'
      throw error
    }
    this.#forget(key, id)
    return 'yes'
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
    const verdict = await this.#tryRequest(owner, claim, wanted.withinMs, signal)
    if (verdict === undefined && pending.id === id) this.#release(pending)
    return verdict ?? 'later'
  }

  /** Another member's verdict; undefined if that member is gone or times out. */
  async #tryRequest(...question: Parameters<ClaimsHost['request']>): Promise<Verdict | undefined> {
    try {
      return await this.#host.request(...question)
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
    const backoff = new Backoff(CONFLICT_BACKOFF_MS)
    for (;;) {
      const [owner] = host.owners(key, 1)
      if (owner !== undefined && owner !== host.name) {
        // The claiming member leaves out that one.
        host.doubt(owner)
        return 'later'
      }
      if (owner === undefined || host.size() < members) return 'later'
      if (host.fate(splitId(id).member) !== undefined || this.#over.has(id)) return 'later'
      verdict = this.#agree(key, id)
      if (verdict !== 'later' || backoff.delayMs > CONFLICT_TIMEOUT_MS) break
      await host.wait(backoff.next())
    }
    if (verdict !== 'yes') return verdict
    const others = this.#agreeing(key, members)
    // The ring may lag behind the number of members.
    if (others.size + 1 < members) {
      this.#forget(key, id)
      return 'later'
    }
    this.#deciding.set(id, others)
    const requestAll = async (request: ClaimRequest): Promise<Verdict> => {
      const answers = await Promise.all(
        [...others].map((other) => this.#tryRequest(other, request, withinMs)),
      )
      const against = answers.filter((answer) => answer !== 'yes')
      return against.find((answer) => answer !== 'later') ?? (against.length > 0 ? 'later' : 'yes')
    }
    verdict = await requestAll({ ask: 'agree', key, id, owners: host.owners(key, OWNERS) })
    if (verdict === 'yes') verdict = this.#grant(key, id, ttlMs)
    if (verdict === 'yes') verdict = await requestAll({ ask: 'grant', key, id, ttlMs, ifAgreed: true })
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
    const before = this.#votes.get(key)
    if (before?.id === id) return 'yes'
    if (before !== undefined && !isLater(before.id, id)) {
      const fate = host.fate(splitId(before.id).member)
      // The claiming member may have been told that it has the key before it crashed.
      if (before.isLost || (before.ttlMs !== undefined && fate === 'dead')) return 'no'
      if (before.ttlMs !== undefined && !this.#isAbandoned(before)) return 'later'
      const isOpen = host.now() - before.votedAt < VOTE_TTL_MS || this.#deciding.has(before.id)
      if (before.ttlMs === undefined && fate === undefined && isOpen) return 'later'
    }
    if (before === undefined && this.#votes.size >= VOTES_MAX) {
      return { code: 'ERR_HEARSAY_BUSY', message: `too many concurrent claims: at most ${VOTES_MAX}` }
    }
    const vote: Vote = { id, votedAt: host.now(), ttlMs: undefined, isLost: false }
    this.#votes.set(key, vote)
    // On a busy machine the answers come late. Until another claim has taken its place, this one can still be granted.
    host.later(REQUEST_TIMEOUT_MS, () => {
      if (vote.ttlMs === undefined && this.#votes.get(key) === vote) this.#votes.delete(key)
    })
    return 'yes'
  }

  /** Holds a key for a claim to which all have agreed, if this member still does. `ageMs`: for how long a member that leaves has held it. */
  #grant(key: string, id: string, ttlMs: number, ageMs?: number): Verdict {
    const vote = this.#votes.get(key)
    if (vote?.id !== id) return this.#host.read(key) === id ? 'yes' : 'later'
    if (vote.ttlMs === undefined) {
      if (ageMs !== undefined) vote.votedAt = this.#host.now() - ageMs
      this.#settleAfter(SETTLE_DELAY_MS, key, vote)
    }
    vote.ttlMs = ttlMs
    return 'yes'
  }

  /** Whether the claiming member has left so long ago that the state would hold the claim by now, had it been told of the grant. */
  #isAbandoned(vote: Vote): boolean {
    const host = this.#host
    if (!vote.isLost && host.fate(splitId(vote.id).member) === 'left') vote.leftAt ??= host.now()
    return vote.leftAt !== undefined && host.now() - vote.leftAt >= BACKUP_TIMEOUT_MS
  }

  #settleAfter(ms: number, key: string, vote: Vote): void {
    // If it fails, this member has stopped.
    this.#host.later(ms, () => void this.#settle(key, vote, ms).catch(() => {}))
  }

  /** Queries the claiming member about a granted claim that is not in the shared state, until the outcome is known or the claim expires. */
  async #settle(key: string, vote: Vote, pause: number): Promise<void> {
    const host = this.#host
    if (this.#votes.get(key) !== vote) return
    const { member } = splitId(vote.id)
    const held = host.read(key)
    const isKnown = held !== undefined && !isLater(held, vote.id)
    const endsAt = vote.votedAt + (vote.ttlMs ?? 0)
    let isOver = isKnown || host.now() > endsAt
    if (!isOver && !vote.isLost && vote.leftAt === undefined && host.fate(member) === undefined) {
      const request = { ask: 'wants', key, id: vote.id } as const
      const verdict = await (member === host.name
        ? this.answer(request)
        : this.#tryRequest(member, request, REQUEST_TIMEOUT_MS))
      isOver = verdict === 'no'
      vote.isLost = verdict === 'yes'
    }
    if (isOver || this.#isAbandoned(vote)) this.#forget(key, vote.id)
    else this.#settleAfter(Math.min(pause * 2, Math.max(0, endsAt - host.now()) + 1), key, vote)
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
    if (others.length === 0 && this.#host.silent() > 0) await this.#host.wait(REPLICATION_DELAY_MS)
    const writtenBy = async (other: string): Promise<void> => {
      const verdict = await this.#host.request(other, keep, BACKUP_TIMEOUT_MS)
      if (verdict !== 'yes') throw new Error(`${other} has not written the claim`)
    }
    await Promise.any(others.map(writtenBy)).catch(() => {})
  }

  /** Whether no other call has the key. After a partition another one may have got it too. */
  #isFree(key: string, id: string): boolean {
    const held = this.#host.read(key)
    return held === undefined || held === id || isLater(held, id)
  }

  #forget(key: string, id: string): void {
    if (this.#votes.get(key)?.id === id) this.#votes.delete(key)
    this.#over.set(id, true)
  }

  /** An attempt has failed. Its id is not used again, so it does not matter when the others hear of it. */
  #undo(key: string, id: string, others: ReadonlySet<string>): void {
    this.#forget(key, id)
    for (const other of others) void this.#tryRequest(other, { ask: 'forget', key, id }, REQUEST_TIMEOUT_MS)
  }

  /** Abandons an attempt, and notifies all members that may have voted for it. */
  #release({ key, id, owner, minMembers }: Pending): void {
    const others = this.#agreeing(key, minMembers)
    for (const other of this.#deciding.get(id) ?? []) others.add(other)
    if (owner !== undefined && owner !== this.#host.name) {
      others.delete(owner)
      void this.#tryRequest(owner, { ask: 'release', key, id }, REQUEST_TIMEOUT_MS)
    }
    this.#undo(key, id, others)
  }
}
