import type { OperatedCluster } from '../operated.ts'

/**
 * The names of dead members that no other member has replaced. They may be running on the other side of a
 * partition.
 */
export function unreplacedDeadMembers(cluster: OperatedCluster): string[] {
  const lost = cluster.health().problems.filter(({ code }) => code === 'member-dead')
  return lost.flatMap(({ member }) => member ?? []).sort()
}
