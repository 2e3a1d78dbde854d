// Places an order under a lock. No code here mentions tracing.
import { announce, startService } from './service.mjs'

const cluster = await startService('orders')

cluster.respond('place-order', ({ item }) =>
  cluster.lock(`item:${item}`, async () => {
    const left = await cluster.request({ tags: { service: 'stock' } }, 'reserve', { item })
    cluster.broadcast('order-placed', { item })
    return `ordered a ${item}, ${left} left`
  }),
)
announce(cluster)
