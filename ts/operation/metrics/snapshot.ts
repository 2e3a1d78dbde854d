import { attachedCaches } from '../../common/attached.ts'
import { droppedBy } from '../../common/dropped.ts'
import { attempt } from '../../common/errors.ts'
import { malformedIn } from '../../common/malformed.ts'
import type { Telemetry } from '../../common/telemetry.ts'
import { blockedMs } from '../../health/blocked.ts'
import type { Health } from '../../health/health.ts'
import { countByCode } from '../../health/problem-texts.ts'
import { fallbacksOf } from '../../internals.ts'
import type { NativeCluster } from '../../native.ts'
import type { Metrics } from './metrics.ts'

/** Maximum namespaces whose size is reported separately. */
const NAMESPACE_SERIES_MAX = 64
const OTHER_NAMESPACES = 'hearsay/other'

function namespaceSizes(addon: NativeCluster): Metrics['namespaces'] {
  const sizes = new Map<string, Metrics['namespaces'][string]>()
  const usage = attempt(() => addon.usageByNamespace()) ?? []
  for (const [rank, { namespace, keys, tombstones, bytes }] of usage
    .sort((a, b) => b.bytes - a.bytes)
    .entries()) {
    const name = namespace === undefined ? '' : rank < NAMESPACE_SERIES_MAX ? namespace : OTHER_NAMESPACES
    const sum = sizes.getOrInsertComputed(name, () => ({ keys: 0, tombstones: 0, bytes: 0 }))
    sum.keys += keys
    sum.tombstones += tombstones
    sum.bytes += bytes
  }
  return Object.fromEntries(sizes)
}

/** The metrics that are counted in JavaScript instead of the addon. */
export interface JavaScriptMetrics extends Pick<Metrics, 'failures' | 'malformed' | 'locks' | 'leaders'> {
  /**
   * How many of this member's broadcasts were delivered to its own subscribers. The addon does not see these
   * deliveries.
   */
  ownDelivered: number
}

/** Builds `cluster.metrics()` by merging the addon's counters with those that are kept in JavaScript. */
export function snapshot(
  cluster: { health(): Health },
  addon: NativeCluster,
  telemetry: Telemetry,
  { ownDelivered, malformed, ...counted }: JavaScriptMetrics,
): Metrics {
  const [waiting = 0, dropped = 0] = addon.eventCounts()
  const native = addon.metrics() as unknown as Metrics
  const { healthy, problems } = cluster.health()
  return {
    ...native,
    ...counted,
    talk: { ...native.talk, broadcastsDelivered: native.talk.broadcastsDelivered + ownDelivered },
    dropped: { ...native.dropped, ...droppedBy(cluster) },
    namespaces: namespaceSizes(addon),
    fallbacks: fallbacksOf(cluster).counts(),
    events: { waiting, dropped },
    js: { blockedMs: blockedMs() },
    malformed: { ...malformed, 'hearsay/operator': malformedIn(cluster) ?? 0 },
    caches: Object.fromEntries(attachedCaches(cluster).map((part) => [part.name, part.metrics()])),
    tracing: { ...telemetry.tracing.counts },
    healthy: healthy ? 1 : 0,
    problems: countByCode(problems),
  }
}
