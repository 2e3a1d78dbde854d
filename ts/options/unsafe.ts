// Rejects options that are valid one by one, but would let strangers in or give wrong results.

import { HearsayError } from '../common/errors.ts'
import { withReason } from '../common/reasons.ts'
import { type CheckedOptions, checkClusterOptions, isLoopback, isNoKeys } from './check.ts'
import type { ClusterOptions } from './options.ts'
import { hasSiblingWorkers } from './workers.ts'

const unsafe = (path: string, cause: string, remedy: string): HearsayError =>
  withReason(new HearsayError('ERR_HEARSAY_OPTION', `${path} ${cause}. ${remedy}`), {
    is: 'invalid-option',
    path,
  })

function requireKeys({ bind, keys }: CheckedOptions, given: ClusterOptions): void {
  if (keys.length > 0 || isLoopback(bind) || isNoKeys(given.keys)) return
  // The opt-out comes first, because a key that is added in a rolling update splits the cluster.
  throw unsafe(
    'keys',
    `is needed: any host that can reach ${bind} could join, and read and change all data`,
    "If the cluster already runs without keys, set keys: ['none'] (HEARSAY_KEYS=none if the environment configures the member; --set keys=none for an agent), because a member with a key cannot join it. For a new cluster, pass a key from `hearsay keygen` in the option keys (HEARSAY_KEYS; --keys-file for an agent, which does not read that variable)",
  )
}

function requireContactWithWorkers({ seeds }: CheckedOptions, given: ClusterOptions): void {
  const hasSeeds = typeof seeds === 'function' || seeds.length > 0
  if (given.bind !== undefined || hasSeeds || !hasSiblingWorkers()) return
  throw unsafe(
    'bind',
    'is needed in a worker of PM2 or node:cluster: each worker would have its own state, locks and claims',
    "Set the same port in all workers, as in bind: '127.0.0.1:7946'. To keep them apart, or to call join() later, set bind: '127.0.0.1:0'",
  )
}

function rejectTildePath({ storage }: CheckedOptions, given: ClusterOptions): void {
  if (!given.storage?.path.startsWith('~')) return
  throw unsafe(
    'storage.path',
    'starts with ~, which is not expanded',
    `To keep an existing store in ${storage?.path}, put ./ before the path. For the home directory, use path.join(os.homedir(), ...)`,
  )
}

/** Validates the options of `Cluster.start`. Throws `ERR_HEARSAY_OPTION` if they are invalid or unsafe. */
export function checkStartOptions(options: ClusterOptions | undefined): CheckedOptions {
  const checked = checkClusterOptions(options)
  requireKeys(checked, options ?? {})
  requireContactWithWorkers(checked, options ?? {})
  rejectTildePath(checked, options ?? {})
  return checked
}
