import type { Cluster } from '../../ts/index.ts'
import { PATIENT } from './steady.ts'
import { until } from './until.ts'

/**
 * Waits until up to five members all vote. The first lock does not wait for that, and a fault before it can
 * break the quorum.
 */
export function untilAllVote(clusters: readonly Pick<Cluster, 'voters'>[]): Promise<void> {
  return until(() => clusters.every((cluster) => cluster.voters().length === clusters.length))
}

/** Takes the first lock, and waits until all members vote. Later locks then meet no change of the voters. */
export async function settleVoters(clusters: readonly Pick<Cluster, 'lock' | 'voters'>[]): Promise<void> {
  await clusters[0]?.lock('settle the voters', () => {}, PATIENT)
  await untilAllVote(clusters)
}
