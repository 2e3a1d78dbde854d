// A shop server. Orders on all servers get unique numbers, and no item is sold twice.
import fastify from 'fastify'
import { Cluster } from 'hearsay'
import { ready, seeds } from '../processes.mjs'

const cluster = await Cluster.start({ seeds: seeds() })
class SoldOut extends Error {}

const app = fastify()
app.put('/stock/:item', ({ params, query }) =>
  cluster.state.update(`stock/${params.item}`, (left = 0) => left + Number(query.add)),
)
app.post('/orders/:item', async ({ params }, reply) => {
  try {
    await cluster.state.update(`stock/${params.item}`, (left = 0) => {
      if (left === 0) throw new SoldOut() // compare-and-set: the value stays
      return left - 1
    })
  } catch (error) {
    if (error instanceof SoldOut) return reply.code(409).send('sold out')
    throw error // do not retry blindly: with error.mayHaveRun the item may have been taken
  }
  return cluster.state.update('orders', (last = 0) => last + 1) // INCR
})

await app.listen({ host: '127.0.0.1', port: 0 })
ready('http', app.server, cluster)
