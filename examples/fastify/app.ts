// An order service: unique order numbers, a live feed that resumes on any server, and a report by the leader.
import { Readable } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import fastify, { type FastifyInstance } from 'fastify'
import type { Cluster } from 'hearsay'
import { HearsayEvents } from 'hearsay/pubsub'

interface Order {
  number: number
  item: string
}

/** The types of the shared state. */
export interface Schema {
  state: {
    orders: number
    report: { orders: number; by: string }
  }
}

const REPORT_INTERVAL_MS = 1_000

const orderBody = {
  type: 'object',
  required: ['item'],
  properties: { item: { type: 'string', maxLength: 100 } },
} as const

/** Creates the application. It takes the cluster as an argument, so that a test can pass its own. */
export function buildApp(cluster: Cluster<Schema>): FastifyInstance {
  const app = fastify()
  const events = new HearsayEvents<{ orders: Order }>(cluster)

  app.post<{ Body: { item: string } }>('/orders', { schema: { body: orderBody } }, async ({ body }) => {
    const order: Order = {
      number: await cluster.state.update('orders', (last = 0) => last + 1),
      item: body.item,
    }
    await events.publish('orders', order)
    return order
  })

  async function* feed(lastEventId: string, signal: AbortSignal): AsyncGenerator<string> {
    yield 'retry: 1000\n\n'
    try {
      for await (const [id, order] of events.subscribe('orders', { lastEventId, signal }))
        yield `id: ${id}\ndata: ${JSON.stringify(order)}\n\n`
    } catch (error) {
      // After an AbortError, the response finishes normally and the client resumes from its last ID.
      if (!(error instanceof Error && error.name === 'AbortError')) throw error
    }
  }

  const streams = new Set<AbortController>()
  app.get<{ Headers: { 'last-event-id'?: string } }>('/events', ({ headers }, reply) => {
    const stream = new AbortController()
    streams.add(stream)
    reply.raw.once('close', () => {
      streams.delete(stream)
      stream.abort()
    })
    // A new client starts with the buffered orders of the last minute.
    const body = Readable.from(feed(headers['last-event-id'] ?? '0', stream.signal))
    return reply.type('text/event-stream').header('cache-control', 'no-store').send(body)
  })
  // Streams never finish by themselves, and would delay the shutdown until its timeout.
  app.addHook('preClose', async () => {
    for (const stream of streams) stream.abort()
  })

  const reporter = cluster.lead('reporter', async (lock) => {
    while (!lock.signal.aborted) {
      const report = { orders: cluster.state.get('orders') ?? 0, by: cluster.self.name }
      // The lock fences the write, so a leader that was paused cannot overwrite its successor's report.
      await cluster.state.update('report', () => report, { lock })
      await sleep(REPORT_INTERVAL_MS, undefined, { signal: lock.signal }).catch(() => {})
    }
  })
  app.addHook('onClose', () => reporter.stop())
  app.get('/report', async () => cluster.state.get('report') ?? null)

  app.get('/readyz', (_request, reply) => reply.code(cluster.health().ready ? 200 : 503).send())
  app.get('/healthz', (_request, reply) => reply.code(cluster.health().live ? 200 : 503).send())
  return app
}
