import { BUCKET_BOUNDS_SECONDS, type Series } from '../../common/latencies.ts'
import type { Telemetry } from '../../common/telemetry.ts'
import type { Family, Sample } from './families.ts'

/**
 * Describes how a latency histogram is exported. `of` is the field of `Telemetry` that holds the data, and
 * `label` is the Prometheus label for the topic or namespace.
 */
interface Histogram {
  readonly of: 'requests' | 'lockWaits' | 'updates' | 'spreads'
  readonly name: string
  readonly help: string
  readonly label: string
}

/** The latency histograms of a member. */
export const HISTOGRAMS: readonly Histogram[] = [
  {
    of: 'requests',
    name: 'hearsay_request_duration_seconds',
    help: 'Time from the call of request until it resolved or rejected.',
    label: 'topic',
  },
  {
    of: 'lockWaits',
    name: 'hearsay_lock_wait_seconds',
    help: 'Time from the call of lock until the lock was granted or the call rejected.',
    label: 'space',
  },
  {
    of: 'updates',
    name: 'hearsay_update_duration_seconds',
    help: 'Time from the call of update until it resolved or rejected.',
    label: 'space',
  },
  {
    of: 'spreads',
    name: 'hearsay_spread_duration_seconds',
    help: 'Time from the call of spread until it resolved or rejected.',
    label: 'space',
  },
]

function samplesOf(label: string, { name, outcome, counts, sum }: Series): Sample[] {
  const labels = { [label]: name, outcome }
  let total = 0
  const buckets = counts.map((count, at): Sample => {
    total += count
    return {
      suffix: '_bucket',
      labels: { ...labels, le: String(BUCKET_BOUNDS_SECONDS[at] ?? '+Inf') },
      value: total,
    }
  })
  return [...buckets, { suffix: '_sum', labels, value: sum }, { suffix: '_count', labels, value: total }]
}

/** The latency histograms of a member as Prometheus families. */
export function histograms(telemetry: Telemetry): Family[] {
  return HISTOGRAMS.map(({ of, name, help, label }) => {
    const samples = telemetry[of].all().flatMap((series) => samplesOf(label, series))
    return { name, help, type: 'histogram', samples }
  })
}
