import type { AnyCluster } from '../../any-cluster.ts'
import { attempt } from '../../common/errors.ts'
import { isLive, type Member } from '../../common/member.ts'
import type { Responsiveness } from '../../common/responsiveness.ts'
import { performance } from '../../common/timers.ts'
import { fallbacksOf, responsivenessOf } from '../../internals.ts'

/** A member that dies after a shorter suspicion has exited. After a longer one it may be partitioned. */
const EXIT_SUSPICION_MAX_MS = 1_500

/** Tells the adapters of one process which members are live, and which of those respond. */
export class MemberLiveness {
  readonly #cluster: AnyCluster
  readonly #view: Responsiveness
  /** When each member was last suspected. */
  readonly #suspectedAt = new Map<string, number>()

  constructor(cluster: AnyCluster) {
    this.#cluster = cluster
    this.#view = responsivenessOf(cluster)
  }

  /** Records suspicions, until the returned function is called. */
  listen(): () => void {
    const cluster = this.#cluster
    const onSuspected = ({ name }: Member): void => void this.#suspectedAt.set(name, performance.now())
    const onRefuted = ({ name }: Member): void => this.forget(name)
    cluster.on('memberSuspected', onSuspected)
    cluster.on('memberRefuted', onRefuted)
    return () => {
      this.#suspectedAt.clear()
      cluster.off('memberRefuted', onRefuted)
      cluster.off('memberSuspected', onSuspected)
    }
  }

  /** Forgets the suspicion of a member that has refuted it, or is gone. */
  forget(member: string): void {
    this.#suspectedAt.delete(member)
  }

  /** Undefined for an unknown member, and after the local member has stopped. */
  #member(name: string): Member | undefined {
    return attempt(() => this.#cluster.member(name))
  }

  /** Whether the local member has stopped. */
  get isStopped(): boolean {
    return attempt(() => this.#cluster.member(this.#cluster.self.name)) === undefined
  }

  /** Returns a member's instance ID, which changes at each restart; undefined for an unknown member. */
  idOf(member: string): string | undefined {
    return this.#member(member)?.id
  }

  isLive(member: string): boolean {
    return isLive(this.#member(member))
  }

  /** Whether a member is live and not suspected. */
  isAlive(member: string): boolean {
    return this.#member(member)?.liveness === 'alive'
  }

  /** For how many milliseconds a member has been blocked, paused or unreachable; 0 if it responds. */
  unresponsiveMs(member: string): number {
    return Math.max(this.#view.unresponsiveMs(member), this.#suspectMs(member))
  }

  /** Whether a member is suspected, reports a blocked event loop, or is gone and its event is still queued. */
  isKnownSilent(member: string): boolean {
    return !this.isAlive(member) || this.#view.report(member) !== undefined
  }

  /** Reveals a paused process without any traffic, if the failure detector waits longer than the adapter. */
  #suspectMs(member: string): number {
    const since = this.#suspectedAt.get(member)
    if (since === undefined || this.isAlive(member)) return 0
    return performance.now() - since
  }

  /** Since when a member is suspected; undefined if it responds or has exited. */
  unreachableAt(member: string): number | undefined {
    return this.#suspectMs(member) > EXIT_SUSPICION_MAX_MS ? this.#suspectedAt.get(member) : undefined
  }

  /** Probes a member that is slow to respond. Only a blocked event loop is reported without that. */
  probe(member: string): void {
    if (member !== this.#cluster.self.name) this.#view.probe(member)
  }

  /** Counts that a call continues without a server that has not answered. */
  recordFallback(member?: string): void {
    fallbacksOf(this.#cluster).record('socketIo', member)
  }
}
