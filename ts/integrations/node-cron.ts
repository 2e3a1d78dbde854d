/**
 * A node-cron coordinator that runs each scheduled task on one server.
 *
 * @packageDocumentation
 */

import { isRunning } from '../addon/natives.ts'
import type { ClusterSource } from '../any-cluster.ts'
import type { Cluster } from '../cluster.ts'
import { knownOptions } from '../common/check.ts'
import { codeOf, messageOf } from '../common/errors.ts'
import { DRAINING_TAG } from '../common/member.ts'
import type { SchemaShape } from '../common/schema.ts'
import { checkVersion } from '../common/supported.ts'
import { TTL_MAX_MS } from '../common/ttl.ts'
import { FirstUse } from '../first-use.ts'
import { internalsOf } from '../internals.ts'
import { hostNumber, optionalTimeoutMs } from './common/host-number.ts'
import { ActiveRuns } from './node-cron/active-runs.ts'
import { BackgroundRuns } from './node-cron/background-runs.ts'
import { pollUntil } from './node-cron/poll.ts'
import { TaskLocks } from './node-cron/task-locks.ts'

/**
 * Minimum time for which the cluster remembers that a scheduled run was started. A server whose clock is
 * behind by less than this cannot repeat the run.
 */
const CLAIM_TTL_MS = 3_600_000
/**
 * How long a draining server leaves a run to the other servers, whose clocks may be behind. It must stay well
 * below the 5 s for which a background task of node-cron waits.
 */
const DRAINING_DELAY_MS = 2_000
/** Default of `timeoutMs`. */
const DEFAULT_TIMEOUT_MS = 30_000

/** The hooks that node-cron calls around each run of a distributed task. */
export interface RunCoordinator {
  /** Resolves to whether this server runs the task. `key` has the task's name and scheduled time. */
  shouldRun(key: string, ttlMs: number): Promise<boolean>
  /** Called when the run has finished or failed. */
  onComplete(key: string): Promise<void>
}

/** The coordinator of a running cluster. `dropped` is the signal of {@link BackgroundRuns.watch}. */
interface StartedCoordinator extends RunCoordinator {
  shouldRun(key: string, ttlMs: number, dropped?: AbortSignal): Promise<boolean>
}

/** Options of {@link runCoordinator}. */
export interface RunCoordinatorOptions {
  /**
   * Replaces the quorum: how many members, including this one, must be reachable for a task to run. Each side
   * of a partition with that many members runs it. Default: tasks need the quorum of the locks.
   */
  minMembers?: number | undefined
  /** How long a run waits for the decision before it is skipped, in milliseconds. Default 30,000. */
  timeoutMs?: number | undefined
  /**
   * Skips a run while the previous one is still running on any server. This needs the quorum even with
   * `minMembers`. Default `false`.
   */
  noOverlap?: boolean | undefined
}

/**
 * Creates a node-cron coordinator that starts each run of a distributed task on at most one server.
 *
 * Only servers that reach a quorum run tasks; the others report `jobs-stopped` in `cluster.health()`.
 * `cluster.shutdown` leaves new runs to other servers, and waits for the running ones.
 *
 * A task's `name` has at most 200 bytes. A run that is due during the shutdown's `delayMs` starts on this
 * server only if no other server claims it within 2 s. A lock that was granted during a running job is
 * aborted only after the jobs, so a job must not wait for that abort.
 *
 * @throws `ERR_HEARSAY_OPTION`.
 * @example
 * ```ts
 * import { runCoordinator } from 'hearsay/node-cron'
 * import cron from 'node-cron'
 *
 * cron.setRunCoordinator(runCoordinator(cluster))
 * cron.schedule('0 3 * * *', () => console.log('backup'), { name: 'backup', distributed: true })
 * ```
 */
export function runCoordinator<S extends SchemaShape>(
  cluster: ClusterSource<Cluster<S>>,
  options: RunCoordinatorOptions = {},
): RunCoordinator {
  checkVersion('node-cron')
  const checked = {
    ...knownOptions(options, ['minMembers', 'timeoutMs', 'noOverlap']),
    minMembers: optionalMinMembers(options.minMembers),
    timeoutMs: optionalTimeoutMs(options.timeoutMs, 'timeoutMs'),
  }
  const coordinator = new FirstUse(cluster, (started: Cluster<S>) => createCoordinator(started, checked))
  const backgroundRuns = new BackgroundRuns()
  return {
    async shouldRun(key, ttlMs) {
      const dropped = backgroundRuns.watch(key)
      return coordinator.use(({ shouldRun }) => shouldRun(key, ttlMs, dropped))
    },
    async onComplete(key) {
      backgroundRuns.forget(key)
      await coordinator.opened?.onComplete(key)
    },
  }
}

function optionalMinMembers(value: number | null | undefined): number | undefined {
  if (value === undefined || value === null) return undefined
  return Math.ceil(hostNumber(value, 'minMembers', { min: 1, max: 65_535 }))
}

function createCoordinator<S extends SchemaShape>(
  cluster: Cluster<S>,
  { noOverlap = false, ...options }: RunCoordinatorOptions,
): StartedCoordinator {
  const runs = cluster.namespace('node-cron')
  const locks = new TaskLocks(runs, options.timeoutMs ?? DEFAULT_TIMEOUT_MS)
  const active = new ActiveRuns(cluster)
  const internals = internalsOf(cluster)
  // A cluster's first lock can take longer than a background task waits. A missing quorum also shows now,
  // instead of at the first run.
  if (options.minMembers === undefined || noOverlap) internals.prepareClaims?.()
  internals.schedulers.push(active)

  const onComplete = async (key: string): Promise<void> => {
    active.delete(key)
    await locks.release(key)
  }

  /** Tracks a run until it completes or node-cron drops it. */
  const begin = (key: string, dropped: AbortSignal | undefined): void => {
    active.add(key)
    const abandon = (): void => {
      if (dropped?.reason === 'skipped') warnOfSkip(cluster, key)
      void onComplete(key)
    }
    if (dropped?.aborted) abandon()
    else dropped?.addEventListener('abort', abandon)
  }

  return {
    async shouldRun(key, lease, dropped) {
      if (internals.isClosing) return false
      const wasRunning = isRunning(cluster)
      active.undecided++
      try {
        const leaseMs = hostNumber(lease, 'distributedLease', { max: TTL_MAX_MS })
        const ttlMs = Math.max(Math.ceil(leaseMs), CLAIM_TTL_MS)
        if (internals.shutdown !== undefined) await yieldToOthers(cluster, runs.name, key)
        // A leaving member can still win a claim while it waits for its lock holders.
        if (wasRunning && internals.locks?.haveEnded) return false
        const isClaimed = await runs.claim(key, { ...options, ttlMs, signal: dropped })
        if (!isClaimed || (noOverlap && !(await locks.acquire(key, dropped)))) return false
        begin(key, dropped)
        return !dropped?.aborted
      } catch (error) {
        // This member began to leave the cluster while it was claiming the run, so leave the run to another
        // server.
        if (wasRunning && codeOf(error) === 'ERR_HEARSAY_STOPPED') return false
        if (dropped?.reason === 'skipped') warnOfSkip(cluster, key)
        if (dropped?.aborted) return false
        if (dropped !== undefined) warnOfSkip(cluster, key, messageOf(error))
        throw error
      } finally {
        active.undecided--
      }
    },
    onComplete,
  }
}

/** Lets other servers claim a run first. Declining it would skip the run if no other server schedules it. */
async function yieldToOthers<S extends SchemaShape>(
  cluster: Cluster<S>,
  space: string,
  key: string,
): Promise<void> {
  const own = cluster.self.name
  if (cluster.members().some(({ name, tags }) => name !== own && !(DRAINING_TAG in tags)))
    await pollUntil(() => internalsOf(cluster).isClaimed?.(space, key) === true, DRAINING_DELAY_MS)
}

/** node-cron logs nothing when it skips a run of a background task. */
function warnOfSkip(
  cluster: object,
  key: string,
  cause = 'node-cron stopped waiting for the choice of a server',
): void {
  internalsOf(cluster).log?.advise(
    { run: key, cause },
    'this server skipped a run of a background task',
    'Check `health()`. node-cron waits only 5 s for a background task: schedule a function to wait longer.',
  )
}
