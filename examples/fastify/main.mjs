// A client follows the orders through a crash and a rolling update. Run it: node examples/fastify/main.mjs
import { rmSync } from 'node:fs'
import { get } from 'node:http'
import { fileURLToPath } from 'node:url'
import { build } from 'esbuild'
import { start, until } from '../processes.mjs'

// Node.js runs no TypeScript in an installed package, so the server is compiled first.
const file = new URL('../../.example-fastify/server.mjs', import.meta.url)
await build({
  entryPoints: [fileURLToPath(new URL('server.ts', import.meta.url))],
  outfile: fileURLToPath(file),
  bundle: true,
  packages: 'external',
  format: 'esm',
  platform: 'node',
})

/** The servers that get requests, oldest first. */
const servers = []
async function addServer(name) {
  Object.assign(process.env, { SERVER_NAME: name, PORT: '0', SHUTDOWN_DELAY_MS: '200' })
  const server = await start(file, ...servers.map(({ seed }) => seed))
  await until(
    () => fetch(`${server.url}/readyz`),
    ({ ok }) => ok,
  )
  servers.push(server)
}

const placed = []
async function orderOnEachServer() {
  const request = { method: 'POST', headers: { 'content-type': 'application/json' }, body: '{"item":"book"}' }
  const order = async ({ url }) => placed.push((await (await fetch(`${url}/orders`, request)).json()).number)
  await Promise.all(servers.map(order))
}

const received = []
let lastEventId
/** Reads the oldest server's feed, as an EventSource does. `closed` says how the stream stopped. */
async function connect() {
  const headers = lastEventId === undefined ? {} : { 'last-event-id': lastEventId }
  const response = await new Promise((resolve) => get(`${servers[0].url}/events`, { headers }, resolve))
  let rest = ''
  response.setEncoding('utf8').on('data', (text) => {
    const events = (rest + text).split('\n\n')
    rest = events.pop()
    for (const event of events) {
      const [, id, data] = /^id: (.*)\ndata: (.*)$/.exec(event) ?? []
      if (id === undefined) continue
      lastEventId = id
      received.push(JSON.parse(data).number)
    }
  })
  await until(
    async () => received.length,
    (count) => count >= placed.length,
  )
  return {
    closed: new Promise((resolve) =>
      response.on('close', () => resolve(response.complete ? 'finished' : 'cut')),
    ),
  }
}

/** Waits until the leader's report counts all orders. */
const report = () =>
  until(
    async () => (await fetch(`${servers.at(-1).url}/report`)).json(),
    (latest) => latest?.orders === placed.length,
  )

await addServer('old-1')
await report()
await addServer('old-2')
await addServer('old-3')
await orderOnEachServer()
let stream = await connect()
console.log('the leader is', (await report()).by)

await servers.shift().kill()
await orderOnEachServer()
console.log(
  `old-1 is killed: its stream is ${await stream.closed}, and the next leader counts`,
  (await report()).orders,
  'orders',
)
await addServer('old-4')

for (const name of ['new-1', 'new-2', 'new-3']) {
  stream = await connect()
  await addServer(name)
  const [code] = await Promise.all([servers.shift().stop(), orderOnEachServer()])
  console.log(
    `${name} replaces a server, which exits with code ${code}: its stream is ${await stream.closed}`,
  )
  // The client is disconnected, and gets these orders when it resumes.
  await orderOnEachServer()
}

await connect()
const sorted = (numbers) => numbers.toSorted((a, b) => a - b).join(' ')
console.log('placed:  ', sorted(placed))
console.log('received:', sorted(received))
console.log('the leader counts', (await report()).orders, 'orders')
await Promise.all(servers.map((server) => server.kill()))
rmSync(new URL('.', file), { recursive: true })
