// Reserves items, and counts the orders that were placed.
import { announce, startService } from './service.mjs'

const cluster = await startService('stock')
const stock = { left: 3, sold: 0 }

cluster.respond('reserve', () => {
  if (stock.left === 0) throw Object.assign(new Error('sold out'), { code: 'SOLD_OUT' })
  return --stock.left
})
cluster.subscribe('order-placed', () => stock.sold++)
announce(cluster)
