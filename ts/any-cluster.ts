import type { EventEmitter } from 'node:events'
import { types } from 'node:util'
import type { Cluster } from './cluster.ts'
import { show } from './common/check.ts'
import { attempt, codeOf, HearsayError, messageOf } from './common/errors.ts'
import { callAddonOf, fallbacksOf, internalsOf, roundTripsOf } from './internals.ts'
import type { ClusterEvents } from './members/events.ts'
import type { State } from './state/state.ts'

/** A `Cluster` with any schema, reduced to the methods that integrations use. */
export type AnyCluster = Pick<Cluster, 'member' | 'members' | 'namespace' | 'ring' | 'self'> &
  Pick<EventEmitter<ClusterEvents>, 'on' | 'off'>

/**
 * A running cluster, or a function that an integration calls at its first use to get one, such as the result
 * of `lazyCluster`.
 */
export type ClusterSource<C = AnyCluster> = C | (() => C | Promise<C>)

/** How long {@link spreadToAll} waits on a LAN for the other members to acknowledge a write. */
const REPLICATION_TIMEOUT_MS = 500

/**
 * @internal How long integrations wait for a write to replicate. The write may be relayed before it is
 * acknowledged.
 */
export const replicationTimeoutMs = (cluster: object, lanMs: number = REPLICATION_TIMEOUT_MS): number =>
  roundTripsOf(cluster).timeoutMs(lanMs, { trips: 2 })

/**
 * @internal Waits until a write to `key` has replicated to all alive members, because the client's next
 * request may go to any of them. `version` defaults to the newest local write. Never rejects: after the
 * timeout, replication continues in the background.
 */
export async function spreadToAll(
  cluster: Pick<AnyCluster, 'members' | 'self'>,
  state: State,
  key: string,
  version?: string,
): Promise<void> {
  const others = callAddonOf(cluster, (addon) => addon.alivePeers())
  if (others === 0) return
  await state.spread(key, { version, others, timeoutMs: replicationTimeoutMs(cluster) }).catch((error) => {
    if (codeOf(error) === 'ERR_HEARSAY_TIMEOUT') fallbacksOf(cluster).record('replication')
  })
}

/**
 * @internal Waits without a timeout until the member has joined and received the state. Rejects if it stops
 * first.
 */
export function untilReady(cluster: Pick<Cluster, 'ready'>): Promise<void> {
  return retryOnTimeout(() => cluster.ready())
}

async function retryOnTimeout(wait: () => Promise<void> | undefined): Promise<void> {
  for (;;) {
    try {
      return await wait()
    } catch (error) {
      if (codeOf(error) !== 'ERR_HEARSAY_TIMEOUT') throw error
    }
  }
}

/** How long a call of an integration waits for a joining member to receive the state. */
const INITIAL_SYNC_TIMEOUT_MS = 30_000

/**
 * @internal Returns a promise that resolves when a joining member has received the state, or undefined if
 * there is nothing to wait for. Integrations wait because a value that has not arrived yet would look
 * deleted.
 *
 * The promise rejects with `ERR_HEARSAY_TIMEOUT` if the state is still arriving after the timeout. If the rest
 * cannot arrive, for example because the store is too small, integrations continue without it.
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
    // A member that gave up while it was alone waits again once it has found the cluster.
    if (internals.syncAbandoned !== undefined && !(internals.syncAbandoned.wasAlone && size > 1)) {
      internals.fallbacks.record('initialSync')
      return undefined
    }
  } catch {
    // The member has stopped, which the caller's next call will report.
    return undefined
  }
  const wait = waitForState(full).finally(() => {
    internals.syncWait = undefined
  })
  // Some callers only test whether there is a wait.
  wait.catch(() => {})
  internals.syncWait = wait
  return wait
}

async function waitForState(cluster: Cluster): Promise<void> {
  const internals = internalsOf(cluster)
  try {
    await cluster.ready({ timeoutMs: INITIAL_SYNC_TIMEOUT_MS })
  } catch (error) {
    if (codeOf(error) !== 'ERR_HEARSAY_TIMEOUT') return
    const wasAlone = cluster.size === 1
    const hasAllThatFits = attempt(() => internals.native?.mayLock()) === true
    const hasLostSource = cluster.health().problems.some(({ code }) => code === 'state-incomplete')
    if (!wasAlone && !hasAllThatFits && !hasLostSource) {
      const text = `this server is still receiving the shared state, so nothing was read or written (${messageOf(error)})`
      const remedy = 'Retry, and send it traffic only once `health().ready` is true.'
      throw new HearsayError('ERR_HEARSAY_TIMEOUT', `${text}. ${remedy}`)
    }
    internals.syncAbandoned = { wasAlone }
    internals.fallbacks.record('initialSync')
    process.emitWarning(
      `integrations continue with a state that may be incomplete: ${messageOf(error)}`,
      'HearsayWarning',
    )
  }
}

/** @internal Like {@link untilSynced}, but waits for as long as the state is arriving. For start-up code. */
export function untilSyncEnds(cluster: AnyCluster): Promise<void> {
  return retryOnTimeout(() => untilSynced(cluster))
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
