// `instrument` beside the code that an application would write instead, with the OpenTelemetry SDK and no exporter.
import { ok, strictEqual } from 'node:assert'
import { context, metrics, propagation, ROOT_CONTEXT, SpanKind, trace } from '@opentelemetry/api'
import { MeterProvider, MetricReader } from '@opentelemetry/sdk-metrics'
import { startTracingSdk } from '../../__test__/support/tracing-sdk.mjs'
import type { Cluster } from '../../ts/index.ts'
import { instrument } from './library.ts'
import type { Contender, Resources, Task } from './measure.ts'
import { callEach, startMember, startMembers, times } from './setup.ts'

const TEXT = 'x'.repeat(100)
const SCRAPES = 100

type Echo = () => Promise<unknown>
type Pair = [client: Cluster, server: Cluster]

/** Registers a tracer provider until the task ends, so that it affects no other task. */
function startTracing(resources: Resources): void {
  resources.add(startTracingSdk(), () => {
    for (const api of [trace, context, propagation]) api.disable()
  })
}

/** Runs `work` in a new span below the active context. */
const inSpan = <T>(kind: SpanKind, work: () => T): Promise<Awaited<T>> =>
  trace.getTracer('benchmark').startActiveSpan('echo', { kind }, async (span): Promise<Awaited<T>> => {
    const result = await work()
    span.end()
    return result
  })

function instrumentedEcho([client, server]: Pair): Echo {
  for (const member of [client, server]) instrument(member)
  server.respond('echo', (text) => text)
  return () => client.request(server.self.name, 'echo', TEXT)
}

/** Creates a client span and a server span itself, and sends the trace context in the payload. */
function manualEcho([client, server]: Pair): Echo {
  server.respond('echo', (payload) => {
    const { carrier, text } = payload as { carrier: object; text: string }
    return context.with(propagation.extract(ROOT_CONTEXT, carrier), () => inSpan(SpanKind.SERVER, () => text))
  })
  return () =>
    inSpan(SpanKind.CLIENT, () => {
      const carrier = {}
      propagation.inject(context.active(), carrier)
      return client.request(server.self.name, 'echo', { carrier, text: TEXT })
    })
}

const tracedRequests: Task = {
  title: 'OpenTelemetry: N requests in sampled traces',
  baseline: 'manual spans',
  size: 300,
  async open(size, resources) {
    startTracing(resources)
    const open = async (echoOf: (members: Pair) => Echo): Promise<Contender> => {
      const echo = echoOf((await startMembers(resources, 2)) as Pair)
      const call = async (): Promise<void> => strictEqual(await inSpan(SpanKind.INTERNAL, echo), TEXT)
      return { run: () => callEach([echo], size, call) }
    }
    return [await open(instrumentedEcho), await open(manualEcho)]
  },
}

class OnDemandReader extends MetricReader {
  protected async onForceFlush(): Promise<void> {}
  protected async onShutdown(): Promise<void> {}
}

const collections: Task = {
  title: `OpenTelemetry: ${SCRAPES} collections of metrics with N keys`,
  baseline: 'prometheus()',
  size: 10_000,
  async open(size, resources) {
    const reader = new OnDemandReader()
    const provider = resources.add(new MeterProvider({ readers: [reader] }), () => metrics.disable())
    metrics.setGlobalMeterProvider(provider)
    const member = await startMember(resources)
    instrument(member)
    await times(size, (id) => member.state.set(`user/${id}`, TEXT))
    const collect = async (): Promise<void> =>
      ok((await reader.collect()).resourceMetrics.scopeMetrics[0]?.metrics.length)
    return [{ run: () => times(SCRAPES, collect) }, { run: () => times(SCRAPES, () => member.prometheus()) }]
  },
}

export const TASKS: Record<string, Task> = {
  'opentelemetry-traces': tracedRequests,
  'opentelemetry-metrics': collections,
}
