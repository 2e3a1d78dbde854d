import { nativeOf } from '../../addon/natives.ts'
import { callAddon, HearsayError } from '../../common/errors.ts'
import { performance, sleep } from '../../common/timers.ts'
import { internalsOf } from '../../internals.ts'
import type { OperatedCluster } from '../operated.ts'
import type { Answers } from './shapes.ts'

/** How long a member has to receive the state and write it to disk at the end of a restore. */
export const FLUSH_TIMEOUT_MS = 30_000
const POLL_INTERVAL_MS = 100

/** Answers the last step of a restore: resolves when this member has the state, on disk if it has `storage`. */
export async function flushState(cluster: OperatedCluster): Promise<Answers['flush']> {
  const deadline = performance.now() + FLUSH_TIMEOUT_MS
  // A member that joined during the restore gets the earlier entries from its state transfer.
  while (!callAddon(nativeOf(cluster), (native) => native.isReady())) {
    if (performance.now() > deadline)
      throw new HearsayError('ERR_HEARSAY_TIMEOUT', 'the initial state transfer has not finished')
    await sleep(POLL_INTERVAL_MS)
  }
  const onDisk = internalsOf(cluster).hasStorage === true
  if (onDisk) await cluster.state.flush({ timeoutMs: FLUSH_TIMEOUT_MS })
  return { onDisk }
}
