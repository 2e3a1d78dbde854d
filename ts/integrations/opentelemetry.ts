/**
 * OpenTelemetry: distributed tracing across members, and a member's metrics.
 *
 * @packageDocumentation
 */

import { context, metrics, ROOT_CONTEXT, trace } from '@opentelemetry/api'
import { type ClusterSource, checkedCluster } from '../any-cluster.ts'
import type { Cluster } from '../cluster.ts'
import { callable, object } from '../common/check.ts'
import { HearsayError } from '../common/errors.ts'
import type { SchemaShape } from '../common/schema.ts'
import { checkVersion } from '../common/supported.ts'
import { setLeaveTrace } from '../common/untraced.ts'
import { version } from '../common/version.ts'
import { FirstUse } from '../first-use.ts'
import { internalsOf } from '../internals.ts'
import { exportMetrics } from './opentelemetry/metrics.ts'
import { SpanTracer } from './opentelemetry/spans.ts'

const instrumentOptions = object({ template: callable })

/** Options of {@link instrument}. */
export interface InstrumentOptions {
  /**
   * Maps a topic to its name in spans, so that IDs in topics do not create unbounded span names.
   *
   * By default, and if it returns `undefined` or throws, spans use the namespace's name or else the topic.
   */
  template?: ((topic: string, namespace: string | undefined) => string | undefined) | undefined
}

/**
 * Traces a member's calls and handlers and exports its metrics, until you call the returned function.
 *
 * It uses the global tracer provider, meter provider and propagators, so start the SDK first.
 *
 * A broadcast in an unsampled trace creates no span, but carries the context. A context that does not fit loses
 * its baggage first. The event `lagged` counts a lost broadcast's context as further messages.
 *
 * @throws `ERR_HEARSAY_ARGUMENT` if an argument is invalid or the cluster is already instrumented, or
 * `ERR_HEARSAY_VERSION` if `@opentelemetry/api` is older than 1.9.
 * @example
 * ```ts
 * import { instrument } from 'hearsay/opentelemetry'
 *
 * instrument(cluster, { template: (topic) => topic.replace(/\d+/g, '{id}') })
 * ```
 */
export function instrument<S extends SchemaShape>(
  cluster: ClusterSource<Cluster<S>>,
  options?: InstrumentOptions,
): () => void {
  checkVersion('@opentelemetry/api')
  if (typeof cluster === 'function') {
    instrumentOptions(options ?? {}, 'instrument')
    return new FirstUse(cluster, (started: Cluster<S>) => started).listen(
      (started) => instrument(started, options),
      false,
    )
  }
  const { telemetry } = internalsOf(checkedCluster(cluster))
  instrumentOptions(options ?? {}, 'instrument')
  if (telemetry === undefined) {
    const text = 'instrument needs a cluster from the same version of hearsay'
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', text)
  }
  const { tracing } = telemetry
  if (tracing.tracer !== undefined) {
    const text = 'this cluster is already instrumented; first call the function that instrument returned'
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', text)
  }
  const meter = metrics.getMeter('hearsay', version())
  const stopMetrics = exportMetrics(cluster as unknown as Cluster, telemetry, meter)
  const tracer = new SpanTracer(trace.getTracer('hearsay', version()), options?.template, tracing.counts)
  tracing.tracer = tracer
  setLeaveTrace((act) => context.with(ROOT_CONTEXT, act))
  return () => {
    if (tracing.tracer !== tracer) return
    tracing.tracer = undefined
    stopMetrics()
  }
}
