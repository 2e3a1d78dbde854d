import { checkedCluster } from '../../any-cluster.js'
import type { Cluster } from '../../cluster.js'
import { getOrMake } from '../../common/maps.js'

/** Returns a function that gives one object for each cluster and name. It is made at the first call; all users in this process share it. */
export function shared<C extends Pick<Cluster, 'namespace'>, Part>(
  make: (cluster: C, name: string) => Part,
): (cluster: C, name: string) => Part {
  const all = new WeakMap<C, Map<string, Part>>()
  return (cluster, name) => {
    const named = getOrMake(all, checkedCluster(cluster), () => new Map<string, Part>())
    return getOrMake(named, name, () => make(cluster, name))
  }
}
