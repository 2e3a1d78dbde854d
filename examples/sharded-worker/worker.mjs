// A worker that takes care of an equal share of all feeds. When workers come or go, the shares move.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { Cluster } from 'hearsay'
import { ready, seeds } from '../processes.mjs'

const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))

const feeds = Array.from({ length: 100 }, (_, index) => `feed-${index}`)

const cluster = await Cluster.start({ seeds: seeds() })
const ring = cluster.ring({ filter: { tags: { role: 'worker' } } })

// Every worker divides the same list, so the workers agree without a message.
let assigned = ring.assign(feeds)
ring.on('change', () => {
  assigned = ring.assign(feeds)
})

const polled = new Map()
const timer = setInterval(() => {
  for (const feed of feeds) {
    if (assigned.get(feed) === cluster.self.name)
      polled.set(feed, Date.now()) // here it would be fetched
    else polled.delete(feed)
  }
}, 100)

const server = createServer((_request, response) => response.end(JSON.stringify([...polled.keys()])))
server.listen(0, '127.0.0.1')
await once(server, 'listening')
// A worker is on the ring only while it can do its share.
await cluster.updateTags({ role: 'worker' })

void stopRequested.then(async () => {
  await cluster.updateTags({})
  clearInterval(timer)
  await cluster.shutdown({ server, delayMs: 0 }) // no load balancer sends requests here
  process.exit(0)
})
ready('http', server, cluster)
