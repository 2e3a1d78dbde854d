// One process of `npm run bench -- tracing`. It answers each command of its parent.

import { setImmediate } from 'node:timers/promises'
import { context, ROOT_CONTEXT, TraceFlags, trace } from '@opentelemetry/api'
import { RandomIdGenerator } from '@opentelemetry/sdk-trace'
import { answer } from '../../__test__/support/calls.mjs'
import { startTracingSdk } from '../../__test__/support/tracing-sdk.mjs'

startTracingSdk()
const ids = new RandomIdGenerator()
const PAYLOAD = 'x'.repeat(98)

let cluster
let uninstrument
let heard = 0
let began
/** The number of broadcasts that `used` waits for, and what ends that wait. */
let awaited

/** The context of a new trace, as an HTTP server would activate it. */
function contextOf(kind) {
  if (kind === undefined) return ROOT_CONTEXT
  const traceFlags = kind === 'sampled' ? TraceFlags.SAMPLED : TraceFlags.NONE
  return trace.setSpanContext(ROOT_CONTEXT, {
    traceId: ids.generateTraceId(),
    spanId: ids.generateSpanId(),
    traceFlags,
  })
}

answer({
  async start({ entry, name, seeds }) {
    const { Cluster } = await import(entry)
    cluster = await Cluster.start({ name, seeds })
    cluster.subscribe('news', () => {
      if (++heard === awaited?.count) awaited.resolve()
    })
    cluster.respond('echo', (payload) => payload)
    return cluster.self.address
  },
  async prepare({ isInstrumented }) {
    await cluster.waitFor({ members: 3 })
    uninstrument?.()
    if (isInstrumented) {
      const { instrument } = await import('../../dist/integrations/opentelemetry.js')
      uninstrument = instrument(cluster)
    }
    heard = 0
    awaited = undefined
    began = process.cpuUsage()
  },
  async run({ kind, turns, each, trace: sampling }) {
    const request = () => cluster.request('b', 'echo', PAYLOAD)
    const broadcast = () => {
      for (let n = 0; n < each; n++) cluster.broadcast('news', PAYLOAD)
      return setImmediate()
    }
    for (let turn = 0; turn < turns; turn++) {
      await context.with(contextOf(sampling), kind === 'request' ? request : broadcast)
    }
  },
  async used(broadcasts) {
    if (heard < broadcasts) {
      await new Promise((resolve) => {
        awaited = { count: broadcasts, resolve }
      })
    }
    const { user, system } = process.cpuUsage(began)
    return user + system
  },
})
