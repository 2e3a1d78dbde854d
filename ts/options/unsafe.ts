// Rejects options that are valid one by one, but unsafe together.
import { HearsayError } from '../common/errors.js'
import { type CheckedOptions, checkClusterOptions, isLoopback, isNoKeys } from './check.js'
import type { ClusterOptions } from './options.js'

/** The opt-out comes first, because a key that is added in a rolling update splits the cluster. */
const KEYS_REMEDY =
  "If the cluster already runs without keys, set keys: ['none'] (HEARSAY_KEYS=none if the environment configures the member; --set keys=none for an agent), because a member with a key cannot join it. For a new cluster, pass a key from `hearsay keygen` in the option keys (HEARSAY_KEYS; --keys-file)"

/** Validates the options of `Cluster.start`. Throws `ERR_HEARSAY_OPTION` if they are invalid or unsafe. */
export function checkStartOptions(options: ClusterOptions | undefined): CheckedOptions {
  const checked = checkClusterOptions(options)
  const { bind, keys } = checked
  if (keys.length === 0 && !isLoopback(bind) && !isNoKeys(options?.keys)) {
    const text = `keys is needed: any host that can reach ${bind} could join, and read and change all data`
    throw new HearsayError('ERR_HEARSAY_OPTION', `${text}. ${KEYS_REMEDY}`)
  }
  return checked
}
