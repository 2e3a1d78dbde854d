import type { AnyCluster, ClusterSource } from '../../any-cluster.js'
import { FirstUse } from '../../first-use.js'
import { Inbound } from '../../messages/inbound.js'
import type { Namespace } from '../../namespace.js'
import { values } from './values.js'

/** The namespace in which an integration sends and receives the payloads of its host library. */
export interface Channel {
  cluster: AnyCluster
  space: Namespace
  inbound: Inbound
}

/** Opens the namespace `name` once the cluster is running. */
export function channelOn(source: ClusterSource, name: string): FirstUse<Channel> {
  return new FirstUse(source, (cluster) => {
    const space = cluster.namespace(name, { codec: values })
    return { cluster, space, inbound: new Inbound(space) }
  })
}
