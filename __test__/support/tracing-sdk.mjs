// @ts-check
import { context, propagation, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import { CompositePropagator, W3CBaggagePropagator, W3CTraceContextPropagator } from '@opentelemetry/core'
import { SimpleSpanProcessor, TracerProvider } from '@opentelemetry/sdk-trace'

/**
 * Registers a global tracer provider, context manager and propagator, as an application's OpenTelemetry SDK does.
 *
 * @param {import('@opentelemetry/sdk-trace').SpanExporter} [exporter] receives each span when it ends
 */
export function startTracingSdk(exporter) {
  const spanProcessors = exporter === undefined ? [] : [new SimpleSpanProcessor({ exporter })]
  const propagators = [new W3CTraceContextPropagator(), new W3CBaggagePropagator()]
  trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors }))
  context.setGlobalContextManager(new AsyncLocalStorageContextManager())
  propagation.setGlobalPropagator(new CompositePropagator({ propagators }))
}
