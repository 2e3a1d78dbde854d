// A gateway that passes requests to the members with the tag `role: orders`.
import { once } from 'node:events'
import express from 'express'
import { Cluster } from 'hearsay'
import { ready, seeds } from '../processes.mjs'

const cluster = await Cluster.start({ seeds: seeds(), tags: { role: 'gateway' } })

const app = express()
app.get('/orders', async (_request, response) => {
  for (const { tags } of cluster.discover({ tags: { role: 'orders' } }).slice(0, 2)) {
    try {
      const answer = await fetch(`${tags.url}/orders`, { signal: AbortSignal.timeout(5_000) })
      return response.status(answer.status).send(await answer.text())
    } catch {
      // The server has crashed or hangs, which is not detected yet. Retry only requests that are safe to repeat.
    }
  }
  return response.status(503).send('no server for orders')
})

const server = app.listen(0, '127.0.0.1')
await once(server, 'listening')
ready('http', server, cluster)
