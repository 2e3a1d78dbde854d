// Requests go through a gateway while one server ends and another one is killed. Run it: node examples/discovery/main.mjs
import { start, until } from '../processes.mjs'

const gateway = await start(new URL('gateway.mjs', import.meta.url))
const file = new URL('orders.mjs', import.meta.url)
const ask = async () => {
  const response = await fetch(`${gateway.url}/orders`)
  return { status: response.status, from: response.ok ? (await response.json()).from : undefined }
}

/** Asks without a pause while something happens, and says what came back. */
async function during(what, happening) {
  let over = false
  const end = happening.finally(() => {
    over = true
  })
  const statuses = new Set()
  do statuses.add((await ask()).status)
  while (!over)
  await end
  console.log(`${what}: every answer has the status ${[...statuses].join(', ')}`)
}

const servers = []
for (let count = 0; count < 3; count++) servers.push(await start(file, gateway.seed))
const names = new Set()
await until(ask, ({ from }) => from !== undefined && names.add(from).size === 3)
console.log('the gateway has found 3 servers')

const [first, second, third] = servers
await during('one ends', first.stop())
await during('one is killed', second.kill())
await third.kill()
console.log('without servers:', (await until(ask, ({ status }) => status !== 200)).status)
await gateway.kill()
