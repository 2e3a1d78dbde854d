// Random histories of one member's locks and leaders: the real TypeScript over a model of the addon. The
// checks follow docs/guides/locks.md.
import '../support/virtual-time.ts'
import type { NativeEvent } from '../../ts/addon/packed.ts'
import { codeOf } from '../../ts/common/errors.ts'
import type { Member } from '../../ts/common/member.ts'
import { sleep } from '../../ts/common/timers.ts'
import { lead } from '../../ts/coordination/lead.ts'
import { type Held, type LockHost, Locks } from '../../ts/coordination/lock.ts'
import { Loop } from '../support/virtual-time.ts'
import { Regions } from './regions.ts'

/** A process that stands still for longer may lose its session with the keeper (L6). */
const SESSION_MS = 4_500
/** Longest time for which another member has a key before this one gets it. */
const OTHERS_MS = 1_500
/** A leader without the tags stands down within this time. */
const STANDS_DOWN_MS = 1_000
/**
 * A member with the tags leads within this time: it stands again after a second, and then waits for the key.
 */
const LEADS_MS = 1_000 + OTHERS_MS + 500
const HISTORY_MS = 20_000

/**
 * The addon, as L6 and L21 describe it. Its thread goes on while the event loop is blocked, and its events
 * come after the timers then.
 */
export class Addon {
  readonly locks = new Locks({ native: () => this, isSynced: () => true } as unknown as LockHost)
  /** Locks that were lost, and those of them for which the event loop had not stood still long enough. */
  readonly losses = { all: 0, groundless: 0 }
  readonly #loop: Loop
  readonly #blockedMaxMs: number
  readonly #regions: Regions
  /** When each request is granted. Its number is its token. */
  readonly #waiting = new Map<number, number>()
  readonly #held = new Set<number>()
  #requests = 0
  #attended = 0
  /** When the event loop last began to stand still, and when it went on. */
  #stood = { from: 0, to: 0 }
  #stoodMs = 0

  constructor(loop: Loop, blockedMaxMs: number, regions: Regions) {
    this.#regions = regions
    this.#loop = loop
    this.#blockedMaxMs = blockedMaxMs
  }

  /** A clock that runs only while the event loop turns. */
  get turnedMs(): number {
    return this.#loop.time - this.#stoodMs
  }

  lock(): number {
    this.#advance()
    // The coordinator changes, so some requests stay within the region and others leave it.
    const coordinator = `voter ${this.#requests % 3}`
    const networkMs =
      this.#regions.delayMs('holder', coordinator) + this.#regions.delayMs(coordinator, 'holder')
    const ms = networkMs + this.#loop.upTo(this.#loop.choose([1, OTHERS_MS]))
    this.#waiting.set(++this.#requests, this.#loop.time + ms)
    this.#attended = this.#loop.time
    this.#loop.at(ms, () => this.#advance())
    return this.#requests
  }

  unlock(request: number): void {
    this.#advance()
    this.#waiting.delete(request)
    this.#held.delete(request)
  }

  holdsLock(request: number): boolean {
    this.#advance()
    return this.#held.has(request)
  }

  attendLocks(): number {
    this.#advance()
    this.#attended = this.#loop.time
    return this.#blockedMaxMs / 8
  }

  /** The event loop stands still, and with `isPause` the whole process. */
  standStill(ms: number, isPause: boolean): void {
    const loop = this.#loop
    this.#advance()
    const from = this.#stood.to === loop.time ? this.#stood.from : loop.time
    loop.time += ms
    this.#stood = { from, to: loop.time }
    this.#stoodMs += ms
    if (isPause && ms > SESSION_MS) this.#lose(true)
  }

  /** Does what the thread of the addon has done until now. */
  #advance(): void {
    for (const [request, at] of [...this.#waiting].sort((a, b) => a[1] - b[1])) {
      if (at > this.#loop.time) break
      this.#expire(at)
      this.#waiting.delete(request)
      this.#held.add(request)
      this.#attended = at
      this.#tell({ type: 'lockGranted', request, token: request })
    }
    this.#expire(this.#loop.time)
  }

  #expire(now: number): void {
    const end = this.#attended + (this.#blockedMaxMs * 9) / 8
    const { from, to } = this.#stood
    if (now >= end) this.#lose(end <= to && to - from >= this.#blockedMaxMs)
  }

  #lose(hasReason: boolean): void {
    for (const request of this.#held) {
      this.losses.all++
      if (!hasReason) this.losses.groundless++
      this.#tell({ type: 'lockLost', request })
    }
    this.#held.clear()
  }

  #tell(event: NativeEvent): void {
    this.#loop.at(0, () => this.locks.deliver(event))
  }
}

/** What may happen in a history. */
export interface Troubles {
  /**
   * The event loop is blocked, and the process paused, for long enough to lose locks. Otherwise both are
   * shorter.
   */
  stands?: boolean
  /** The tags of the member change. */
  tags?: boolean
}

/** What was wrong in a history, and how often its rare things happened. */
export interface Verdict {
  wrong: string[]
  resolved: number
  lost: number
  /** Terms of the leader that ended because a tag went. */
  stoodDown: number
}

/** One member that takes locks and leads a task. */
export class Holder {
  readonly verdict: Verdict = { wrong: [], resolved: 0, lost: 0, stoodDown: 0 }
  readonly #loop: Loop
  readonly #addon: Addon
  readonly #blockedMaxMs: number
  readonly #troubles: Troubles
  readonly #leadsMs: number
  #tags: Record<string, string> = { role: 'worker' }
  /**
   * By the clock of the event loop: when it got or lost the tag of the filter, and when it was last seen to
   * lead.
   */
  #changedAt = 0
  #ledAt = 0

  constructor(loop: Loop, troubles: Troubles, regions: Regions) {
    // A request and its grant can each be lost once.
    this.#leadsMs = LEADS_MS + 4 * regions.farthestMs
    this.#loop = loop
    this.#troubles = troubles
    this.#blockedMaxMs = loop.choose([1_000, 1_000 + Math.floor(loop.upTo(5_000))])
    this.#addon = new Addon(loop, this.#blockedMaxMs, regions)
  }

  self(): Member {
    return { tags: this.#tags } as Member
  }

  async live(): Promise<Verdict> {
    const loop = this.#loop
    const addon = this.#addon
    // Without a leader there are times in which the member holds nothing.
    if (this.#troubles.tags || loop.upTo(2) < 1) {
      const failed = (_: string, error: unknown): void => this.#fail(`the leader failed: ${error}`)
      const host = { locks: addon.locks, self: () => this.self(), failed }
      lead(host, '', 'task', (held) => this.#lead(held), { filter: { tags: { role: 'worker' } } })
    }
    for (let n = 0; n < 5; n++) {
      loop.at(loop.upTo(HISTORY_MS), () => void this.#lock(`key ${n}`))
      if (n < 2) loop.at(loop.upTo(HISTORY_MS), () => this.#standStill())
    }
    if (this.#troubles.tags) this.#changeTags()
    await loop.run(HISTORY_MS)
    if (addon.losses.groundless > 0) this.#fail('a lock was lost though the event loop turned')
    return this.verdict
  }

  get #fits(): boolean {
    return this.#tags.role === 'worker'
  }

  #fail(what: string): void {
    this.verdict.wrong.push(`at ${Math.round(this.#loop.time)} ms ${what}`)
  }

  #standStill(): void {
    const loop = this.#loop
    const { stands } = this.#troubles
    const longestMs = stands ? loop.choose([2 * this.#blockedMaxMs, 10_000]) : this.#blockedMaxMs
    this.#addon.standStill(loop.upTo(longestMs), stands === true && loop.upTo(2) < 1)
  }

  #changeTags(): void {
    const loop = this.#loop
    loop.at(loop.upTo(loop.choose([600, 6_000])), () => {
      const { turnedMs } = this.#addon
      const fitted = this.#fits
      if (
        fitted &&
        this.#addon.losses.all === 0 &&
        turnedMs > Math.max(this.#changedAt, this.#ledAt) + this.#leadsMs
      ) {
        this.#fail('a member with the tags does not lead')
      }
      this.#tags = loop.choose([{ role: 'worker' }, { role: 'worker', zone: 'b' }, { role: 'draining' }, {}])
      if (fitted !== this.#fits) this.#changedAt = turnedMs
      this.#changeTags()
    })
  }

  /**
   * The function of a lock waits, or blocks the loop itself, and returns or throws without a look at its
   * lock.
   */
  async #lock(key: string): Promise<void> {
    const loop = this.#loop
    const addon = this.#addon
    const failure = loop.upTo(4) < 1 ? new Error('from the work') : undefined
    let expected: string | undefined
    const work = async ({ token }: Held): Promise<string> => {
      if (!addon.holdsLock(token)) this.#fail(`the function of '${key}' began without the lock`)
      await sleep(loop.upTo(loop.choose([50, 8_000])))
      if (loop.upTo(4) < 1) this.#standStill()
      expected = addon.holdsLock(token) ? String(failure ?? 'done') : 'ERR_HEARSAY_LOCK_LOST'
      if (failure !== undefined) throw failure
      return 'done'
    }
    const result = await addon.locks
      .lock(loop.choose(['', 'a namespace']), key, work)
      .catch((error) => codeOf(error) || String(error))
    // A lock may be lost before its function is called.
    expected ??= 'ERR_HEARSAY_LOCK_LOST'
    if (result !== expected) this.#fail(`the lock of '${key}' ended with ${result}, not with ${expected}`)
    if (result === 'done') this.verdict.resolved++
    if (result === 'ERR_HEARSAY_LOCK_LOST') this.verdict.lost++
  }

  /** The loop of a leader, as the documentation has it. */
  async #lead({ signal, token }: Held): Promise<void> {
    const addon = this.#addon
    if (!this.#fits) this.#fail('a member without the tags began to lead')
    while (!signal.aborted) {
      this.#ledAt = addon.turnedMs
      if (!addon.holdsLock(token)) this.#fail('a leader began a round without its lock')
      if (!this.#fits && this.#ledAt > this.#changedAt + STANDS_DOWN_MS)
        this.#fail('a leader without the tags goes on')
      await sleep(this.#loop.upTo(400))
    }
    if (addon.holdsLock(token)) this.verdict.stoodDown++
    if (addon.holdsLock(token) && this.#fits && addon.turnedMs > this.#changedAt + STANDS_DOWN_MS) {
      this.#fail('a leader with the tags stood down')
    }
  }
}

export const history = (seed: number, troubles: Troubles, regions = new Regions()): Promise<Verdict> =>
  new Holder(new Loop(seed), troubles, regions).live()
