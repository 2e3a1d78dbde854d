// Any server serves any key: PUT /?key=a&value=1 and GET /?key=a. GET /replicas lists what this server holds.
// GET /roster lists the servers, and DELETE /roster?name=a removes one. GET /readyz is the readiness probe.
import { once } from 'node:events'
import { createServer, type IncomingMessage } from 'node:http'
import { join } from 'node:path'
import { Cluster } from 'hearsay'
import { startStore } from './store.ts'

const { PORT = '0', BIND, SEEDS = '', SERVER_NAME: name, DATA_DIR = 'data', SHUTDOWN_DELAY_MS } = process.env
if (!name) throw new Error('set SERVER_NAME to a name that this server keeps through restarts')
const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))

const seeds = SEEDS.split(/[\s,]+/).filter((seed) => seed !== '')
const path = join(DATA_DIR, name)
// A server that starts alone with an empty disk must not begin a new, empty store.
const bootstrapExpect = Math.floor(seeds.length / 2) + 1
export const cluster = await Cluster.start({ name, bind: BIND, seeds, bootstrapExpect, storage: { path } })
const store = await startStore(cluster, join(path, 'rows'))
// The live page, /metrics and the API of the `hearsay` command.
if (process.env.ADMIN_PORT) await cluster.listen({ port: Number(process.env.ADMIN_PORT) })

async function handle({ method, url = '/' }: IncomingMessage): Promise<[status: number, body: unknown]> {
  const { pathname, searchParams } = new URL(url, 'http://localhost')
  const { key, value = '', name = '' } = Object.fromEntries(searchParams)
  const { roster } = store
  if (pathname === '/readyz') return [cluster.health().ready ? 200 : 503, null]
  if (pathname === '/replicas')
    return [200, Object.fromEntries(store.items().map((item) => [item.key, item]))]
  if (pathname === '/roster') {
    if (method === 'DELETE') await roster.remove(name)
    return [
      200,
      { version: roster.version, isChanging: roster.next !== undefined, members: roster.members() },
    ]
  }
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
  store.close()
  const delayMs = SHUTDOWN_DELAY_MS === undefined ? undefined : Number(SHUTDOWN_DELAY_MS)
  await cluster.shutdown({ server, delayMs })
  process.exit(0)
})
