// `POST /v1/restore`, which writes the entries of a backup to any namespace.
//
// Each entry becomes an ordinary write: a default loses its low rank, and a short-lived key can leave a tombstone for
// a day. Only this member's limits are checked in advance, although the state must fit into every member.

import { writeIgnoringQuotas } from '../../addon/natives.ts'
import { isBacklogged } from '../../addon/written.ts'
import { argument, boolean, checkKey, integer, object, only, string } from '../../common/check.ts'
import { COUNTERS_NAMESPACE_PREFIX, isPeriod, isSum } from '../../common/counter-layout.ts'
import { callAddon } from '../../common/errors.ts'
import { epochMs } from '../../common/timers.ts'
import { TTL_MAX_MS } from '../../common/ttl.ts'
import { internalsOf } from '../../internals.ts'
import type { NativeCluster } from '../../native.ts'
import { hostOf, State, type StateHost } from '../../state/state.ts'
import { SPACES } from '../../state/watchers.ts'
import { checkSynced, flushBuffers, replicationWarnings } from './backup.ts'
import type { RestoreAnswer, RestoreResult, StoreSpace } from './backup-format.ts'
import { parseBatch, waitForBacklog, withEntryIndexInErrors } from './batch.ts'
import type { RouteCall } from './call.ts'
import { HttpError } from './reply.ts'
import { confirmFlushed, confirmReplicated } from './restore-confirm.ts'
import { type CurrentValues, planCounter, planValue, type RestorePlan } from './restore-plan.ts'

/** A plan, and the key prefix of its namespace. */
interface PlannedEntry {
  readonly plan: RestorePlan
  readonly space: string
}

const entryShape = object({
  namespace: string,
  key: string,
  base64: string,
  expiresAt: integer(1),
  sum: only<string>('a decimal integer in a string', isSum),
  period: only<number>('an integer', isPeriod),
})

/** Returns a function that validates and plans the entries of one request. */
function createPlanner(host: StateHost): (entry: unknown) => PlannedEntry {
  const views = new Map<string, CurrentValues>()
  const counters = new Set<string>()
  return (entry) => {
    const { namespace, key, base64, expiresAt, sum, period } = argument(entryShape, entry, 'entry')
    checkKey(key)
    const space = namespace === undefined ? '' : `${SPACES}${namespace}\0`
    const current = views.getOrInsertComputed(
      space,
      () => new State({ ...host, space, codec: 'bytes' }) as CurrentValues,
    )
    if (sum === undefined) {
      const bytes = Buffer.from(base64 ?? '', 'base64')
      if (bytes.toString('base64') !== base64) throw new HttpError(400, 'base64 must be a string of base64')
      const ttlMs =
        expiresAt === undefined ? Number.POSITIVE_INFINITY : Math.min(expiresAt - epochMs(), TTL_MAX_MS)
      return { space, plan: planValue(current, namespace, { key, bytes, ttlMs }) }
    }
    if (
      !namespace?.startsWith(COUNTERS_NAMESPACE_PREFIX) ||
      period === undefined ||
      key === '' ||
      key.includes('\0')
    )
      throw new HttpError(400, 'sum needs a namespace counters/NAME, the key of a counter and a period')
    // Both entries would add their difference to the same previous value.
    if (counters.has(space + key)) throw new HttpError(400, 'this counter occurs twice')
    counters.add(space + key)
    return { space, plan: planCounter(current, { namespace, key, sum, period }) }
  }
}

/** Returns by how much a plan grows the store. Throws if its key or value exceeds a limit. */
function measure(native: NativeCluster, { space, plan: { write } }: PlannedEntry): StoreSpace {
  if (write === undefined) return { entries: 0, bytes: 0 }
  const key = space + write.key
  native.checkWrite(key, write.bytes.length)
  const before = native.storedBytes(key)
  return {
    entries: before === null ? 1 : 0,
    bytes: Buffer.byteLength(key) + write.bytes.length - (before ?? 0),
  }
}

/** Carries out the plans. Returns the keys to confirm, the bytes written, and the last backlogged key. */
function apply(
  native: NativeCluster,
  plans: readonly PlannedEntry[],
): { keys: string[]; bytes: number; backlogged?: string } {
  const applied: ReturnType<typeof apply> = { keys: [], bytes: 0 }
  for (const [index, { space, plan }] of plans.entries()) {
    const { write, remove, dependsOn = [] } = plan
    for (const key of dependsOn) applied.keys.push(space + key)
    if (write === undefined) continue
    const [key, ttlMs] = [space + write.key, Number.isFinite(write.ttlMs) ? write.ttlMs : undefined]
    withEntryIndexInErrors(index, () => {
      const written = callAddon(native, (n) => n.setBytes(key, write.bytes, ttlMs))
      if (isBacklogged(written)) applied.backlogged = key
      if (remove !== undefined && callAddon(native, (n) => n.delete(space + remove)))
        applied.keys.push(space + remove)
    })
    applied.keys.push(key)
    applied.bytes += write.bytes.length
  }
  return applied
}

/** Validates a batch of entries, writes them unless the request is a dry run, and reports what changes. */
export async function restore(call: RouteCall): Promise<RestoreAnswer> {
  const { cluster, body } = call
  const host = hostOf(call.state)
  const native = host.native()
  const replicate = argument(boolean, body.replicate ?? false, 'replicate')
  const flush = argument(boolean, body.flush ?? false, 'flush')
  checkSynced(cluster, native, 'restore')
  // A counter's current value includes this member's buffered additions.
  flushBuffers(cluster)
  const planEntry = createPlanner(host)
  const results: RestoreResult[] = []
  const { entries, dryRun } = parseBatch(call, (entry) => {
    const planned = planEntry(entry)
    // Spreading these objects would cost more than writing the entry.
    const { action, reason, previous } = planned.plan
    const { entries, bytes } = callAddon(native, (n) => measure(n, planned))
    results.push({ action, reason, previous, entries, bytes })
    return planned
  })
  const warnings = replicationWarnings(cluster)
  const unconfirmed: string[] = []
  if (!dryRun) {
    // Bypass namespace quotas, as replication does, because the original cluster accepted these entries.
    const { keys, bytes, backlogged } = writeIgnoringQuotas(cluster, () => apply(native, entries))
    if (replicate) unconfirmed.push(...(await confirmReplicated(cluster, host, keys, bytes)))
    else await waitForBacklog(host, backlogged)
  }
  if (!dryRun && flush) {
    const flushed = await confirmFlushed(cluster)
    warnings.push(...flushed.warnings)
    unconfirmed.push(...flushed.unconfirmed)
  }
  const [freeEntries = 0, freeBytes = 0] = callAddon(native, (n) => n.freeSpace())
  return {
    written: dryRun ? 0 : entries.filter(({ plan }) => plan.write !== undefined).length,
    expired: dryRun ? 0 : entries.filter(({ plan }) => plan.action === 'expired').length,
    stored: cluster.metrics().store.keys,
    cluster: internalsOf(cluster).label ?? '',
    free: { entries: freeEntries, bytes: freeBytes },
    results,
    warnings,
    unconfirmed,
  }
}
