// Three servers count page views. The counts of a server outlive its crash. Run it: node examples/page-views/main.mjs
import { setTimeout as sleep } from 'node:timers/promises'
import { start } from '../processes.mjs'

const file = new URL('server.mjs', import.meta.url)
const first = await start(file)
const servers = [first, await start(file, first.seed), await start(file, first.seed)]
const get = async ({ url }, path) => (await fetch(url + path)).text()

/** Views the home page once on each server, and waits until all servers have this sum. */
async function view(expected) {
  await Promise.all(servers.map((server) => get(server, '/pages/home')))
  for (const server of servers) {
    while (JSON.parse(await get(server, '/views')).home !== expected) await sleep(50)
  }
  console.log(`${servers.length} servers report ${await get(first, '/views')}`)
}

await view(3)
await servers.pop().kill()
console.log('a server is killed')
await view(5)
for (const server of servers) await server.kill()
