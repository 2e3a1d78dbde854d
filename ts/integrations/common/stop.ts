import type { ClusterSource } from '../../any-cluster.ts'
import { FirstUse } from '../../first-use.ts'
import { onMemberStop } from '../../members/stop.ts'

/**
 * Calls `listener` once, when the member stops or soon if it has stopped. Returns a function that cancels the call.
 * It starts a member that starts on first use.
 */
export type OnStop = (listener: () => void) => () => void

/** Lets an integration disconnect the clients of a stopped member, which would miss the events of other servers. */
export function stopsOf(source: ClusterSource): OnStop {
  const member = new FirstUse(source, (cluster) => cluster)
  return (listener) => {
    const cancel = member.listen((cluster) =>
      onMemberStop(cluster, () => {
        cancel()
        listener()
      }),
    )
    return cancel
  }
}
