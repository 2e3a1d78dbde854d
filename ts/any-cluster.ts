import type { EventEmitter } from 'node:events'
import { types } from 'node:util'
import type { Cluster } from './cluster.js'
import { show } from './common/check.js'
import { codeOf, HearsayError, messageOf } from './common/errors.js'
import { internalsOf } from './internals.js'
import type { ClusterEvents } from './members/events.js'
import type { State } from './state/state.js'

/** A `Cluster` with any schema, reduced to the methods that integrations use. */
export type AnyCluster = Pick<Cluster, 'member' | 'members' | 'namespace' | 'ring' | 'self'> &
  Pick<EventEmitter<ClusterEvents>, 'on' | 'off'>

/**
 * A running cluster, or a function that an integration calls at its first use to get one, such as the result
 * of `lazyCluster`.
 */
export type ClusterSource<C = AnyCluster> = C | (() => C | Promise<C>)

/** How long {@link spreadToAll} waits for the other members to acknowledge a write. */
const REPLICATION_TIMEOUT_MS = 500

/**
 * @internal Waits until a write to `key` has replicated to all alive members, because the client's next
 * request may go to any of them. `version` defaults to the newest local write. Never rejects: after the
 * timeout, replication continues in the background.
 */
export async function spreadToAll(
  cluster: Pick<AnyCluster, 'members'>,
  state: State,
  key: string,
  version?: string,
): Promise<void> {
  const others = cluster.members({ liveness: 'alive' }).length - 1
  if (others > 0)
    await state.spread(key, { version, others, timeoutMs: REPLICATION_TIMEOUT_MS }).catch(() => {})
}

/**
 * @internal Waits without a timeout until the member has joined and received the state. Rejects if it stops
 * first.
 */
export async function untilReady(cluster: Pick<Cluster, 'ready'>): Promise<void> {
  for (;;) {
    try {
      return await cluster.ready()
    } catch (error) {
      if (codeOf(error) !== 'ERR_HEARSAY_TIMEOUT') throw error
    }
  }
}

/**
 * How long integrations wait for a joining member to receive the state. After this timeout they serve
 * requests from an incomplete replica, for example if the member's store is too small for the state.
 */
const INITIAL_SYNC_TIMEOUT_MS = 30_000

/**
 * @internal Returns a promise that resolves when a joining member has received the state, or undefined if
 * there is nothing to wait for. Integrations wait because a value that has not arrived yet would look
 * deleted.
 */
export function untilSynced(cluster: AnyCluster): Promise<void> | undefined {
  const internals = internalsOf(cluster)
  if (internals.syncWait !== undefined) return internals.syncWait ?? undefined
  // Every cluster has `size` and `ready`, although `AnyCluster` does not require them.
  const full = cluster as Cluster
  try {
    const { size } = full
    if (internals.native?.isReady()) {
      // Remember that the wait is over only if there are other members. A lone member may still join a
      // cluster.
      if (size > 1) internals.syncWait = null
      return undefined
    }
  } catch {
    // The member has stopped, which the caller's next call will report.
    return undefined
  }
  internals.syncWait = full
    .ready({ timeoutMs: INITIAL_SYNC_TIMEOUT_MS })
    .catch((error) => {
      if (codeOf(error) !== 'ERR_HEARSAY_TIMEOUT') return
      process.emitWarning(
        `integrations continue with a state that may be incomplete: ${messageOf(error)}`,
        'HearsayWarning',
      )
    })
    .then(() => {
      internals.syncWait = null
    })
  return internals.syncWait
}

/**
 * Returns its argument if it is a cluster. Otherwise throws `ERR_HEARSAY_ARGUMENT`, for example if
 * `Cluster.start` was not awaited.
 */
export function checkedCluster<C extends Pick<Cluster, 'namespace'>>(cluster: C): C {
  if (typeof (cluster as C | null | undefined)?.namespace === 'function') return cluster
  const got = types.isPromise(cluster) ? 'a promise: await Cluster.start()' : show(cluster)
  const text = `the cluster must be one that Cluster.start returned, got ${got}`
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', text)
}
