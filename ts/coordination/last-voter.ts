import { performance, sleep } from '../common/timers.ts'
import type { NativeCluster } from '../native.ts'

const POLL_INTERVAL_MS = 50

interface Host {
  callOr(fallback: boolean, call: (native: NativeCluster) => boolean): boolean
}

/**
 * Whether a leave would give the quorum to an unreachable voter, which this member can replace by `deadline`, a
 * time of `performance.now()` (`L29`).
 */
export const shouldPostponeLeave = (host: Host, deadline: number): boolean =>
  host.callOr(false, (native) => native.shouldPostponeLeave(Math.max(0, deadline - performance.now())))

/** Waits while {@link shouldPostponeLeave} holds, and at most until the time `until`. */
export async function postponeLeave(host: Host, deadline: number, until: number = deadline): Promise<void> {
  while (performance.now() < until && shouldPostponeLeave(host, deadline)) await sleep(POLL_INTERVAL_MS)
}
