// A service that others find by its tags. Its graceful shutdown loses no request.
import { once } from 'node:events'
import express from 'express'
import { Cluster } from 'hearsay'
import { ready, seeds } from '../processes.mjs'

const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))

const app = express()
app.get('/orders', (_request, response) => response.json({ orders: 3, from: process.pid }))
const server = app.listen(0, '127.0.0.1')
await once(server, 'listening')

const cluster = await Cluster.start({
  seeds: seeds(),
  tags: { role: 'orders', url: `http://127.0.0.1:${server.address().port}` },
})

void stopRequested.then(async () => {
  await cluster.shutdown({ server }) // keeps serving while gateways switch to the other servers
  process.exit(0)
})
ready('http', server, cluster)
