import type { BatchObservableResult, Meter, Observable } from '@opentelemetry/api'
import { isRunning } from '../../addon/natives.ts'
import type { Cluster } from '../../cluster.ts'
import { attempt } from '../../common/errors.ts'
import { BUCKET_BOUNDS_SECONDS } from '../../common/latencies.ts'
import type { Telemetry } from '../../common/telemetry.ts'
import { queueMicrotask } from '../../common/timers.ts'
import { version } from '../../common/version.ts'
import { type Family, families, type Sample } from '../../operation/metrics/families.ts'
import { HISTOGRAMS } from '../../operation/metrics/histograms.ts'
import { workFamilies } from '../../operation/metrics/work.ts'

/**
 * Converts `hearsay_store_keys` to `hearsay.store_keys`. Drops the suffixes `_seconds` and `_total`, which
 * Prometheus exporters add back.
 */
const toOtelName = (name: string): string => name.replace(/(_seconds)?(_total)?$/, '').replace('_', '.')

const unitOf = (name: string): string => (/_seconds(_total)?$/.test(name) ? 's' : '')

/**
 * @internal Exports the metrics of `cluster.prometheus()` through a meter, until the cluster stops or the
 * returned function is called.
 */
export function exportMetrics(cluster: Cluster, telemetry: Telemetry, meter: Meter): () => void {
  // Several members in one process share the meter, so label each sample with its member.
  const member = { 'hearsay.member': cluster.self.name }
  const read = (): Family[] => [...families(cluster.metrics(), version()), ...workFamilies(cluster)]
  const observables = new Map<string, Observable>()
  for (const { name, help, type } of read()) {
    const make = type === 'counter' ? 'createObservableCounter' : 'createObservableGauge'
    observables.set(name, meter[make](toOtelName(name), { description: help, unit: unitOf(name) }))
  }
  const previous = new Map<string, readonly Sample[]>()

  const observe = (result: BatchObservableResult): void => {
    for (const { name, samples } of attempt(read) ?? []) {
      const observable = observables.get(name)
      if (observable === undefined) continue
      if (/^hearsay_(leader$|(namespace|job|roster)_)/.test(name)) {
        // Report 0 for the previous tasks or namespaces before reporting the current ones. An SDK may
        // otherwise keep repeating the last value of one that is gone.
        for (const { labels } of previous.get(name) ?? [])
          result.observe(observable, 0, { ...labels, ...member })
        previous.set(name, samples)
      }
      for (const { labels, value } of samples) result.observe(observable, value, { ...labels, ...member })
    }
    // The SDK is iterating over its callbacks, and would skip the next one.
    if (!isRunning(cluster)) queueMicrotask(stopObserving)
  }
  const all = [...observables.values()]
  const stopObserving = (): void => meter.removeBatchObservableCallback(observe, all)
  meter.addBatchObservableCallback(observe, all)

  for (const { of, name, help, label } of HISTOGRAMS) {
    const advice = { explicitBucketBoundaries: [...BUCKET_BOUNDS_SECONDS] }
    const histogram = meter.createHistogram(toOtelName(name), { description: help, unit: 's', advice })
    telemetry[of].listener = (seconds, series) => {
      attempt(() => histogram.record(seconds, { [label]: series.name, outcome: series.outcome, ...member }))
    }
  }
  return () => {
    stopObserving()
    for (const { of } of HISTOGRAMS) telemetry[of].listener = undefined
  }
}
