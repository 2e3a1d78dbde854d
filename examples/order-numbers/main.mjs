// Three servers sell from one stock and number their orders, also after a crash. Run it: node examples/order-numbers/main.mjs
import { start } from '../processes.mjs'

const file = new URL('server.mjs', import.meta.url)
const first = await start(file)
const servers = [first, await start(file, first.seed), await start(file, first.seed)]

/** Adds to the stock, then sends four orders to each server concurrently. */
async function sell(tickets) {
  await fetch(`${servers[0].url}/stock/ticket?add=${tickets}`, { method: 'PUT' })
  const order = async ({ url }) => (await fetch(`${url}/orders/ticket`, { method: 'POST' })).text()
  const answers = await Promise.all(servers.flatMap((server) => [server, server, server, server].map(order)))
  const numbers = answers.filter((answer) => answer !== 'sold out').sort((a, b) => a - b)
  console.log(`${answers.length} orders for ${tickets} tickets: numbers ${numbers.join(' ')}`)
}

await sell(5)
await servers.pop().kill()
console.log('a server is killed')
await sell(3)
for (const server of servers) await server.kill()
