import { linkedAbortController } from '../../common/abort.ts'
import { Backoff } from '../../common/backoff.ts'
import { BoundedMap } from '../../common/bounded.ts'
import { codeOf, fromNative, HearsayError, stoppedError, throwIfAborted } from '../../common/errors.ts'
import type { Fallbacks } from '../../common/fallbacks.ts'
import { untilAborted } from '../../common/promises.ts'
import type { LimitReached } from '../../common/reached-limits.ts'
import type { RoundTrips } from '../../common/round-trips.ts'
import { ClaimPermits } from './permits.ts'
import { RING_VOTER_COUNT } from './voters.ts'

/** First delay before a claim is retried. It doubles up to the maximum. */
const RETRY_DELAY_MS = 20
const RETRY_DELAY_MAX_MS = 500
/** First delay before the owner of a key checks again whether a competing claim has been decided. */
const CONFLICT_BACKOFF_MS = 5
/** How often a newly started member checks whether it has met the rest of the cluster. */
const JOIN_POLL_INTERVAL_MS = 50
/** Timeout of one request, after which the claim is retried. */
export const REQUEST_TIMEOUT_MS = 20_000
/**
 * Limit of the backoff with which the owner of a key waits for a competing claim to be decided. The delay
 * doubles from `CONFLICT_BACKOFF_MS`, and the owner gives up once it exceeds this.
 */
const CONFLICT_TIMEOUT_MS = 300
/**
 * How long a member's vote reserves a key for one claim. Afterwards the member may vote for a competing
 * claim, unless the first claim was granted or this member is still deciding it.
 */
const VOTE_TTL_MS = 2_000
/**
 * If a granted claim has not appeared in the shared state after this delay, a voter asks the claiming member
 * whether it still wants the key. The delay doubles for each query.
 */
const GRANT_CHECK_DELAY_MS = 500
/** How long the winner of a claim waits for another member to write a backup of the claim. */
const BACKUP_TIMEOUT_MS = 2_000
/**
 * If no other member can write a backup of a claim because all are blocked, the winner waits this long for
 * the claim to replicate. The shared state replicates even to members whose event loop is blocked.
 */
const REPLICATION_TIMEOUT_MS = 500
/**
 * Maximum keys for which this member holds a vote at one time. Further claims fail with `ERR_HEARSAY_BUSY`.
 */
const VOTES_MAX = 65_536

/**
 * A message of the claim protocol.
 *
 * - `claim` and `release`: from the claiming member to the key's owner.
 * - `agree`, `grant` and `forget`: from the owner to the other deciding members.
 * - `grant` without `ifAgreed`: from the claiming member to the voters of the locks, or from a leaving member.
 * - `wants`: from a deciding member to the claiming one, to check that it still wants the key.
 * - `keep`: from the claiming member, once it has the key, to have the claim backed up.
 */
export type ClaimRequest =
  | { ask: 'claim'; key: string; id: string; ttlMs: number; members: number; withinMs: number }
  | { ask: 'agree'; key: string; id: string; owners: string[] }
  | {
      ask: 'grant'
      key: string
      id: string
      ttlMs: number
      ifAgreed?: boolean
      ageMs?: number
      hasLeft?: boolean
    }
  | { ask: 'keep'; key: string; id: string; ttlMs: number }
  | { ask: 'release' | 'forget' | 'wants'; key: string; id: string }

/** A request to reserve a key for an attempt. */
export type Grant = Extract<ClaimRequest, { ask: 'grant' }>

/**
 * The answer to a claim request. `yes`: granted. `no`: another claim has the key. `later`: no agreement yet,
 * so retry. An object is an error.
 */
export type Verdict = 'yes' | 'no' | 'later' | { code: string; message: string }

/**
 * The error for a claim whose messages exceed the payload limit. It is final, because a retry would not fit
 * either. The text is short, since the reply that carries it has the same limit.
 */
const MESSAGE_TOO_LONG_ERROR = {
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

/** What claims need of their cluster. Tests implement it with virtual time and a simulated network. */
export interface ClaimsHost {
  /** The name of this member. */
  name: string
  roundTrips: RoundTrips
  fallbacks: Fallbacks
  limitReached: LimitReached
  /** Monotonic time in milliseconds. */
  now(): number
  wait(ms: number): Promise<void>
  /**
   * Calls `act` after `ms` milliseconds, unless the member stops or the returned function is called first.
   */
  later(ms: number, act: () => void): () => void
  /** Whether this member has met the rest of the cluster. */
  hasMet(): boolean
  /** The number of live members, including this one, but without those that answer no probes. */
  size(): number
  /** The first `count` responsive owners of a key on the ring. */
  owners(key: string, count: number): string[]
  /** Whether this member accepts the ring members that a key's owner has chosen. */
  agrees(key: string, owners: readonly string[]): boolean
  /** The one or two responsive members that have been running longest. */
  oldest(): string[]
  /**
   * Returns why a member no longer takes part in claims, or undefined if it still does. Unknown members,
   * and those that answer no probes, count as dead.
   */
  fate(member: string): 'left' | 'dead' | undefined
  /** Sends a request. Rejects if the member dies, leaves or times out, or if the signal is aborted. */
  request(member: string, request: ClaimRequest, timeoutMs: number, signal?: AbortSignal): Promise<Verdict>
  /** The number of members that are live but blocked or silent. */
  silent(): number
  /** Starts to probe a member that another member has excluded from a claim, since it may be unresponsive. */
  doubt(member: string): void
  /** The id of the claim that the shared state holds for a key. */
  read(key: string): string | undefined
  /**
   * Writes a claim to the shared state, and throws if the store is full. The backup of another member's claim
   * (`isBackup`) is exempt from quotas.
   */
  write(key: string, id: string, ttlMs: number, isBackup?: boolean): void
  /** Resolves with true when all live members have a claim in their state, or with false after `timeoutMs`. */
  replicated(key: string, timeoutMs: number): Promise<boolean>
}

/** Parses the id of an attempt, which has the form `MEMBER CALL/ATTEMPT`. */
function parseAttemptId(id: string): { member: string; call: string; attempt: number } {
  const space = id.lastIndexOf(' ')
  const slash = id.indexOf('/', space)
  return { member: id.slice(0, space), call: id.slice(0, slash), attempt: Number(id.slice(slash + 1)) }
}

/** Whether the attempt id `other` belongs to the same `claim` call as `id`, and is a later attempt. */
function isSupersededBy(id: string, other: string): boolean {
  if (id === other) return false
  const [a, b] = [parseAttemptId(id), parseAttemptId(other)]
  return a.call === b.call && a.attempt < b.attempt
}

/** Splits the key of a claim into its namespace, which ends with U+0000, and the caller's key. */
export function splitClaimKey(fullKey: string): { space: string; key: string } {
  const end = fullKey.indexOf('\0')
  return { space: fullKey.slice(0, end), key: fullKey.slice(end + 1) }
}

/** The error of a claim that has timed out. */
export function undecidedError(fullKey: string, cause?: string): HearsayError {
  const text = `the claim of '${splitClaimKey(fullKey).key}' was not decided in time`
  return new HearsayError('ERR_HEARSAY_TIMEOUT', cause === undefined ? text : `${text}: ${cause}`)
}

/** This member's vote for a claim that is not in the shared state yet. */
interface Vote {
  id: string
  votedAt: number
  /**
   * The claim's TTL, set when it is granted. From then on no other claim gets this vote, unless the claiming
   * member abandons the key.
   */
  ttlMs: number | undefined
  /** Whether the claiming member has restarted, possibly after it received the grant. */
  isLost: boolean
  /** When the claiming member was first seen to have left. */
  leftAt?: number
}

/** A `claim` call of this process that is in progress. */
interface PendingClaim {
  key: string
  minMembers: number
  /** The id of the current attempt, and the owner that it was sent to. */
  id: string
  owner: string | undefined
  /** Whether the call has a permit, so other members may know of it. */
  hasBegun: boolean
  hasKey: boolean
  /** Aborts the call. A call that has already won the key keeps it. */
  controller: AbortController
}

/**
 * Implements `claim`, which grants a key to one caller, with a two-phase commit. The key's owner on the hash
 * ring first collects votes from a few other members. It then has them commit, after which they vote for no
 * other claim of the key. The winner writes the claim to the shared state.
 */
export class Claims {
  readonly #host: ClaimsHost
  readonly #votes = new Map<string, Vote>()
  /** This process's calls in progress, by the prefix that the ids of their attempts share. */
  readonly #pending = new Map<string, PendingClaim>()
  /**
   * A random id of this process. It distinguishes its calls from those of an earlier process with the same
   * name.
   */
  readonly #processId: string = crypto.randomUUID()
  /** The ids of recently finished claim attempts, so that delayed messages about them can be rejected. */
  readonly #finishedAttempts = new BoundedMap<string, true>(VOTES_MAX)
  /**
   * The members that were asked to vote on each attempt that this member is deciding. They are recorded
   * because the hash ring can change meanwhile.
   */
  readonly #votersByAttempt = new Map<string, ReadonlySet<string>>()
  readonly #permits = new ClaimPermits((ms, act) => this.#host.later(ms, act))
  #nextCallNumber = 0
  #hasLeft = false

  constructor(host: ClaimsHost) {
    this.#host = host
  }

  /**
   * Resolves with true if this call has won the key; see `Cluster.claim`. If given, `confirm` has the last
   * word on an attempt that has won the vote.
   */
  async claim(
    key: string,
    { ttlMs, minMembers, timeoutMs, signal }: ClaimCall,
    confirm?: (grant: Grant) => Promise<Verdict>,
  ): Promise<boolean> {
    if (this.#hasLeft) throw stoppedError()
    const host = this.#host
    const deadline = host.now() + timeoutMs
    const call = `${host.name} ${this.#processId}.${this.#nextCallNumber++}`
    throwIfAborted(signal)
    const { controller, unlink } = linkedAbortController(signal)
    const pending: PendingClaim = {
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
      if (!host.hasMet()) await this.waitUntilMet(key, deadline, controller.signal)
      if (host.read(key) !== undefined) return false
      pending.hasBegun = await this.#permits.acquire(Math.max(0, deadline - host.now()), controller.signal)
      if (!pending.hasBegun) throw undecidedError(key)
      const backoff = new Backoff(RETRY_DELAY_MS, RETRY_DELAY_MAX_MS)
      // How long the voters reserve the key for an attempt. It must outlast the decision, even if the claim's
      // TTL is shorter.
      let holdMs = Math.max(ttlMs, host.roundTrips.delayMs(GRANT_CHECK_DELAY_MS))
      for (let attempt = 1; ; attempt++) {
        const held = host.read(key)
        if ((held !== undefined && parseAttemptId(held).call !== call) || host.size() < minMembers)
          return false
        const remainingMs = Math.ceil(deadline - host.now())
        if (remainingMs <= 0) throw undecidedError(key)
        const sentAt = host.now()
        pending.id = `${call}/${attempt}`
        pending.owner = host.owners(key, 1)[0]
        const wanted = {
          ttlMs: holdMs,
          members: minMembers,
          withinMs: Math.min(remainingMs, REQUEST_TIMEOUT_MS),
        }
        let verdict = await untilAborted(this.#sendAttempt(pending, wanted, signal), controller.signal)
        if (verdict === 'yes' && confirm !== undefined) {
          const grant = { ask: 'grant', key, id: pending.id, ttlMs: holdMs } as const
          verdict = await untilAborted(confirm(grant), controller.signal)
        }
        throwIfAborted(controller.signal)
        if (typeof verdict === 'object') {
          throw fromNative(Object.assign(new Error(verdict.message), { code: verdict.code }))
        }
        if (verdict === 'no') return false
        // If this process was paused, the reservation may have expired and another call may have won the key.
        const tookMs = host.now() - sentAt
        if (verdict === 'yes' && tookMs < holdMs && this.#isKeyFree(key, pending.id)) {
          host.write(key, pending.id, ttlMs)
          pending.hasKey = true
          if (host.silent() > 0) host.fallbacks.record('claims')
          await untilAborted(this.#waitForBackup(key, pending.id, ttlMs), controller.signal).catch(() => {})
          return true
        }
        if (verdict === 'yes') holdMs = Math.max(holdMs, Math.min(Math.ceil(2 * tookMs), REQUEST_TIMEOUT_MS))
        await untilAborted(host.wait(Math.min(backoff.next(), remainingMs)), controller.signal)
      }
    } catch (error) {
      if (this.#hasLeft) throw stoppedError()
      if (pending.hasBegun) this.#abandonAttempt(pending)
      throw error
    } finally {
      if (pending.hasBegun) this.#permits.release()
      this.#pending.delete(call)
      unlink()
    }
  }

  /**
   * Waits until this member has met the rest of the cluster, or knows a claim of the key. Members that start
   * together can briefly form separate clusters, each with its own owners.
   */
  async waitUntilMet(key: string, deadline: number, signal: AbortSignal | undefined): Promise<void> {
    const host = this.#host
    while (!host.hasMet() && host.read(key) === undefined) {
      if (this.#hasLeft) throw stoppedError()
      if (host.now() >= deadline) throw undecidedError(key)
      await untilAborted(host.wait(Math.min(JOIN_POLL_INTERVAL_MS, deadline - host.now())), signal)
    }
  }

  /**
   * Aborts this process's calls, and hands granted claims that are not in the shared state yet to other
   * members.
   */
  leave(): void {
    const host = this.#host
    this.#hasLeft = true
    for (const pending of this.#pending.values()) {
      if (pending.hasBegun && !pending.hasKey) this.#abandonAttempt(pending)
      pending.controller.abort()
    }
    for (const [key, vote] of this.#votes) {
      const { id, votedAt: at, ttlMs } = vote
      if (ttlMs === undefined || host.read(key) !== undefined) continue
      // A receiver that joined after the claiming member had left would assume that it has crashed.
      const hasLeft = this.#claimantLeftAt(vote) !== undefined
      const grant = { ask: 'grant', key, id, ttlMs, ageMs: Math.floor(host.now() - at), hasLeft } as const
      for (const other of host.owners(key, RING_VOTER_COUNT + 1)) {
        if (other !== host.name) void this.#tryRequest(other, grant, REQUEST_TIMEOUT_MS)
      }
    }
  }

  /** Answers a request of another member. */
  async answer(request: ClaimRequest): Promise<Verdict> {
    switch (request.ask) {
      case 'claim':
        return this.#decideClaim(request)
      case 'agree': {
        if (this.#host.agrees(request.key, request.owners)) return this.#castVote(request.key, request.id)
        for (const owner of this.#host.owners(request.key, RING_VOTER_COUNT)) {
          if (owner !== this.#host.name && !request.owners.includes(owner)) this.#host.doubt(owner)
        }
        return 'later'
      }
      case 'grant': {
        // Without `ifAgreed`, this member may not have voted yet.
        const vote = request.ifAgreed === true ? 'yes' : this.#castVote(request.key, request.id)
        return vote === 'yes' ? this.#commitVote(request.key, request.id, request.ttlMs, request) : vote
      }
      case 'release':
        this.#withdrawVotes(request.key, request.id, this.#votersOf(request.key, RING_VOTER_COUNT))
        return 'yes'
      case 'forget':
        this.#forgetAttempt(request.key, request.id)
        return 'yes'
      case 'keep':
        return this.#writeBackup(request.key, request.id, request.ttlMs)
      case 'wants':
        return this.#attemptStatus(request.key, request.id)
      default:
        return 'later'
    }
  }

  /**
   * Writes another member's claim to the shared state as a backup. If the store is full, this member keeps
   * its vote and answers `later`. Throwing would fail all other requests in the same message.
   */
  #writeBackup(key: string, id: string, ttlMs: number): Verdict {
    try {
      if (this.#host.read(key) === undefined) this.#host.write(key, id, ttlMs, true)
    } catch (error) {
      if (codeOf(error) === 'ERR_HEARSAY_STORE_FULL') return 'later'
      throw error
    }
    this.#forgetAttempt(key, id)
    return 'yes'
  }

  /**
   * Sends one attempt of a claim to the key's owner. If no answer arrives, the attempt is withdrawn, because
   * the owner may have granted it.
   */
  async #sendAttempt(
    pending: PendingClaim,
    wanted: { ttlMs: number; members: number; withinMs: number },
    signal: AbortSignal | undefined,
  ): Promise<Verdict> {
    const { key, id, owner } = pending
    if (owner === undefined) return 'later'
    const claim = { ask: 'claim', key, id, ...wanted } as const
    if (owner === this.#host.name) return this.#decideClaim(claim)
    const verdict = await this.#tryRequest(owner, claim, wanted.withinMs, signal)
    if (verdict === undefined && pending.id === id) this.#abandonAttempt(pending)
    return verdict ?? 'later'
  }

  /** Sends a request and resolves with the answer, or with undefined if the member is gone or times out. */
  async #tryRequest(...args: Parameters<ClaimsHost['request']>): Promise<Verdict | undefined> {
    try {
      return await this.#host.request(...args)
    } catch (error) {
      return codeOf(error) === MESSAGE_TOO_LONG_ERROR.code ? MESSAGE_TOO_LONG_ERROR : undefined
    }
  }

  /** The other members that must agree to a claim of this key. */
  #votersOf(key: string, count: number): Set<string> {
    const host = this.#host
    const members = new Set(host.owners(key, Math.max(RING_VOTER_COUNT, count)))
    for (const oldest of host.oldest()) members.add(oldest)
    members.delete(host.name)
    return members
  }

  /** Decides a claim as the key's owner: collects the votes of the other members, then has them commit. */
  async #decideClaim({
    key,
    id,
    ttlMs,
    members,
    withinMs,
  }: ClaimRequest & { ask: 'claim' }): Promise<Verdict> {
    const host = this.#host
    let verdict: Verdict = 'later'
    const backoff = new Backoff(CONFLICT_BACKOFF_MS)
    for (;;) {
      const [owner] = host.owners(key, 1)
      if (owner !== undefined && owner !== host.name) {
        // This member considers another one the key's owner, but the claiming member has skipped that one.
        // Probe it, because it may be unresponsive.
        host.doubt(owner)
        return 'later'
      }
      if (owner === undefined || host.size() < members) return 'later'
      if (host.fate(parseAttemptId(id).member) !== undefined || this.#finishedAttempts.has(id)) return 'later'
      verdict = this.#castVote(key, id)
      if (verdict !== 'later' || backoff.delayMs > CONFLICT_TIMEOUT_MS) break
      await host.wait(backoff.next())
    }
    if (verdict !== 'yes') return verdict
    const others = this.#votersOf(key, members)
    // Too few voters for the caller's `minMembers`: the hash ring may not include the newest members yet.
    if (others.size + 1 < members) {
      this.#forgetAttempt(key, id)
      return 'later'
    }
    this.#votersByAttempt.set(id, others)
    const requestAll = async (request: ClaimRequest): Promise<Verdict> => {
      const answers = await Promise.all(
        [...others].map((other) => this.#tryRequest(other, request, withinMs)),
      )
      const against = answers.filter((answer) => answer !== 'yes')
      return against.find((answer) => answer !== 'later') ?? (against.length > 0 ? 'later' : 'yes')
    }
    verdict = await requestAll({ ask: 'agree', key, id, owners: host.owners(key, RING_VOTER_COUNT) })
    if (verdict === 'yes') verdict = this.#commitVote(key, id, ttlMs)
    if (verdict === 'yes') verdict = await requestAll({ ask: 'grant', key, id, ttlMs, ifAgreed: true })
    this.#votersByAttempt.delete(id)
    // The attempt was released meanwhile, for example because the claiming member left.
    if (this.#finishedAttempts.has(id)) verdict = 'later'
    if (verdict !== 'yes') this.#withdrawVotes(key, id, others)
    return verdict
  }

  /** Votes for a claim, unless the key is already taken or this member has voted for a competing claim. */
  #castVote(key: string, id: string): Verdict {
    const host = this.#host
    const held = host.read(key)
    if (held !== undefined && !isSupersededBy(held, id)) return held === id ? 'yes' : 'no'
    if (this.#finishedAttempts.has(id)) return 'later'
    const before = this.#votes.get(key)
    if (before?.id === id) return 'yes'
    if (before !== undefined && !isSupersededBy(before.id, id)) {
      const fate = host.fate(parseAttemptId(before.id).member)
      // Refuse: the member that was granted the key has crashed, but may have acted on the grant before.
      const hasCrashed = fate === 'dead' && before.leftAt === undefined
      if (before.isLost || (before.ttlMs !== undefined && hasCrashed)) return 'no'
      if (before.ttlMs !== undefined && !this.#isAbandoned(before)) return 'later'
      const voteTtlMs = host.roundTrips.delayMs(VOTE_TTL_MS)
      const isOpen = host.now() - before.votedAt < voteTtlMs || this.#votersByAttempt.has(before.id)
      if (before.ttlMs === undefined && fate === undefined && isOpen) return 'later'
    }
    if (before === undefined && this.#votes.size >= VOTES_MAX) {
      host.limitReached('undecided claims', VOTES_MAX)
      return { code: 'ERR_HEARSAY_BUSY', message: `too many concurrent claims: at most ${VOTES_MAX}` }
    }
    const vote: Vote = { id, votedAt: host.now(), ttlMs: undefined, isLost: false }
    this.#votes.set(key, vote)
    // Keep the vote for the whole request timeout. On a busy machine the commit (`grant`) can arrive late,
    // and it is valid unless this member has voted for another claim since.
    host.later(REQUEST_TIMEOUT_MS, () => {
      if (vote.ttlMs === undefined && this.#votes.get(key) === vote) this.#votes.delete(key)
    })
    return 'yes'
  }

  /**
   * Commits this member's vote, unless it has since voted for another attempt. If a leaving member passed the
   * vote on, `ageMs` is how long that member had held it, and `hasLeft` whether the claiming member has left.
   */
  #commitVote(
    key: string,
    id: string,
    ttlMs: number,
    { ageMs, hasLeft }: { ageMs?: number; hasLeft?: boolean } = {},
  ): Verdict {
    const vote = this.#votes.get(key)
    if (vote?.id !== id) return this.#host.read(key) === id ? 'yes' : 'later'
    if (vote.ttlMs === undefined) {
      if (ageMs !== undefined) vote.votedAt = this.#host.now() - ageMs
      this.#scheduleGrantCheck(GRANT_CHECK_DELAY_MS, key, vote)
    }
    vote.ttlMs = ttlMs
    if (hasLeft === true && !vote.isLost) vote.leftAt ??= this.#host.now()
    return 'yes'
  }

  /**
   * Whether the claiming member left without using its grant. This is assumed `BACKUP_TIMEOUT_MS` after it
   * left, because a claim that it had written would have reached the shared state by then.
   */
  #isAbandoned(vote: Vote): boolean {
    const host = this.#host
    const leftAt = this.#claimantLeftAt(vote)
    return leftAt !== undefined && host.now() - leftAt >= host.roundTrips.delayMs(BACKUP_TIMEOUT_MS)
  }

  #claimantLeftAt(vote: Vote): number | undefined {
    const host = this.#host
    if (!vote.isLost && host.fate(parseAttemptId(vote.id).member) === 'left') vote.leftAt ??= host.now()
    return vote.leftAt
  }

  #scheduleGrantCheck(ms: number, key: string, vote: Vote): void {
    // `#checkGrantOutcome` rejects only if this member has stopped.
    this.#host.later(ms, () => void this.#checkGrantOutcome(key, vote, ms).catch(() => {}))
  }

  /**
   * Queries the claiming member about a granted claim that is not in the shared state, until the outcome is
   * known or the claim expires.
   */
  async #checkGrantOutcome(key: string, vote: Vote, pause: number): Promise<void> {
    const host = this.#host
    if (this.#votes.get(key) !== vote) return
    const { member } = parseAttemptId(vote.id)
    const held = host.read(key)
    const isKnown = held !== undefined && !isSupersededBy(held, vote.id)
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
    if (isOver || this.#isAbandoned(vote)) this.#forgetAttempt(key, vote.id)
    else this.#scheduleGrantCheck(Math.min(pause * 2, Math.max(0, endsAt - host.now()) + 1), key, vote)
  }

  /**
   * Reports whether a claim attempt of this member has won (`yes`), is in progress (`later`) or has failed
   * (`no`). Attempts from before a restart of this member get `yes`, because they may have won.
   */
  #attemptStatus(key: string, id: string): Verdict {
    const { call } = parseAttemptId(id)
    const pending = this.#pending.get(call)
    if (pending?.hasKey === false) return pending.id === id ? 'later' : 'no'
    const held = this.#host.read(key)
    const isEarlierRun = !call.startsWith(`${this.#host.name} ${this.#processId}.`)
    return isEarlierRun || (held !== undefined && parseAttemptId(held).call === call) ? 'yes' : 'no'
  }

  /**
   * Waits until another member has also written the granted claim, so that the claim survives a crash of this
   * member.
   */
  async #waitForBackup(key: string, id: string, ttlMs: number): Promise<void> {
    const { roundTrips, fallbacks } = this.#host
    const keep = { ask: 'keep', key, id, ttlMs } as const
    const others = [...this.#votersOf(key, RING_VOTER_COUNT)].slice(0, 2)
    const writtenBy = async (other: string): Promise<void> => {
      const verdict = await this.#host.request(other, keep, roundTrips.timeoutMs(BACKUP_TIMEOUT_MS))
      if (verdict !== 'yes') throw new Error(`${other} has not written the claim`)
    }
    try {
      await Promise.any(others.map(writtenBy))
    } catch {
      if (others.length > 0) fallbacks.record('claims', others[0])
      if (this.#host.silent() > 0)
        await this.#host.replicated(key, roundTrips.timeoutMs(REPLICATION_TIMEOUT_MS))
    }
  }

  /** Whether no other call has the key. The other side of a healed partition may have granted it too. */
  #isKeyFree(key: string, id: string): boolean {
    const held = this.#host.read(key)
    return held === undefined || held === id || isSupersededBy(held, id)
  }

  #forgetAttempt(key: string, id: string): void {
    if (this.#votes.get(key)?.id === id) this.#votes.delete(key)
    this.#finishedAttempts.set(id, true)
  }

  /**
   * Withdraws the votes for a failed attempt. No reply is awaited, which is safe because attempt ids are
   * never reused.
   */
  #withdrawVotes(key: string, id: string, others: ReadonlySet<string>): void {
    this.#forgetAttempt(key, id)
    for (const other of others) void this.#tryRequest(other, { ask: 'forget', key, id }, REQUEST_TIMEOUT_MS)
  }

  /** Abandons an attempt, and notifies all members that may have voted for it. */
  #abandonAttempt({ key, id, owner, minMembers }: PendingClaim): void {
    const others = this.#votersOf(key, minMembers)
    for (const other of this.#votersByAttempt.get(id) ?? []) others.add(other)
    if (owner !== undefined && owner !== this.#host.name) {
      others.delete(owner)
      void this.#tryRequest(owner, { ask: 'release', key, id }, REQUEST_TIMEOUT_MS)
    }
    this.#withdrawVotes(key, id, others)
  }
}
