// Turns an HTTP request into a request to any order service.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { SpanKind, trace } from '@opentelemetry/api'
import { ready } from '../processes.mjs'
import { startService } from './service.mjs'

const cluster = await startService('gateway')
await cluster.ready({ members: 3 })
const tracer = trace.getTracer('gateway')

// With @opentelemetry/instrumentation-http, this span is made for you.
const server = createServer((_request, response) =>
  tracer.startActiveSpan('POST /orders', { kind: SpanKind.SERVER }, async (span) => {
    try {
      response.end(await cluster.request({ tags: { service: 'orders' } }, 'place-order', { item: 'book' }))
    } catch (error) {
      response.writeHead(502).end(error.cause?.code ?? error.code)
    } finally {
      span.end()
    }
  }),
).listen(0, '127.0.0.1')
await once(server, 'listening')
ready('http', server, cluster)
