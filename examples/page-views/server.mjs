// A server that counts page views together with all others, without waiting for them.
import fastify from 'fastify'
import { Cluster } from 'hearsay'
import { counters } from 'hearsay/counters'
import { ready, seeds } from '../processes.mjs'

const cluster = await Cluster.start({ seeds: seeds() })
const views = counters(cluster, 'views')

const app = fastify()
app.get('/pages/:name', ({ params }) => {
  views.add(params.name)
  return `the page ${params.name}`
})
app.get('/views', () => Object.fromEntries(views.entries()))

await app.listen({ host: '127.0.0.1', port: 0 })
ready('http', app.server, cluster)
