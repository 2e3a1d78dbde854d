import {
  type Attributes,
  type Context,
  context,
  diag,
  isSpanContextValid,
  propagation,
  ROOT_CONTEXT,
  type Span,
  SpanKind,
  type SpanOptions,
  type Tracer as SpanSource,
  SpanStatusCode,
  TraceFlags,
  trace,
} from '@opentelemetry/api'
import { type Carrier, decodeCarrier } from '../../common/carrier.ts'
import { attempt } from '../../common/errors.ts'
import type { Operation, Scope, Tracer } from '../../common/tracing.ts'

type Template = (topic: string, namespace: string | undefined) => string | undefined

/** Matches a valid W3C `traceparent` whose sampled flag is not set. */
const UNSAMPLED_TRACEPARENT =
  /^traceparent:00-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f][02468ace]$/m

/** A scope that activates a context without creating a span. */
class ContextScope implements Scope {
  readonly context: Context
  readonly carrier: Carrier | undefined

  constructor(active: Context, carrier?: Carrier) {
    this.context = active
    this.carrier = carrier
  }

  run<T>(fn: () => T): T {
    return context.with(this.context, fn)
  }
}

const ROOT_SCOPE = new ContextScope(ROOT_CONTEXT)

/** A scope that activates a span, and ends it when the operation finishes. */
class SpanScope extends ContextScope {
  readonly #span: Span

  constructor(span: Span, active: Context, carrier?: Carrier) {
    super(active, carrier)
    this.#span = span
  }

  end(failure: { error: unknown } | undefined): void {
    tryOrLog(() => {
      // Omit the error's message, because it can contain keys and payloads.
      if (failure !== undefined) {
        this.#span.setAttribute('error.type', errorType(failure.error))
        this.#span.setStatus({ code: SpanStatusCode.ERROR })
      }
      this.#span.end()
    })
  }
}

/**
 * A trace context that is decoded only when it is first read. This saves work, because most subscribers never
 * read the context of an unsampled broadcast.
 */
class LazyContext implements Context {
  readonly #extract: () => Context
  #extracted: Context | undefined

  constructor(extract: () => Context) {
    this.#extract = extract
  }

  get #context(): Context {
    if (this.#extracted === undefined) {
      // Prevent recursion: a propagator may read the active context, which is this object.
      this.#extracted = ROOT_CONTEXT
      this.#extracted = this.#extract()
    }
    return this.#extracted
  }

  getValue(key: symbol): unknown {
    return this.#context.getValue(key)
  }

  setValue(key: symbol, value: unknown): Context {
    return this.#context.setValue(key, value)
  }

  deleteValue(key: symbol): Context {
    return this.#context.deleteValue(key)
  }
}

/**
 * @internal Creates the spans for one cluster. A broadcast in an unsampled trace gets no span, and only
 * propagates its caller's context.
 */
export class SpanTracer implements Tracer {
  readonly #source: SpanSource
  readonly #template: Template | undefined
  readonly #counts: { malformed: number }
  /**
   * `#lastSent` and `#lastReceived` cache the scope of the last unsampled broadcast in each direction. The
   * broadcasts of one trace come in bursts, so the next broadcast can often reuse the scope.
   */
  #lastSent: ContextScope = ROOT_SCOPE
  #lastReceived: { encoded: string; scope: ContextScope } | undefined

  constructor(source: SpanSource, template: Template | undefined, counts: { malformed: number }) {
    this.#source = source
    this.#template = template
    this.#counts = counts
  }

  call(operation: Operation): Scope | undefined {
    try {
      const parent = context.active()
      const isBroadcast = operation.operation === 'broadcast'
      if (isBroadcast && parent === this.#lastSent.context) return this.#lastSent
      const caller = trace.getSpanContext(parent)
      if (caller === undefined || !isSpanContextValid(caller)) return undefined
      if (isBroadcast && (caller.traceFlags & TraceFlags.SAMPLED) === 0) {
        this.#lastSent = new ContextScope(parent, injectContext(parent))
        return this.#lastSent
      }
      const span = this.#source.startSpan(...this.#describeSpan(operation, true), parent)
      const active = trace.setSpan(parent, span)
      return new SpanScope(span, active, operation.topic === undefined ? undefined : injectContext(active))
    } catch (error) {
      logTracingError(error)
      return undefined
    }
  }

  handle(operation: Operation, encoded: string | undefined): Scope {
    if (encoded === undefined) return ROOT_SCOPE
    const isBroadcast = operation.operation === 'broadcast'
    if (isBroadcast && encoded === this.#lastReceived?.encoded) return this.#lastReceived.scope
    if (isBroadcast && UNSAMPLED_TRACEPARENT.test(encoded)) {
      this.#lastReceived = { encoded, scope: new ContextScope(new LazyContext(() => this.#extract(encoded))) }
      return this.#lastReceived.scope
    }
    const parent = this.#extract(encoded)
    const caller = trace.getSpanContext(parent)
    if (caller === undefined || (isBroadcast && (caller.traceFlags & TraceFlags.SAMPLED) === 0)) {
      return new ContextScope(parent)
    }
    const [name, options] = this.#describeSpan(operation, false)
    if (options.kind === SpanKind.CONSUMER) options.links = [{ context: caller }]
    const span = tryOrLog(() => this.#source.startSpan(name, options, parent))
    return span === undefined ? new ContextScope(parent) : new SpanScope(span, trace.setSpan(parent, span))
  }

  /**
   * Decodes the trace context that the caller sent. If the propagators reject it, counts it as malformed and
   * returns the root context.
   */
  #extract(encoded: string): Context {
    const extracted = tryOrLog(() => {
      const carrier = decodeCarrier(encoded)
      const parent = propagation.extract(ROOT_CONTEXT, carrier)
      const caller = trace.getSpanContext(parent)
      if (caller !== undefined) return isSpanContextValid(caller) ? parent : undefined
      return 'traceparent' in carrier && propagation.fields().includes('traceparent') ? undefined : parent
    })
    if (extracted === undefined) this.#counts.malformed++
    return extracted ?? ROOT_CONTEXT
  }

  /** Returns a span's name, kind and attributes, following the semantic conventions for RPC and messaging. */
  #describeSpan({ operation, self, namespace, topic }: Operation, isCaller: boolean): [string, SpanOptions] {
    if (topic === undefined) return [operation, { kind: SpanKind.INTERNAL }]
    const custom = this.#template && tryOrLog(() => this.#template?.(topic, namespace))
    const template = typeof custom === 'string' ? custom : (namespace ?? topic)
    if (operation === 'request' || operation === 'query') {
      const attributes = { 'rpc.system.name': 'hearsay', 'rpc.method': template }
      return [template, { kind: isCaller ? SpanKind.CLIENT : SpanKind.SERVER, attributes }]
    }
    const name = isCaller ? operation : 'process'
    const attributes: Attributes = {
      'messaging.system': 'hearsay',
      'messaging.operation.name': name,
      'messaging.operation.type': isCaller ? 'send' : 'process',
      'messaging.destination.name': topic,
      'messaging.destination.template': template,
      'messaging.client.id': self,
    }
    return [`${name} ${template}`, { kind: isCaller ? SpanKind.PRODUCER : SpanKind.CONSUMER, attributes }]
  }
}

function injectContext(active: Context): Carrier | undefined {
  return tryOrLog(() => {
    const carrier: Carrier = {}
    // Make the context active before injecting it, for Sentry. Its propagator injects only the active
    // context, and its context manager activates a copy of the context that it is given.
    context.with(active, () => propagation.inject(context.active(), carrier))
    return carrier
  })
}

/** Returns the `error.type` attribute: the error's code, else its name, else the conventions' `_OTHER`. */
function errorType(error: unknown): string {
  const { code, name } =
    attempt(() => ({ code: (error as { code?: unknown }).code, name: (error as Error).name })) ?? {}
  if (typeof code === 'string' || typeof code === 'number') return String(code)
  return typeof name === 'string' ? name : '_OTHER'
}

/**
 * Runs a call into the OpenTelemetry SDK, a propagator or the user's `template` function. Exceptions go to
 * the diagnostic log, so that tracing never fails the traced operation.
 */
function tryOrLog<T>(fn: () => T): T | undefined {
  try {
    return fn()
  } catch (error) {
    logTracingError(error)
    return undefined
  }
}

const logTracingError = (error: unknown): void => diag.error('hearsay: tracing failed', error)
