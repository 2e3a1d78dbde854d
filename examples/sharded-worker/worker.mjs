// A worker that polls an equal share of all feeds. When workers come or go, the shares move.
// Run one: ADMIN_PORT=7947 BIND=127.0.0.1:7001 SEEDS=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 node worker.mjs
import { once } from 'node:events'
import { createServer } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { Cluster } from 'hearsay'
import { ready, seeds } from '../processes.mjs'

const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))

const feeds = Array.from({ length: 100 }, (_, index) => `feed-${index}`)

const cluster = await Cluster.start({ bind: process.env.BIND, seeds: seeds() })
// The live page, /metrics, /readyz and the API of the `hearsay` command.
if (process.env.ADMIN_PORT) await cluster.listen({ port: Number(process.env.ADMIN_PORT) })

const job = cluster.leadEach('feeds', feeds, async (_feed, { signal }) => {
  while (!signal.aborted) {
    // Fetch the feed here, and store it with the lock's fencing `token`.
    await sleep(1_000, undefined, { signal })
  }
})

const server = createServer((_request, response) => response.end(JSON.stringify(job.keys)))
server.listen(0, '127.0.0.1')
await once(server, 'listening')

void stopRequested.then(async () => {
  // This hands each feed over when its function has returned.
  await cluster.shutdown({ server, delayMs: 0 }) // no load balancer sends requests here
  process.exit(0)
})
ready('http', server, cluster)
