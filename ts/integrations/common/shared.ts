import { checkedCluster } from '../../any-cluster.js'
import type { Cluster } from '../../cluster.js'
import { getOrMake } from '../../common/maps.js'
import { perProcess } from '../../common/per-process.js'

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
    const named = getOrMake(all, checkedCluster(cluster), () => new Map<string, Part>())
    return getOrMake(named, name, () => make(cluster, name))
  }
}
