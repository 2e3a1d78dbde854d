import assert from 'node:assert/strict'
import { listing } from '../listing.mjs'

export default {
  checks: "a responder on another server runs in its caller's trace",
  files: {
    'server.mjs': `import { context, propagation, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import { W3CTraceContextPropagator } from '@opentelemetry/core'
import { TracerProvider } from '@opentelemetry/sdk-trace'
import { serve } from './agent.mjs'
trace.setGlobalTracerProvider(new TracerProvider())
context.setGlobalContextManager(new AsyncLocalStorageContextManager())
propagation.setGlobalPropagator(new W3CTraceContextPropagator())
const seeds = process.env.HEARSAY_SEEDS?.split(',')
${listing('production/tracing.md', 'instrument(cluster)')}
const traceId = () => trace.getActiveSpan()?.spanContext().traceId
cluster.respond('trace', traceId)
serve(cluster, {
  name: () => cluster.self.name,
  traced: (member) => trace.getTracer('test').startActiveSpan('call', async () => [traceId(), await cluster.request(member, 'trace', null)]),
})`,
  },
  run: (fleet) =>
    fleet.disrupt(async () => {
      const target = await fleet.pick().call('name')
      for (const [caller, responder] of await fleet.each((server) => server.call('traced', target))) {
        assert.match(caller, /^(?!0+$)[\da-f]{32}$/)
        assert.equal(responder, caller)
      }
    }),
}
