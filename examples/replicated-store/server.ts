// Any server serves any key: PUT /?key=a&value=1 and GET /?key=a. GET /replicas lists what this server holds.
import { once } from 'node:events'
import { createServer, type IncomingMessage } from 'node:http'
import { Cluster } from 'hearsay'
import { type Schema, startStore } from './store.ts'

const { PORT = '0', BIND, SEEDS = '', SERVER_NAME, SHUTDOWN_DELAY_MS } = process.env
const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))

const seeds = SEEDS.split(/[\s,]+/).filter((seed) => seed !== '')
export const cluster = await Cluster.start<Schema>({ name: SERVER_NAME, bind: BIND, seeds })
const store = await startStore(cluster)

async function handle({ method, url = '/' }: IncomingMessage): Promise<[status: number, body: unknown]> {
  if (url === '/replicas') return [200, Object.fromEntries(store.items().map((item) => [item.key, item]))]
  const { key, value = '' } = Object.fromEntries(new URL(url, 'http://localhost').searchParams)
  if (!key) return [400, 'the parameter key is missing']
  if (method === 'PUT') return [204, await store.set(key, value)]
  const found = await store.get(key)
  return found === undefined ? [404, null] : [200, found]
}

export const server = createServer(async (request, response) => {
  const [status, body] = await handle(request).catch((error) => [503, String(error)] as const)
  response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(body))
})
await once(server.listen(Number(PORT), '127.0.0.1'), 'listening')

void stopRequested.then(async () => {
  const remaining = await store.drain()
  if (remaining > 0) console.error(`${remaining} keys were not handed over`)
  const delayMs = SHUTDOWN_DELAY_MS === undefined ? undefined : Number(SHUTDOWN_DELAY_MS)
  await cluster.shutdown({ server, delayMs })
  process.exit(0)
})
