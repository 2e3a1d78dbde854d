import { checkedCluster } from '../../any-cluster.ts'
import type { Cluster } from '../../cluster.ts'
import { perProcess } from '../../common/per-process.ts'

/**
 * Returns a function that calls `make` once per cluster and name, and then returns the cached result. The
 * cache is process-wide under the key `kind`, so duplicate copies of this library share it.
 */
export function shared<C extends Pick<Cluster, 'namespace'>, Part>(
  kind: string,
  make: (cluster: C, name: string) => Part,
): (cluster: C, name: string) => Part {
  const all = perProcess(kind, () => new WeakMap<C, Map<string, Part>>())
  return (cluster, name) => {
    const named = all.getOrInsertComputed(checkedCluster(cluster), () => new Map<string, Part>())
    return named.getOrInsertComputed(name, () => make(cluster, name))
  }
}
