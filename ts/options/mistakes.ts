import type { Log } from '../common/log.js'
import type { CheckedOptions } from './check.js'

/**
 * Warns of valid options that are probably mistakes. Correcting them would split a running cluster or move
 * its store.
 */
export function warnOfMistakes({ cluster, storage, hasTildePath }: CheckedOptions, log: Log): void {
  if (cluster !== cluster.trim() || /[\r\n]/.test(cluster)) {
    log.advise(
      { label: JSON.stringify(cluster) },
      'the cluster label has a line end or surrounding white space',
      'Members without it form another cluster. If the label comes from a file or variable, trim it on all members.',
    )
  }
  if (hasTildePath) {
    log.advise(
      { path: storage?.path },
      'storage.path starts with ~, which is not expanded',
      `The store is in ${storage?.path}. For the home directory, use path.join(os.homedir(), ...).`,
    )
  }
}
