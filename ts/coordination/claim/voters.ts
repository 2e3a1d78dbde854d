import type { PeerView } from '../../members/peer-view.ts'

/** Number of members on the ring that must agree to a claim: the key's owner and its successors. */
export const RING_VOTER_COUNT = 3
/**
 * Reports of blocked event loops remove at most this many of a key's first `QUORUM_WINDOW` members. The rest
 * are a majority, so any two sets of voters overlap, however stale the reports are.
 */
const SKIPPED_MAX = RING_VOTER_COUNT - 1
const QUORUM_WINDOW = RING_VOTER_COUNT + SKIPPED_MAX
/** After a resume or a join, this much time is allowed for earlier claims to replicate. */
const SETTLE_MS = 3_000

/** What {@link ClaimVoters} needs to know about the live members. */
export interface Membership {
  /** The first `count` owners of a key on the ring. */
  owners(key: string, count: number): string[]
  /** The names of the members, longest-running first. */
  byAge(): readonly string[]
  /** Milliseconds since this member last noticed a new member. */
  sinceJoinMs(): number
}

/**
 * Chooses the members that decide a claim (`C7`). It leaves out members that answer no probes, and as many
 * blocked members as is safe.
 */
export class ClaimVoters {
  readonly #membership: Membership
  readonly #view: PeerView

  constructor(membership: Membership, view: PeerView) {
    this.#membership = membership
    this.#view = view
    view.onChange(() => this.#abandonRequests())
  }

  /** The first `count` responsive owners of a key on the ring. */
  owners(key: string, count: number): string[] {
    const { probes } = this.#view
    const reports = this.#view.reports()
    if (probes.size + reports.size === 0) return this.#membership.owners(key, count)
    const { owners, blocked } = this.#choose(key, count, this.#maySkip())
    // If the reports do not settle the matter, probes must. Probe all concurrently, not one after another.
    if (owners.length < count || owners.some((name) => reports.has(name)))
      for (const name of blocked) probes.start(name)
    return owners
  }

  /** Whether another member has chosen the same ring members as this one, with or without the reports. */
  agrees(key: string, chosen: readonly string[]): boolean {
    return [false, true].some((skips) => {
      const { owners } = this.#choose(key, RING_VOTER_COUNT, skips)
      return owners.length === chosen.length && owners.every((name, i) => name === chosen[i])
    })
  }

  #choose(key: string, count: number, skips: boolean): { owners: string[]; blocked: string[] } {
    const { probes } = this.#view
    const reports = this.#view.reports()
    const ring = this.#membership.owners(key, Math.max(count, RING_VOTER_COUNT) + SKIPPED_MAX + probes.size)
    const silentCount = ring.slice(0, QUORUM_WINDOW).filter((name) => probes.has(name)).length
    const candidates = ring.filter((name) => !probes.has(name))
    const blocked = candidates.filter((name) => reports.has(name))
    const skipped = skips ? blocked.slice(0, Math.max(0, SKIPPED_MAX - silentCount)) : []
    return { owners: candidates.filter((name) => !skipped.includes(name)).slice(0, count), blocked }
  }

  /**
   * The longest-running responsive member, which links the voters before and after a join. Shortly after a
   * join the second member is included too, because it has replaced the first wherever that was blocked.
   */
  oldest(): string[] {
    const { probes } = this.#view
    const reports = this.#view.reports()
    const byAge = this.#membership.byAge().slice(0, 2 + probes.size)
    const eldest = byAge.filter((name) => !probes.has(name)).slice(0, 2)
    const running = eldest.filter((name) => !reports.has(name))
    const chosen = running.length > 0 && this.#maySkip() ? running : eldest
    if (chosen === eldest) for (const name of eldest) if (reports.has(name)) probes.start(name)
    return chosen.slice(0, this.#membership.sinceJoinMs() < SETTLE_MS ? 2 : 1)
  }

  /**
   * A member that has just resumed uses no reports. It may lack a claim that was granted without it. And if all
   * members are overloaded, reports come and go faster than any attempt completes.
   */
  #maySkip(): boolean {
    return this.#view.runningMs >= SETTLE_MS
  }

  /** Fails the requests to blocked members if new attempts are certain to skip them. */
  #abandonRequests(): void {
    const { probes } = this.#view
    const blocked = [...this.#view.reports().keys()]
    if (this.#maySkip() && new Set([...blocked, ...probes.names()]).size <= SKIPPED_MAX)
      for (const name of blocked) probes.abandon(name)
  }
}
