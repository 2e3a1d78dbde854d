// A service that others find by its tags. When it is asked to end, no request is lost.
import { once } from 'node:events'
import express from 'express'
import { Cluster } from 'hearsay'
import { ready, seeds } from '../processes.mjs'

const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))

const app = express()
app.get('/orders', (_request, response) => response.json({ orders: 3, from: cluster.self.name }))
const server = app.listen(0, '127.0.0.1')
await once(server, 'listening')

const cluster = await Cluster.start({
  seeds: seeds(),
  tags: { role: 'orders', url: `http://127.0.0.1:${server.address().port}` },
})

void stopRequested.then(async () => {
  await cluster.shutdown({ server, delayMs: 1_000 }) // gateways now prefer the other servers
  process.exit(0)
})
ready('http', server, cluster)
