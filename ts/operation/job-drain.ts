import { existsSync } from 'node:fs'
import { attempt, stoppedError } from '../common/errors.ts'
import { after, performance, type Timer } from '../common/timers.ts'
import type { ClusterInternals } from '../internals.ts'

/** Docker and Podman kill a process 10 s after SIGTERM by default, and the member needs time to leave. */
const DOCKER_JOBS_DEADLINE_MS = 8_000
/** The leave keeps this part of a shutdown's timeout, up to a maximum, to replicate the leaders' last writes. */
const LEAVE_SHARE = 0.2
const LEAVE_SHARE_MAX_MS = 2_000

/** Whether Docker or Podman runs this process, without Kubernetes or ECS, whose grace period is 30 s. */
function hasDockerGracePeriod(): boolean {
  const { KUBERNETES_SERVICE_HOST, ECS_CONTAINER_METADATA_URI_V4, container } = process.env
  if (KUBERNETES_SERVICE_HOST || ECS_CONTAINER_METADATA_URI_V4) return false
  return container === 'podman' || existsSync('/.dockerenv')
}

/**
 * How long scheduled jobs can run after `delayMs` if the member is to leave before Docker kills it. Undefined
 * outside Docker, and after a delay that already needs a longer grace period.
 */
export function dockerJobTimeoutMs(delayMs: number): number | undefined {
  const leftMs = DOCKER_JOBS_DEADLINE_MS - delayMs
  return leftMs > 0 && attempt(hasDockerGracePeriod) ? leftMs : undefined
}

/**
 * Asks leaders and lock holders to finish, so that a long job does not use up their time. Spares the locks that
 * were granted during a running job, because that job may hold them.
 */
export function stepDownBesideJobs({ elections, locks, schedulers }: ClusterInternals): void {
  if (schedulers.length === 0) return
  elections.abort()
  const since = Math.min(...schedulers.map((scheduler) => scheduler.busySince()))
  if (Number.isFinite(since)) locks?.abortGrantedBefore(since)
}

/**
 * Asks the leaders to finish when half of their time has passed. An event stream keeps its server open for the
 * whole timeout, and would leave them none.
 */
export function stepDownHalfway({ elections }: ClusterInternals, timeoutMs: number): Timer {
  return after(timeoutMs / 2, () => elections.abort()).unref()
}

/**
 * Asks leaders and lock holders to finish, and waits for them. Unlike during the leave, they can save their progress
 * with atomic updates. Other lock requests work until the leaders have finished. `timeoutMs` began at `startedAt`.
 */
export async function finishLeadersAndHolders(
  internals: ClusterInternals,
  startedAt: number,
  timeoutMs: number,
): Promise<void> {
  const { elections, leaderRuns, locks } = internals
  const deadline = startedAt + timeoutMs - Math.min(LEAVE_SHARE * timeoutMs, LEAVE_SHARE_MAX_MS)
  elections.abort()
  locks?.abortGrantedBefore(Number.POSITIVE_INFINITY)
  await leaderRuns?.untilFinished(deadline)
  const holdersSince = performance.now()
  await locks?.finishHolders(stoppedError(), Math.floor(deadline - holdersSince))
  internals.waitedForHoldersMs = performance.now() - holdersSince
}
