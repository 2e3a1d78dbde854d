import { checkedCluster } from '../../any-cluster.js'
import type { Cluster } from '../../cluster.js'
import { getOrMake } from '../../common/maps.js'
import { perProcess } from '../../common/per-process.js'

/**
 * Memoizes `make` by cluster and name, for the whole process. All copies of the library share the results of
 * one `kind`.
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
