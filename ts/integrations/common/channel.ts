import type { AnyCluster, ClusterSource } from '../../any-cluster.js'
import { FirstUse } from '../../first-use.js'
import { Inbound } from '../../messages/inbound.js'
import type { Namespace } from '../../namespace.js'
import { values } from './values.js'

/** The namespace over which an integration exchanges the values of its host. */
export interface Channel {
  cluster: AnyCluster
  space: Namespace
  inbound: Inbound
}

/** Opens the namespace `name` as soon as the cluster runs. */
export function channelOn(source: ClusterSource, name: string): FirstUse<Channel> {
  return new FirstUse(source, (cluster) => {
    const space = cluster.namespace(name, { codec: values })
    return { cluster, space, inbound: new Inbound(space) }
  })
}
