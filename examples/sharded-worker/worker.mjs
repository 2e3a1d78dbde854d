// A worker that polls an equal share of all feeds. When workers come or go, the shares move.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { Cluster } from 'hearsay'
import { ready, seeds } from '../processes.mjs'

const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))

const feeds = Array.from({ length: 100 }, (_, index) => `feed-${index}`)

const cluster = await Cluster.start({ seeds: seeds() })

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
  await job.stop() // hands each feed over when its function has returned
  await cluster.shutdown({ server, delayMs: 0 }) // no load balancer sends requests here
  process.exit(0)
})
ready('http', server, cluster)
