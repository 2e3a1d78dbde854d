import type { MemberEvent } from '../addon/packed.ts'
import { DEFAULT_TIMEOUT_MS } from '../addon/pending.ts'
import { linkedAbortController, offAbort, onAbort } from '../common/abort.ts'
import { boolean, object, oneOf } from '../common/check.ts'
import { AbortError, attempt, fromNative, HearsayError } from '../common/errors.ts'
import { DRAINING_TAG, filterTags, hasTags, type Member } from '../common/member.ts'
import type { LimitReached } from '../common/reached-limits.ts'
import type { Responsiveness } from '../common/responsiveness.ts'
import type { RoundTrips } from '../common/round-trips.ts'
import { after, performance } from '../common/timers.ts'
import { signal, timeoutMs, type WaitOptions } from '../common/wait.ts'
import { orderByHealth } from './discover.ts'

/** Selects live members by their tags, for `discover` or a load-balanced request. */
export interface AnyMember {
  /** The tags that the member must have. `{}` matches every member. */
  tags: Readonly<Record<string, string | undefined>>
}

/** Options of `request`. `prefer` and `idempotent` are valid only for a request by tags. */
export interface AnyOptions extends WaitOptions {
  /**
   * `'near'` prefers members with this member's `zone` tag, as long as one has capacity. Default: no
   * preference.
   */
  prefer?: 'near' | undefined
  /**
   * Retries on another member if the first is suspected, dies or leaves before it answers, so the request may
   * run twice. Default `false`.
   */
  idempotent?: boolean | undefined
}

/**
 * When a member rejects a request as busy, the balancer limits the requests in flight to it. The limit is
 * raised again at this interval, by a step that doubles until the next rejection.
 */
const LIMIT_RAISE_INTERVAL_MS = 20
/** Range of the random time for which a member gets no requests after it had no responder or was gone. */
const ABSENT_BACKOFF_MS = [200, 400] as const
/**
 * A queued request is not sent in this last fraction of its timeout, because the answer would probably be too
 * late.
 */
const DEADLINE_MARGIN_FRACTION = 0.1
/** Maximum age of the cached member list. Most changes also invalidate it through an event. */
const MEMBER_LIST_TTL_MS = 200
/** Maximum number of queued requests. */
const QUEUED_REQUESTS_MAX = 65_536
/** Maximum combinations of topic and tags whose routing state is kept. Beyond that, idle ones are evicted. */
const MEMBER_GROUPS_MAX = 4_096

/**
 * Errors after which a request fails over to another member, if it certainly has not run or is idempotent.
 */
const RETRYABLE_ERRORS: ReadonlySet<string> = new Set([
  'ERR_HEARSAY_BUSY',
  'ERR_HEARSAY_NO_ANSWER',
  'ERR_HEARSAY_UNKNOWN_MEMBER',
  'ERR_HEARSAY_TIMEOUT',
])
/**
 * The abort reason with which an idempotent request is cancelled, to retry it away from a suspected member.
 */
const FAILOVER_REASON = Symbol('moved')

const checkSelector = object({ tags: filterTags })
const checkOptions = object({ timeoutMs, signal, prefer: oneOf('near'), idempotent: boolean })

/** Sends the request to one member; rejects as `request` does. */
export type SendRequest = (
  member: string,
  timeoutMs: number,
  signal: AbortSignal | undefined,
) => Promise<unknown>

/** What {@link LoadBalancer} needs from its cluster. */
export interface BalancerHost {
  /** The name of this member. */
  name: string
  /** All members; throws `ERR_HEARSAY_STOPPED`. */
  members(): readonly Member[]
  /** The estimated number of requests at a member. */
  load(member: string): number
  view: Pick<Responsiveness, 'reports' | 'markOverdue' | 'isOverdue'>
  /** A random number from 0 to 1. */
  random(): number
  roundTrips: RoundTrips
  limitReached: LimitReached
}

interface Candidate {
  name: string
  near: boolean
  isDraining?: boolean
  /** The member gets no requests before this time, by `performance.now()`. */
  availableAt: number
  /** Number of requests in flight to the member, for this topic and tag selector. */
  inFlight: number
  /** Limit for `inFlight`: how many requests the member had when it last rejected one. */
  limit: number
  /** The next increase of `limit`. */
  growth: number
  /** Whether a request has timed out since the last answer. */
  hasTimedOut: boolean
}

/** A request that is waiting to be assigned a member. */
interface UnassignedRequest {
  /** The request's sequence number, which keeps queued requests in the order of the calls. */
  sequence: number
  near: boolean
  deadline: number
  signal: AbortSignal | undefined
  mayHaveRun: boolean
}

interface QueuedRequest extends Pick<UnassignedRequest, 'sequence' | 'near' | 'deadline'> {
  /** Completes the wait with a member, with an error, or with undefined on timeout. */
  settle(outcome: Candidate | Error | undefined): void
}

/** The members that match one tag selector, for one topic. */
interface MemberGroup {
  tags: readonly [string, string][]
  candidates: Candidate[]
  /** The version of the member list that `candidates` was built from. */
  membersVersion: number
  /**
   * Rejected requests that wait for another attempt, sorted by call order. They are served before `waiting`,
   * the queue of requests that have not been sent yet, because they are older.
   */
  retries: QueuedRequest[]
  waiting: Set<QueuedRequest>
  timer: ReturnType<typeof after> | undefined
  /** Number of queued and in-flight requests. */
  active: number
}

/**
 * Routes a request to one of the members that match a tag selector, by picking the less loaded of two random
 * ones. A member at capacity rejects immediately; the request then queues here until some member has capacity
 * again.
 */
export class LoadBalancer {
  readonly #host: BalancerHost
  readonly #groups = new Map<string, MemberGroup>()
  #members: readonly Member[] = []
  #membersVersion = 0
  #membersReadAt = Number.NEGATIVE_INFINITY
  #queuedCount = 0
  #nextSequence = 0
  /** By member: callbacks that abort its idempotent requests, so that they fail over when it is suspected. */
  readonly #failovers = new Map<string, Set<() => void>>()
  /** Set once the cluster has stopped; later requests reject with it. */
  #stopError: Error | undefined

  constructor(host: BalancerHost) {
    this.#host = host
  }

  /** Tries one member after another until one accepts the request. */
  async request(
    selector: AnyMember,
    topic: string,
    options: AnyOptions | undefined,
    send: SendRequest,
  ): Promise<unknown> {
    const { tags: wanted = {} } = checkSelector(selector, 'member')
    const {
      timeoutMs = DEFAULT_TIMEOUT_MS,
      signal,
      prefer,
      idempotent = false,
    } = checkOptions(options ?? {}, 'request')
    const group = this.#groupFor(wanted, topic)
    const deadline = performance.now() + timeoutMs
    const wait: UnassignedRequest = {
      sequence: this.#nextSequence++,
      near: prefer === 'near',
      deadline: deadline - DEADLINE_MARGIN_FRACTION * timeoutMs,
      signal,
      mayHaveRun: false,
    }
    let rejection: HearsayError | undefined
    // No request for this topic and tags was active, so reset the in-flight limits from earlier rejections.
    if (group.active++ === 0) for (const one of group.candidates) one.limit = Number.POSITIVE_INFINITY
    try {
      for (;;) {
        const member = await this.#acquireMember(group, wait, rejection !== undefined)
        if (member === undefined) throw noMemberError(group, timeoutMs, rejection, wait.mayHaveRun)
        try {
          const remainingMs = Math.max(1, Math.ceil(deadline - performance.now()))
          const answer = await this.#sendToMember(member.name, remainingMs, signal, idempotent, send)
          member.hasTimedOut = false
          return answer
        } catch (thrown) {
          if (thrown instanceof AbortError) throw thrown
          const error = fromNative(thrown)
          if (error.code === 'ERR_HEARSAY_TIMEOUT') {
            member.hasTimedOut = true
            this.#host.view.markOverdue('balancer', member.name)
          }
          if (!RETRYABLE_ERRORS.has(error.code) || (error.mayHaveRun && !idempotent)) throw error
          if (error.code === 'ERR_HEARSAY_TIMEOUT' && performance.now() >= deadline) throw error
          rejection = error
          wait.mayHaveRun ||= error.mayHaveRun
          if (error.code === 'ERR_HEARSAY_BUSY') {
            member.limit = member.inFlight - 1
            member.growth = 1
            this.#scheduleLimitRaise(group)
          } else {
            const [least, most] = ABSENT_BACKOFF_MS
            // The backoff must outlast the attempts at other members, or the request would return here first.
            const backoffMs = this.#host.roundTrips.delayMs(least) + this.#host.random() * (most - least)
            member.availableAt = performance.now() + backoffMs
          }
        } finally {
          member.inFlight--
          this.#dispatchQueued(group)
        }
      }
    } finally {
      group.active--
    }
  }

  async #sendToMember(
    member: string,
    timeoutMs: number,
    signal: AbortSignal | undefined,
    idempotent: boolean,
    send: SendRequest,
  ): Promise<unknown> {
    if (!idempotent) return send(member, timeoutMs, signal)
    const { controller, unlink } = linkedAbortController(signal)
    const failOver = (): void => controller.abort(FAILOVER_REASON)
    const failovers = this.#failovers.getOrInsertComputed(member, () => new Set()).add(failOver)
    try {
      return await send(member, timeoutMs, controller.signal)
    } catch (error) {
      if (controller.signal.reason !== FAILOVER_REASON) throw error
      throw new HearsayError('ERR_HEARSAY_UNKNOWN_MEMBER', `${member} is suspected`, { mayHaveRun: true })
    } finally {
      unlink()
      failovers.delete(failOver)
      if (failovers.size === 0) this.#failovers.delete(member)
    }
  }

  #groupFor(wanted: Readonly<Record<string, string>>, topic: string): MemberGroup {
    const sorted = Object.entries(wanted).sort(([a], [b]) => (a < b ? -1 : 1))
    const key = JSON.stringify([topic, sorted])
    return this.#groups.getOrInsertComputed(key, () => {
      if (this.#groups.size >= MEMBER_GROUPS_MAX) {
        for (const [old, { active }] of this.#groups) if (active === 0) this.#groups.delete(old)
      }
      return {
        tags: sorted,
        candidates: [],
        membersVersion: -1,
        retries: [],
        waiting: new Set(),
        timer: undefined,
        active: 0,
      }
    })
  }

  /** See `Cluster.discover`. */
  discover(selector: AnyMember): Member[] {
    const { tags = {} } = checkSelector(selector, 'discover')
    this.#readMembers(performance.now())
    return orderByHealth(this.#members, tags, this.#host.view.reports(), this.#host.random)
  }

  #readMembers(now: number): void {
    if (now <= this.#membersReadAt + MEMBER_LIST_TTL_MS) return
    this.#membersReadAt = now
    this.#membersVersion++
    // This fails only if the member has stopped, in which case `end` is called next.
    this.#members = attempt(() => this.#host.members()) ?? this.#members
  }

  /** The live members that match the group's tags. The list is rebuilt if the membership may have changed. */
  #candidates(group: MemberGroup, now: number): readonly Candidate[] {
    this.#readMembers(now)
    if (group.membersVersion === this.#membersVersion) return group.candidates
    const zone = this.#members.find(({ name }) => name === this.#host.name)?.zone
    const known = new Map(group.candidates.map((candidate) => [candidate.name, candidate]))
    const wanted = Object.fromEntries(group.tags)
    group.candidates = this.#members
      .filter((member) => member.liveness === 'alive' && hasTags(member, wanted))
      .map(({ name, zone: memberZone, tags }) => {
        const candidate: Candidate = known.get(name) ?? {
          name,
          near: false,
          availableAt: 0,
          inFlight: 0,
          limit: Number.POSITIVE_INFINITY,
          growth: 1,
          hasTimedOut: false,
        }
        candidate.near = memberZone === zone
        candidate.isDraining = DRAINING_TAG in tags
        return candidate
      })
    group.membersVersion = this.#membersVersion
    return group.candidates
  }

  /** Picks the less loaded of two random members with free capacity. */
  #pickMember(group: MemberGroup, near: boolean): Candidate | undefined {
    const now = performance.now()
    const [all, blocked] = [this.#candidates(group, now), this.#host.view.reports()]
    // Queueing for a busy member is better than waiting for a blocked one, whose requests cannot be recalled.
    const running = blocked.size === 0 ? all : all.filter(({ name }) => !blocked.has(name))
    let free = (running.length > 0 ? running : all).filter(
      ({ availableAt, inFlight, limit }) => availableAt <= now && inFlight < limit,
    )
    // A member can answer probes while its handler hangs, so one request at a time tests it after a timeout.
    const responsive = free.filter(
      ({ name, hasTimedOut, inFlight }) =>
        !hasTimedOut || (!this.#host.view.isOverdue('balancer', name) && inFlight === 0),
    )
    if (responsive.length > 0) free = responsive
    const staying = free.filter(({ isDraining }) => !isDraining)
    if (staying.length > 0) free = staying
    const sameZone = near ? free.filter((candidate) => candidate.near) : []
    if (sameZone.length > 0) free = sameZone
    return this.#pickLessBusyOfTwo(free)
  }

  #pickLessBusyOfTwo(free: readonly Candidate[]): Candidate | undefined {
    const at = Math.floor(this.#host.random() * free.length)
    const one = free[at]
    if (one === undefined || free.length === 1) return one
    const next = at + 1 + Math.floor(this.#host.random() * (free.length - 1))
    const other = free[next % free.length] as Candidate
    return this.#host.load(other.name) < this.#host.load(one.name) ? other : one
  }

  /**
   * Reserves a member for the request, queueing if none has capacity. The result is undefined if the deadline
   * passes first.
   */
  #acquireMember(
    group: MemberGroup,
    { sequence, near, deadline, signal, mayHaveRun }: UnassignedRequest,
    isRetry: boolean,
  ): Promise<Candidate | undefined> | Candidate | undefined {
    if (signal?.aborted) throw new AbortError(signal.reason, mayHaveRun)
    if (this.#stopError !== undefined) throw this.#stopError
    const [first] = group.retries
    const isFirst = isRetry
      ? first === undefined || sequence < first.sequence
      : first === undefined && group.waiting.size === 0
    // A rejected request is not retried if its answer would be too late.
    const isLate = isRetry && performance.now() >= deadline
    const member = isFirst && !isLate ? this.#pickMember(group, near) : undefined
    if (member !== undefined) {
      member.inFlight++
      return member
    }
    if (performance.now() >= deadline) return undefined
    if (this.#queuedCount >= QUEUED_REQUESTS_MAX) {
      this.#host.limitReached('requests queued for a group', QUEUED_REQUESTS_MAX)
      const message = `too many requests are queued for a member: at most ${QUEUED_REQUESTS_MAX}`
      throw new HearsayError('ERR_HEARSAY_BUSY', message, { mayHaveRun })
    }
    return new Promise((resolve, reject) => {
      this.#queuedCount++
      const settle = (outcome: Candidate | Error | undefined): void => {
        this.#queuedCount--
        if (isRetry) group.retries.splice(indexBySequence(group.retries, sequence), 1)
        else group.waiting.delete(waiter)
        timer.cancel()
        offAbort(signal, abort)
        if (outcome instanceof Error) reject(outcome)
        else resolve(outcome)
      }
      const waiter: QueuedRequest = { sequence, near, deadline, settle }
      const abort = (): void => settle(new AbortError(signal?.reason, mayHaveRun))
      const timer = after(Math.max(0, deadline - performance.now()), () => settle(undefined))
      onAbort(signal, abort)
      if (isRetry) group.retries.splice(indexBySequence(group.retries, sequence), 0, waiter)
      else group.waiting.add(waiter)
      this.#scheduleLimitRaise(group)
    })
  }

  /** Assigns members to queued requests, in order, while there is capacity. */
  #dispatchQueued(group: MemberGroup): void {
    for (;;) {
      const [next] = group.retries.length > 0 ? group.retries : group.waiting
      if (next === undefined) return
      if (performance.now() >= next.deadline) {
        // The request's deadline has passed, but its timer has not fired yet because the event loop was busy.
        next.settle(undefined)
        continue
      }
      const member = this.#pickMember(group, next.near)
      if (member === undefined) return
      member.inFlight++
      next.settle(member)
    }
  }

  #scheduleLimitRaise(group: MemberGroup): void {
    group.timer ??= after(LIMIT_RAISE_INTERVAL_MS, () => {
      group.timer = undefined
      for (const candidate of group.candidates) {
        candidate.limit += candidate.growth
        candidate.growth *= 2
      }
      this.#dispatchQueued(group)
      // Keep raising the limits even if no request is queued. Otherwise a member that was busy once would
      // stay limited for as long as any request of the group is active.
      const isLimited = group.active > 0 && group.candidates.some(({ limit }) => limit < QUEUED_REQUESTS_MAX)
      if (isLimited || group.retries.length + group.waiting.size > 0) this.#scheduleLimitRaise(group)
    }).unref()
  }

  invalidateMembers(): void {
    this.#membersReadAt = Number.NEGATIVE_INFINITY
  }

  /** Invalidates the member list, and fails over the idempotent requests of a suspected member. */
  handleMemberEvent(event: MemberEvent): void {
    this.invalidateMembers()
    if (event.type !== 'memberSuspected' || this.#failovers.size === 0) return
    for (const failOver of this.#failovers.get(event.member.name) ?? []) failOver()
  }

  /** Rejects all queued requests. */
  end(error: Error): void {
    this.#stopError = error
    for (const { retries, waiting } of this.#groups.values()) {
      for (const { settle } of [...retries, ...waiting]) settle(error)
    }
    this.#groups.clear()
  }
}

/** Binary search: the index at which the waiter with this sequence number is, or belongs. */
function indexBySequence(waiters: readonly QueuedRequest[], sequence: number): number {
  let [from, to] = [0, waiters.length]
  while (from < to) {
    const middle = (from + to) >>> 1
    if ((waiters[middle] as QueuedRequest).sequence < sequence) from = middle + 1
    else to = middle
  }
  return from
}

function noMemberError(
  { tags: wanted, candidates }: MemberGroup,
  timeoutMs: number,
  rejection: HearsayError | undefined,
  mayHaveRun: boolean,
): HearsayError {
  const which =
    wanted.length === 0 ? 'is alive' : `has the tags ${wanted.map((tag) => tag.join('=')).join(' ')}`
  const why =
    rejection?.message ??
    (candidates.length === 0 ? `no member ${which}` : 'other requests are queued for the same members')
  const message = `no member accepted the request within ${timeoutMs} ms: ${why}`
  return new HearsayError('ERR_HEARSAY_BUSY', message, { cause: rejection, mayHaveRun })
}
