// What the three services share: the OpenTelemetry SDK, and an instrumented member.
import { context, propagation, SpanKind, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import { W3CTraceContextPropagator } from '@opentelemetry/core'
import { TracerProvider } from '@opentelemetry/sdk-trace'
import { Cluster } from 'hearsay'
import { instrument } from 'hearsay/opentelemetry'
import { seeds } from '../processes.mjs'

/** Starts the SDK, then the member of a service. */
export async function startService(service) {
  trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [toCollector(service)] }))
  context.setGlobalContextManager(new AsyncLocalStorageContextManager())
  propagation.setGlobalPropagator(new W3CTraceContextPropagator())
  const cluster = await Cluster.start({ seeds: seeds(), tags: { service } })
  instrument(cluster)
  return cluster
}

/** Tells main.mjs that a service without an HTTP server is ready. It exits with the example. */
export function announce(cluster) {
  process.once('disconnect', () => process.exit())
  process.send?.({ seed: cluster.self.address })
}

/** Posts each span to main.mjs. In production, use a BatchSpanProcessor with an OTLP exporter. */
function toCollector(service) {
  let order = 0
  return {
    onStart() {},
    onEnd(span) {
      const { traceId: trace, spanId: id } = span.spanContext()
      const [parent, kind] = [span.parentSpanContext?.spanId, SpanKind[span.kind].toLowerCase()]
      const body = JSON.stringify({ service, trace, id, parent, kind, name: span.name, order: order++ })
      fetch(process.env.COLLECTOR, { method: 'POST', body }).catch(console.error)
    },
    async forceFlush() {},
    async shutdown() {},
  }
}
