import type { Log } from '../common/log.ts'
import type { CheckedOptions } from './check.ts'

/**
 * Warns of a label that is probably a mistake. Correcting or rejecting it would split a running cluster, whose
 * storage directories belong to that label.
 */
export function warnOfMistakes({ cluster }: CheckedOptions, log: Log): void {
  if (cluster !== cluster.trim() || /[\r\n]/.test(cluster)) {
    log.advise(
      { label: JSON.stringify(cluster) },
      'the cluster label has a line end or surrounding white space',
      'Members without it form another cluster. If the label comes from a file or variable, trim it on all members.',
    )
  }
}
