import { existsSync } from 'node:fs'
import { attempt } from '../common/errors.js'
import type { ClusterInternals } from '../internals.js'

/** Docker and Podman kill a process 10 s after SIGTERM by default, and the member needs time to leave. */
const DOCKER_JOBS_DEADLINE_MS = 8_000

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
