import { nativeOf } from '../addon/natives.js'
import { attachedCaches } from '../common/attached.js'
import { attempt } from '../common/errors.js'
import { writeBuffersOf } from '../common/write-buffers.js'
import { internalsOf, roundTripsOf } from '../internals.js'

/**
 * How long an exiting process waits for each of two steps: handing cached values to other members, and
 * leaving.
 */
const LEAVE_TIMEOUT_MS = 500

/**
 * @internal Leaves the cluster synchronously, for the process's `exit` event, in which promises no longer
 * settle. This thread blocks while the addon's thread does the work.
 */
export function leaveNow(cluster: object): void {
  const nothing = new Int32Array(new SharedArrayBuffer(4))
  try {
    const native = nativeOf(cluster)
    const timeoutMs = roundTripsOf(cluster).timeoutMs(LEAVE_TIMEOUT_MS)
    for (const buffer of writeBuffersOf(cluster)) attempt(() => buffer.flush())
    for (const part of attachedCaches(cluster)) part.handOverNow?.(timeoutMs)
    native.flushMessages()
    native.leave(timeoutMs)
    for (let waited = 0; waited < timeoutMs; waited += 5) {
      // Poll: this call throws once the member has left.
      native.length()
      Atomics.wait(nothing, 0, 0, 5)
    }
  } catch {
    // The member has stopped, so the process can exit.
  }
}

/** The members that leave at exit. They share one listener, because Node.js warns of more than ten. */
const leavingAtExit = new Set<object>()

function leaveAll(): void {
  for (const cluster of leavingAtExit) leaveNow(cluster)
}

/** @internal Leaves the cluster when the process exits, unless the member has stopped by then. */
export function leaveAtExit(cluster: object): void {
  if (leavingAtExit.has(cluster)) return
  if (leavingAtExit.size === 0) process.once('exit', leaveAll)
  leavingAtExit.add(cluster)
  void internalsOf(cluster).stopped?.then(() => {
    leavingAtExit.delete(cluster)
    if (leavingAtExit.size === 0) process.off('exit', leaveAll)
  })
}
