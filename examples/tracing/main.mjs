// One HTTP request is traced through a gateway, an order service and a stock service. Run it: node examples/tracing/main.mjs
import { once } from 'node:events'
import { createServer } from 'node:http'
import { json } from 'node:stream/consumers'
import { start, until } from '../processes.mjs'

// Stands in for a tracing backend such as Jaeger or Tempo.
const spans = []
const collector = createServer(async (request, response) => {
  spans.push(await json(request))
  response.end()
}).listen(0, '127.0.0.1')
await once(collector, 'listening')
process.env.COLLECTOR = `http://127.0.0.1:${collector.address().port}`

const stock = await start(new URL('stock.mjs', import.meta.url))
const orders = await start(new URL('orders.mjs', import.meta.url), stock.seed)
const gateway = await start(new URL('gateway.mjs', import.meta.url), stock.seed)

const response = await fetch(`${gateway.url}/orders`, { method: 'POST' })
console.log(await response.text())
await until(
  async () => spans.length,
  (count) => count >= 8,
)

/** Prints the children of a span as a tree. */
function print(parent, indent) {
  for (const span of spans.filter((one) => one.parent === parent).sort((a, b) => a.order - b.order)) {
    console.log(`${indent}${span.name} (${span.kind} in ${span.service})`)
    print(span.id, `${indent}  `)
  }
}
console.log(`${spans.length} spans in ${new Set(spans.map(({ trace }) => trace)).size} trace:`)
print(undefined, '')

await Promise.all([gateway, orders, stock].map((server) => server.kill()))
collector.close()
