// A script with wrong seeds and the first instance of a service look alike: neither reaches a seed, and both confirm
// their writes. Those writes are lost if the member leaves before it has found a seed.
import { HearsayError } from '../common/errors.ts'
import type { Problem } from '../health/health.ts'

/**
 * The addon sets `waits` if this member is alone and is not one of its own seeds. It knows nothing of a seed function,
 * and stops waiting for a name without an address. Both lookups remain errors for as long as the member is alone.
 */
const lacksSeed = ({ code, severity, evidence }: Problem): boolean =>
  evidence.waits !== undefined ||
  (severity === 'error' && (code === 'seed-unresolved' || code === 'seeds-failing'))

/** @internal What {@link StrandedWrites} needs from its cluster. */
export interface StrandedWritesHost {
  problems(): readonly Problem[]
  /** Whether this member has ever had a peer, or has found itself among its seeds. */
  hasFoundSeed(): boolean
}

/** @internal Counts the writes that were confirmed while this member had reached none of its seeds. */
export class StrandedWrites {
  readonly #host: StrandedWritesHost
  #count = 0

  constructor(host: StrandedWritesHost) {
    this.#host = host
  }

  /** Records a write that was confirmed without a cluster. */
  record(): void {
    if (this.#host.problems().some(lacksSeed)) this.#count++
  }

  /** The error for a member that leaves now. Undefined if it has no such writes, or has ever found a seed. */
  error(): HearsayError | undefined {
    const cause = this.#count > 0 ? this.#host.problems().find(lacksSeed) : undefined
    if (cause === undefined) return undefined
    // A lookup fails again when service discovery stops listing the last instance.
    if (cause.evidence.waits === undefined && this.#host.hasFoundSeed()) return undefined
    const writes = this.#count === 1 ? '1 confirmed write is' : `${this.#count} confirmed writes are`
    const text = `the member has left without reaching a seed, so ${writes} lost: ${cause.message}. ${cause.remedy}`
    return new HearsayError('ERR_HEARSAY_SEED', text)
  }
}
