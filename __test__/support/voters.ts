import type { Cluster } from '../../ts/index.js'
import { until } from './until.js'

/**
 * Waits until up to five members all vote. The first lock does not wait for that, and a fault before it can
 * break the quorum.
 */
export function untilAllVote(clusters: readonly Pick<Cluster, 'voters'>[]): Promise<void> {
  return until(() => clusters.every((cluster) => cluster.voters().length === clusters.length))
}
