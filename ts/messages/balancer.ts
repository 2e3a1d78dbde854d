import type { MemberEvent } from '../addon/packed.js'
import { linkedTo, offAbort, onAbort } from '../common/abort.js'
import { boolean, integer, object, oneOf } from '../common/check.js'
import { AbortError, attempt, fromNative, HearsayError } from '../common/errors.js'
import { getOrMake } from '../common/maps.js'
import { hasTags, type Member, tags } from '../common/member.js'
import { after, performance } from '../common/timers.js'
import { signal, timeoutMs, type WaitOptions } from '../common/wait.js'

/** Any one living member that has each of these tags; `{}` means any member. */
export interface AnyMember {
  tags: Readonly<Record<string, string | undefined>>
}

/** How any one member is asked. `prefer` and `idempotent` are refused for a member that is named. */
export interface AnyOptions extends WaitOptions {
  /** `near`: members whose tag `zone` is that of this one go first, as long as one of them takes requests. */
  prefer?: 'near' | undefined
  /**
   * The request may run more than once. So another member is asked if one is suspected, dies or leaves before it has answered. Default false:
   * then the request rejects.
   */
  idempotent?: boolean | undefined
}

/** How many requests a responder takes. */
export interface RespondOptions {
  /** Requests that run at a time, 1 to 65,536; default: no limit of its own. */
  concurrency?: number | undefined
  /** Requests that wait while so many run, up to 65,536; more are refused at once. Default: as many as `concurrency`. */
  queueMax?: number | undefined
}

/** How often members that were full are tried again, with more requests each time until one is refused. */
const LOOK_MS = 20
/** A member that has no responder, or that is gone, is not asked for a random time between these. */
const ABSENT_MS = [200, 400] as const
/**
 * A member that has let a request run out of time, perhaps because its event loop is blocked, gets no others for so long, unless all members
 * have. Then one request tries it, and the time doubles with each that fails, up to the second value.
 */
const SILENT_MS = [1_000, 30_000] as const
/** The last part of the time of a request, in which it is no longer sent if it had to wait: it would hardly be answered. */
const TOO_LATE = 0.1
/** How old the list of members may be; most changes are events, which renew it at once. */
const MEMBERS_MS = 200
/** Requests that wait here for a member at most. */
const WAITING_MAX = 65_536
/** Groups without requests that are remembered. */
const GROUPS_MAX = 4_096

/** Errors after which a request goes to another member, if it is certain that it has not run or if it may run again. */
const MOVES: ReadonlySet<string> = new Set([
  'ERR_HEARSAY_BUSY',
  'ERR_HEARSAY_NO_ANSWER',
  'ERR_HEARSAY_UNKNOWN_MEMBER',
  'ERR_HEARSAY_TIMEOUT',
])
/** The reason with which a request to a suspected member is aborted, to go to another one. */
const MOVED = Symbol('moved')

const checkAny = object({ tags })
const checkOptions = object({ timeoutMs, signal, prefer: oneOf('near'), idempotent: boolean })
const checkRespond = object({ concurrency: integer(1, 65_536), queueMax: integer(0, 65_536) })

/** Checks the options of `respond`. */
export function checkRespondOptions(options: unknown): { concurrency?: number; queueMax?: number } {
  return checkRespond(options ?? {}, 'respond')
}

/** Asks this member; rejects as `request` does. */
export type Ask = (member: string, timeoutMs: number, signal: AbortSignal | undefined) => Promise<unknown>

/** What asking any member needs of its cluster. */
export interface GroupsHost {
  /** The name of this member. */
  name: string
  /** All members; throws `ERR_HEARSAY_STOPPED`. */
  members(): Member[]
  /** How many requests a member has, as far as is known here. */
  load(member: string): number
  /** A random number from 0 to 1. */
  random(): number
}

interface Candidate {
  name: string
  near: boolean
  /** It is not asked before this time, by `performance.now()`. */
  from: number
  /** Requests of this group that it has, and how many it takes at most: as many as it had when it refused one. */
  open: number
  room: number
  /** By how much `room` grows when the member is tried again. */
  growth: number
  /** How long it is passed over since a request to it has run out of time, and until when; 0: it answers. */
  silentMs: number
  silentUntil: number
}

/** How a request waits for a member. */
interface Wait {
  /** Its place in the order of the calls. */
  place: number
  near: boolean
  until: number
  signal: AbortSignal | undefined
  mayHaveRun: boolean
}

interface Waiter extends Pick<Wait, 'place' | 'near' | 'until'> {
  /** Ends the wait: with a member, with an error, or with undefined as its time is over. */
  settle(outcome: Candidate | Error | undefined): void
}

/** Members with the same tags that are asked about the same topic. */
interface Group {
  tags: readonly [string, string][]
  candidates: Candidate[]
  /** The number of the list of members from which the candidates were taken. */
  read: number
  /**
   * Requests that wait for a member, in the order of the calls. Those that were refused go first: each of them was called before all that
   * have never been sent. Their refusals come in any order.
   */
  refused: Waiter[]
  waiting: Set<Waiter>
  timer: ReturnType<typeof after> | undefined
  /** Requests that wait or are under way. */
  active: number
}

/**
 * Requests to any one member of a group. Of two random members the one with less work is asked. A member that is full refuses at once, and
 * the request then waits here until another one, or the same, has answered something and thus has room.
 */
export class Groups {
  readonly #host: GroupsHost
  readonly #groups = new Map<string, Group>()
  #members: Member[] = []
  #read = 0
  #readAt = Number.NEGATIVE_INFINITY
  #waiting = 0
  #calls = 0
  /** By member: functions that end its requests which may run again elsewhere. They are called when the member is suspected. */
  readonly #movable = new Map<string, Set<() => void>>()
  /** The error of all requests that would have to wait once the cluster has ended. */
  #ended: Error | undefined

  constructor(host: GroupsHost) {
    this.#host = host
  }

  /** Asks one member after the other until one takes it. */
  async ask(who: AnyMember, topic: string, options: AnyOptions | undefined, ask: Ask): Promise<unknown> {
    const { tags: wanted = {} } = checkAny(who, 'member')
    const { timeoutMs = 5_000, signal, prefer, idempotent = false } = checkOptions(options ?? {}, 'request')
    const group = this.#group(wanted, topic)
    const until = performance.now() + timeoutMs
    const wait: Wait = {
      place: this.#calls++,
      near: prefer === 'near',
      until: until - TOO_LATE * timeoutMs,
      signal,
      mayHaveRun: false,
    }
    let refusal: HearsayError | undefined
    // Earlier refusals say nothing any more: no request of this group is under way.
    if (group.active++ === 0) for (const one of group.candidates) one.room = Number.POSITIVE_INFINITY
    try {
      for (;;) {
        const member = await this.#turn(group, wait, refusal !== undefined)
        if (member === undefined) throw nobody(group, timeoutMs, refusal, wait.mayHaveRun)
        try {
          const left = Math.max(1, Math.ceil(until - performance.now()))
          const answer = await this.#attempt(member.name, left, signal, idempotent, ask)
          member.silentMs = 0
          return answer
        } catch (thrown) {
          if (thrown instanceof AbortError) throw thrown
          const error = fromNative(thrown)
          if (error.code === 'ERR_HEARSAY_TIMEOUT') passOver(member)
          if (!MOVES.has(error.code) || (error.mayHaveRun && !idempotent)) throw error
          if (error.code === 'ERR_HEARSAY_TIMEOUT' && performance.now() >= until) throw error
          refusal = error
          wait.mayHaveRun ||= error.mayHaveRun
          if (error.code === 'ERR_HEARSAY_BUSY') {
            member.room = member.open - 1
            member.growth = 1
            this.#lookLater(group)
          } else {
            const [least, most] = ABSENT_MS
            member.from = performance.now() + least + this.#host.random() * (most - least)
          }
        } finally {
          member.open--
          this.#serve(group)
        }
      }
    } finally {
      group.active--
    }
  }

  async #attempt(
    member: string,
    timeoutMs: number,
    signal: AbortSignal | undefined,
    idempotent: boolean,
    ask: Ask,
  ): Promise<unknown> {
    if (!idempotent) return ask(member, timeoutMs, signal)
    const { ending, unlink } = linkedTo(signal)
    const move = (): void => ending.abort(MOVED)
    const movable = getOrMake(this.#movable, member, () => new Set()).add(move)
    try {
      return await ask(member, timeoutMs, ending.signal)
    } catch (error) {
      if (ending.signal.reason !== MOVED) throw error
      throw new HearsayError('ERR_HEARSAY_UNKNOWN_MEMBER', `${member} is suspected`, { mayHaveRun: true })
    } finally {
      unlink()
      movable.delete(move)
      if (movable.size === 0) this.#movable.delete(member)
    }
  }

  #group(wanted: Readonly<Record<string, string>>, topic: string): Group {
    const sorted = Object.entries(wanted).sort(([a], [b]) => (a < b ? -1 : 1))
    const key = JSON.stringify([topic, sorted])
    return getOrMake(this.#groups, key, () => {
      if (this.#groups.size >= GROUPS_MAX) {
        for (const [old, { active }] of this.#groups) if (active === 0) this.#groups.delete(old)
      }
      return {
        tags: sorted,
        candidates: [],
        read: -1,
        refused: [],
        waiting: new Set(),
        timer: undefined,
        active: 0,
      }
    })
  }

  /** Candidates of the present list of members. */
  #candidates(group: Group, now: number): readonly Candidate[] {
    if (now > this.#readAt + MEMBERS_MS) {
      this.#readAt = now
      this.#read++
      // Without an answer the member has stopped, and `end` follows.
      this.#members = attempt(() => this.#host.members()) ?? this.#members
    }
    if (group.read === this.#read) return group.candidates
    const zone = this.#members.find(({ name }) => name === this.#host.name)?.zone
    const known = new Map(group.candidates.map((candidate) => [candidate.name, candidate]))
    const wanted = Object.fromEntries(group.tags)
    group.candidates = this.#members
      .filter((member) => member.liveness === 'alive' && hasTags(member, wanted))
      .map(({ name, zone: its }) => {
        const candidate = known.get(name) ?? {
          name,
          near: false,
          from: 0,
          open: 0,
          room: Number.POSITIVE_INFINITY,
          growth: 1,
          silentMs: 0,
          silentUntil: 0,
        }
        candidate.near = its === zone
        return candidate
      })
    group.read = this.#read
    return group.candidates
  }

  /** Of two random members that have room the one with less work. */
  #pick(group: Group, near: boolean): Candidate | undefined {
    const now = performance.now()
    let free = this.#candidates(group, now).filter(({ from, open, room }) => from <= now && open < room)
    const answering = free.filter(({ silentMs, silentUntil }) => silentMs === 0 || silentUntil <= now)
    if (answering.length > 0) free = answering
    const around = near ? free.filter((candidate) => candidate.near) : []
    if (around.length > 0) free = around
    const picked = this.#lessBusy(free)
    // Only this request tries it.
    if (picked !== undefined && picked.silentMs > 0) picked.silentUntil = now + picked.silentMs
    return picked
  }

  #lessBusy(free: readonly Candidate[]): Candidate | undefined {
    const at = Math.floor(this.#host.random() * free.length)
    const one = free[at]
    if (one === undefined || free.length === 1) return one
    const next = at + 1 + Math.floor(this.#host.random() * (free.length - 1))
    const other = free[next % free.length] as Candidate
    return this.#host.load(other.name) < this.#host.load(one.name) ? other : one
  }

  /** The member that this request goes to when it is its turn; undefined if its time is over before. */
  #turn(
    group: Group,
    { place, near, until, signal, mayHaveRun }: Wait,
    isRefused: boolean,
  ): Promise<Candidate | undefined> | Candidate | undefined {
    if (signal?.aborted) throw new AbortError(signal.reason, mayHaveRun)
    if (this.#ended !== undefined) throw this.#ended
    const [first] = group.refused
    const isFirst = isRefused
      ? first === undefined || place < first.place
      : first === undefined && group.waiting.size === 0
    // A request that was refused is not sent again when no answer could be in time.
    const isLate = isRefused && performance.now() >= until
    const member = isFirst && !isLate ? this.#pick(group, near) : undefined
    if (member !== undefined) {
      member.open++
      return member
    }
    if (performance.now() >= until) return undefined
    if (this.#waiting >= WAITING_MAX) {
      const message = `too many requests wait for a member: at most ${WAITING_MAX}`
      throw new HearsayError('ERR_HEARSAY_BUSY', message, { mayHaveRun })
    }
    return new Promise((resolve, reject) => {
      this.#waiting++
      const settle = (outcome: Candidate | Error | undefined): void => {
        this.#waiting--
        if (isRefused) group.refused.splice(placeIn(group.refused, place), 1)
        else group.waiting.delete(waiter)
        timer.cancel()
        offAbort(signal, abort)
        if (outcome instanceof Error) reject(outcome)
        else resolve(outcome)
      }
      const waiter: Waiter = { place, near, until, settle }
      const abort = (): void => settle(new AbortError(signal?.reason, mayHaveRun))
      const timer = after(Math.max(0, until - performance.now()), () => settle(undefined))
      onAbort(signal, abort)
      if (isRefused) group.refused.splice(placeIn(group.refused, place), 0, waiter)
      else group.waiting.add(waiter)
      this.#lookLater(group)
    })
  }

  /** Sends what waits, in order, as long as members have room. */
  #serve(group: Group): void {
    for (;;) {
      const [next] = group.refused.length > 0 ? group.refused : group.waiting
      if (next === undefined) return
      if (performance.now() >= next.until) {
        // The event loop was busy, so its timer is late.
        next.settle(undefined)
        continue
      }
      const member = this.#pick(group, next.near)
      if (member === undefined) return
      member.open++
      next.settle(member)
    }
  }

  #lookLater(group: Group): void {
    group.timer ??= after(LOOK_MS, () => {
      group.timer = undefined
      for (const candidate of group.candidates) {
        candidate.room += candidate.growth
        candidate.growth *= 2
      }
      this.#serve(group)
      // Also if nothing waits, as when others have room: a member that was full once would else get nothing until the group has a pause.
      const isLimited = group.active > 0 && group.candidates.some(({ room }) => room < WAITING_MAX)
      if (isLimited || group.refused.length + group.waiting.size > 0) this.#lookLater(group)
    }).unref()
  }

  /** Takes a change of a member: its requests that may run again go elsewhere if it is suspected. */
  notice(event: MemberEvent): void {
    this.#readAt = Number.NEGATIVE_INFINITY
    if (event.type !== 'memberSuspected' || this.#movable.size === 0) return
    for (const move of this.#movable.get(event.member.name) ?? []) move()
  }

  /** The cluster has ended. */
  end(error: Error): void {
    this.#ended = error
    for (const { refused, waiting } of this.#groups.values()) {
      for (const { settle } of [...refused, ...waiting]) settle(error)
    }
    this.#groups.clear()
  }
}

function passOver(member: Candidate): void {
  const now = performance.now()
  const [least, most] = SILENT_MS
  // Requests that ran out of time together count as one.
  if (member.silentMs === 0 || member.silentUntil <= now)
    member.silentMs = Math.min(member.silentMs * 2 || least, most)
  member.silentUntil = now + member.silentMs
}

/** Where in this sorted list the request with this place in the order of the calls is, or would be. */
function placeIn(waiters: readonly Waiter[], place: number): number {
  let [from, to] = [0, waiters.length]
  while (from < to) {
    const middle = (from + to) >>> 1
    if ((waiters[middle] as Waiter).place < place) from = middle + 1
    else to = middle
  }
  return from
}

function nobody(
  { tags: wanted, candidates }: Group,
  timeoutMs: number,
  refusal: HearsayError | undefined,
  mayHaveRun: boolean,
): HearsayError {
  const which = wanted.length === 0 ? 'lives' : `has the tags ${wanted.map((tag) => tag.join('=')).join(' ')}`
  const why =
    refusal?.message ?? (candidates.length === 0 ? `no member ${which}` : 'others wait for them too')
  const message = `no member took the request within ${timeoutMs} ms: ${why}`
  return new HearsayError('ERR_HEARSAY_BUSY', message, { cause: refusal, mayHaveRun })
}

/** Places for requests that run, and for those that wait for one. */
export class Places {
  readonly #concurrency: number
  readonly #queueMax: number
  #running = 0
  readonly #queue = new Set<(enters: boolean) => void>()
  /** The first that waits comes next. A new iterator would have to walk over all that were deleted before it. */
  readonly #next = this.#queue.values()

  constructor({ concurrency = Number.POSITIVE_INFINITY, queueMax = concurrency }: RespondOptions) {
    this.#concurrency = concurrency
    this.#queueMax = queueMax
  }

  /** Requests that run or wait. */
  get load(): number {
    return this.#running + this.#queue.size
  }

  /** Takes a place, perhaps later; false: all are taken and too many wait, or the cluster has ended meanwhile. */
  enter(): boolean | Promise<boolean> {
    if (this.#running < this.#concurrency) {
      this.#running++
      return true
    }
    if (this.#queue.size >= this.#queueMax) return false
    return new Promise((resolve) => this.#queue.add(resolve))
  }

  /** Gives the place to the next request that waits, or back. */
  leave(): void {
    const next = this.#queue.size === 0 ? undefined : this.#next.next().value
    if (next === undefined) {
      this.#running--
    } else {
      this.#queue.delete(next)
      next(true)
    }
  }

  /** The cluster has ended: what waits does not run any more. */
  end(): void {
    for (const enter of this.#queue) enter(false)
    this.#queue.clear()
  }
}
