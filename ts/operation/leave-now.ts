import { drain } from '../addon/drain.ts'
import { attachedCaches } from '../common/attached.ts'
import { attempt } from '../common/errors.ts'
import type { Log } from '../common/log.ts'
import { perProcess } from '../common/per-process.ts'
import { performance } from '../common/timers.ts'
import { writeBuffersOf } from '../common/write-buffers.ts'
import { internalsOf, roundTripsOf } from '../internals.ts'
import { stopTimeoutMs } from '../members/lifetime.ts'
import { logEvent, warnOfUnsavedWrites } from '../members/log-records.ts'
import type { NativeCluster } from '../native.ts'
import { hasAnnouncedLeave } from '../state/durability.ts'
import { wantsWritesSaved } from '../state/unsaved-writes.ts'
import { hookExit } from './exit-hook.ts'

/**
 * The limit of an exiting process's leave. The addon announces the leave as soon as a peer has all writes or no
 * peer is live, and otherwise after half of this time.
 */
const LEAVE_TIMEOUT_MS = 20_000
/**
 * The time for what only a running event loop could complete: sending cached values, and the requests in progress
 * after the announcement.
 */
const PENDING_WORK_TIMEOUT_MS = 500
const POLL_INTERVAL_MS = 5

/**
 * @internal Leaves the cluster synchronously, for the process's `exit` event, in which promises no longer
 * settle. This thread blocks while the addon's thread does the work.
 *
 * No caller can get an error, so a loss of writes changes the exit code from 0 to 1, and returns true.
 */
export function leaveNow(cluster: object): boolean {
  const internals = internalsOf(cluster)
  const { native, log, storagePath } = internals
  if (native === undefined || log === undefined) return false
  const stranded = internals.strandedWritesError?.()
  const workMs =
    attempt(() => roundTripsOf(cluster).timeoutMs(PENDING_WORK_TIMEOUT_MS)) ?? PENDING_WORK_TIMEOUT_MS
  // This fails if the member is already stopping. It may still be saving its writes then.
  attempt(() => beginLeave(cluster, native, workMs))
  const timeoutMs = LEAVE_TIMEOUT_MS + stopTimeoutMs(storagePath !== undefined)
  const outcome = waitForStop(native, log, timeoutMs, idleLeaveStopper(native, workMs))
  internals.native = undefined
  if (outcome === 'stuck' && storagePath !== undefined) warnOfUnsavedWrites(log, undefined)
  if (stranded !== undefined)
    log.advise(
      { error: stranded },
      'exiting with confirmed writes that reached no seed',
      'Check `seeds`, then repeat the writes.',
    )
  const hasUnsavedWrites = outcome !== 'stopped' && wantsWritesSaved(internals)
  const hasLostWrites = stranded !== undefined || hasUnsavedWrites
  if (hasLostWrites) failExit()
  return hasLostWrites
}

function beginLeave(cluster: object, native: NativeCluster, workMs: number): void {
  for (const buffer of writeBuffersOf(cluster)) attempt(() => buffer.flush())
  for (const part of attachedCaches(cluster)) part.handOverNow?.(workMs)
  native.flushMessages()
  native.leave(LEAVE_TIMEOUT_MS)
}

/**
 * Returns a function for each poll of a leave. It stops the member once the leave is announced and no peer has
 * acknowledged a write for `idleMs`, because the addon would wait for responders that can no longer run.
 */
function idleLeaveStopper(native: NativeCluster, idleMs: number): (waitedMs: number) => void {
  const announceBy = performance.now() + LEAVE_TIMEOUT_MS / 2
  let last: { waitedMs: number; acks: number } | undefined
  return (waitedMs) => {
    // After a late announcement, writes are still unconfirmed. The addon reports them when it times out.
    const isDue = last
      ? waitedMs >= last.waitedMs + idleMs
      : hasAnnouncedLeave(native) && performance.now() < announceBy
    if (!isDue) return
    const acks = native.metrics().talk?.seenReceived ?? 0
    if (acks === last?.acks) native.stop()
    last = { waitedMs, acks }
  }
}

/** Blocks until the addon has stopped, which follows its last write to disk. Logs the writes that it has lost. */
function waitForStop(
  native: NativeCluster,
  log: Log,
  timeoutMs: number,
  onPoll: (waitedMs: number) => void,
): 'stopped' | 'unsaved' | 'stuck' {
  const nothing = new Int32Array(new SharedArrayBuffer(4))
  let isSaved = true
  // Count the waits instead of reading a clock, so that a pause of the process does not use up the time.
  for (let waitedMs = 0; waitedMs < timeoutMs; waitedMs += POLL_INTERVAL_MS) {
    for (const event of drain(native).events) {
      if (event.type === 'stopped') return isSaved ? 'stopped' : 'unsaved'
      if (event.type === 'writesUnconfirmed') logEvent(log, event, () => false)
      if (event.type === 'writesUnsaved') {
        isSaved = false
        warnOfUnsavedWrites(log, event.changes)
      }
    }
    // The addon's calls throw once it has begun to stop.
    attempt(() => onPoll(waitedMs))
    Atomics.wait(nothing, 0, 0, POLL_INTERVAL_MS)
  }
  return 'stuck'
}

/** The members that leave at exit. They share their listeners, because Node.js warns of more than ten. */
const atExit = perProcess('exit', () => ({
  members: new Map<object, 'any exit' | 'clean exit'>(),
  hasLostWrites: false,
  unhook: undefined as (() => void) | undefined,
  listener: (): void => leaveMembers(false),
}))

function leaveMembers(isClean: boolean): void {
  for (const [cluster, when] of atExit.members)
    if ((isClean || when === 'any exit') && leaveNow(cluster)) atExit.hasLostWrites = true
  // An exit listener may have set the code to 0 again since an earlier call.
  if (atExit.hasLostWrites) failExit()
}

function failExit(): void {
  if (!Number(process.exitCode)) process.exitCode = 1
}

function register(cluster: object, when: 'any exit' | 'clean exit'): void {
  if (atExit.members.size === 0) {
    // An empty event loop and an uncaught error emit only this event.
    process.on('exit', atExit.listener)
    atExit.unhook = hookExit(() => leaveMembers(!Number(process.exitCode)))
  }
  if (!atExit.members.has(cluster)) void internalsOf(cluster).stopped?.then(() => cancelLeaveAtExit(cluster))
  atExit.members.set(cluster, when)
}

/** @internal Leaves the cluster when the process exits, unless the member has stopped by then. */
export function leaveAtExit(cluster: object): void {
  register(cluster, 'any exit')
  // Exit listeners that the application has added so far may still use their member.
  process.off('exit', atExit.listener).on('exit', atExit.listener)
}

/** @internal Leaves the cluster at `process.exit(0)`, after all exit listeners. Other exit codes count as crashes. */
export function leaveAtCleanExit(cluster: object): void {
  register(cluster, 'clean exit')
}

/** @internal Undoes {@link leaveAtExit} and {@link leaveAtCleanExit}. */
export function cancelLeaveAtExit(cluster: object): void {
  if (!atExit.members.delete(cluster) || atExit.members.size > 0) return
  process.off('exit', atExit.listener)
  atExit.unhook?.()
}
