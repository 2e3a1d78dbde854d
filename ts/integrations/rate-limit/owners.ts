import type { AnyCluster } from '../../any-cluster.ts'
import { attempt } from '../../common/errors.ts'
import { isLive } from '../../common/member.ts'
import type { Responsiveness } from '../../common/responsiveness.ts'
import { performance } from '../../common/timers.ts'
import type { ClusterRing } from '../../coordination/ring/index.ts'

/**
 * Maximum number of members on the hash ring that are tried as a key's owner. Members that are known to run
 * no rate limiter do not count.
 */
const CANDIDATES_MAX = 16
/** How long a limiter counts as new: other servers may be unaware of it, and its counts may not have arrived. */
const NEW_LIMITER_MS = 5_000

/** Tracks which members run a limiter, and thus which of them owns a key. */
export class Owners {
  readonly #cluster: AnyCluster
  readonly #selfName: string
  readonly #ring: ClusterRing
  readonly #view: Responsiveness
  /** Members that run no limiter. */
  readonly #withoutLimiter = new Set<string>()
  /** New members whose event loop has not answered yet. Hits would wait while they load their application. */
  readonly #starting = new Set<string>()
  /** When each member confirmed that it runs a limiter. The report of a block during its start may still deny it. */
  readonly #confirmedAt = new Map<string, number>()
  /** Members that are handing over their counts. They take over no key, but still forward hits. */
  readonly #leaving = new Set<string>()
  readonly #generations = new Map<string, number>()
  readonly #startedAt = performance.now()
  #isSelfLeaving = false

  constructor(cluster: AnyCluster, ring: ClusterRing, view: Responsiveness) {
    this.#cluster = cluster
    this.#selfName = cluster.self.name
    this.#ring = ring
    this.#view = view
  }

  /** Whether this member is leaving, and therefore hands over all its counts. */
  get isSelfLeaving(): boolean {
    return this.#isSelfLeaving
  }

  markSelfLeaving(): void {
    this.#isSelfLeaving = true
    // They may be the only members that can take the counts.
    this.#starting.clear()
  }

  isLive(name: string): boolean {
    return isLive(attempt(() => this.#cluster.member(name)))
  }

  markLeaving(name: string): void {
    this.#leaving.add(name)
  }

  isLeaving(name: string): boolean {
    return this.#leaving.has(name)
  }

  isConfirmed(name: string): boolean {
    return this.#confirmedAt.has(name)
  }

  /** Passes over a new member until `markStarted` or `confirm`. */
  markStarting(name: string): void {
    if (!this.#isSelfLeaving) this.#starting.add(name)
  }

  isStarting(name: string): boolean {
    return this.#starting.has(name)
  }

  /** Returns whether the member has become an owner. */
  markStarted(name: string): boolean {
    return this.#starting.delete(name) && !this.lacksLimiter(name)
  }

  /** Records that a member runs a limiter. Returns whether it was passed over until now. */
  confirm(name: string): boolean {
    if (this.isConfirmed(name)) return this.markStarted(name)
    // A request can arrive after its sender has left, and nothing would remove the entry.
    if (!this.isLive(name)) return false
    const wasPassedOver = this.lacksLimiter(name)
    this.#withoutLimiter.delete(name)
    this.#starting.delete(name)
    this.#confirmedAt.set(name, performance.now())
    return wasPassedOver
  }

  /**
   * Records that a member had no limiter for a request that was sent at `sentAt`, unless it has confirmed one
   * since.
   */
  deny(name: string, sentAt: number): void {
    if ((this.#confirmedAt.get(name) ?? 0) >= sentAt) return
    this.#confirmedAt.delete(name)
    this.#withoutLimiter.add(name)
  }

  forget(name: string): void {
    this.#withoutLimiter.delete(name)
    this.#starting.delete(name)
    this.#confirmedAt.delete(name)
    this.#leaving.delete(name)
    this.#generations.delete(name)
  }

  /** Whether a member counts as having no limiter. A blocked member cannot answer, but says so in its report. */
  lacksLimiter(name: string): boolean {
    if (this.#withoutLimiter.has(name) || this.#starting.has(name)) return true
    return this.#view.report(name)?.uses('rateLimit') === false && !this.#confirmedAt.has(name)
  }

  /** Lists the candidates for a key's owner, in ring order. */
  candidates(key: string): string[] {
    const passedOver = this.#withoutLimiter.size + this.#starting.size + this.#leaving.size
    return this.#ring.owners(key, CANDIDATES_MAX + passedOver)
  }

  /** Returns the member that should have a key, or undefined if there is none. */
  ownerOf(key: string): string | undefined {
    const first = this.#ring.owner(key)
    if (first === undefined || this.#mayOwn(first)) return first
    return this.candidates(key).find((name) => this.#mayOwn(name))
  }

  /**
   * Returns a key's owner if this server has only just learned of its limiter. If a peer passes over any other
   * owner, it has probably detected a failure first.
   */
  newOwnerOf(key: string): string | undefined {
    const owner = this.ownerOf(key) ?? this.#selfName
    const confirmedAt = this.#confirmedAt.get(owner)
    return confirmedAt !== undefined && performance.now() - confirmedAt < NEW_LIMITER_MS ? owner : undefined
  }

  /**
   * While this limiter is new, lists a key's owners back to before the scale-up. Members that started together
   * with this one may not have the count yet.
   */
  recentOwners(key: string): string[] {
    if (performance.now() - this.#startedAt >= NEW_LIMITER_MS) return []
    const ownStart = this.#startOf(this.#selfName)
    const owners: string[] = []
    let earliest = ownStart
    for (const name of this.candidates(key)) {
      // A member has owned the key if it started before all the candidates ahead of it.
      const hasOwned = !this.lacksLimiter(name) && this.#startOf(name) < earliest
      if (!hasOwned) continue
      owners.push(name)
      earliest = this.#startOf(name)
      if (earliest < ownStart - NEW_LIMITER_MS) break
    }
    return owners
  }

  /** A member's generation, which is its start time. It is cached, because each new key needs several. */
  #startOf(name: string): number {
    const read = (): number => attempt(() => this.#cluster.member(name)?.generation) ?? Number.NaN
    return this.#generations.getOrInsertComputed(name, read)
  }

  #mayOwn(name: string): boolean {
    if (name === this.#selfName) return !this.#isSelfLeaving
    return !this.#leaving.has(name) && !this.lacksLimiter(name)
  }
}
