import type { AnyCluster, ClusterSource } from '../../any-cluster.ts'
import { FirstUse } from '../../first-use.ts'
import { Inbound } from '../../messages/inbound.ts'
import type { Namespace } from '../../namespace.ts'
import { values } from './values.ts'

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
