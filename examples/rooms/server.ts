// Any server accepts a move for any room: POST /?room=1&move=e4
import { once } from 'node:events'
import { createServer, type IncomingMessage } from 'node:http'
import { Cluster } from 'hearsay'
import { ready, seeds } from '../processes.mjs'
import { type Schema, startRooms } from './rooms.ts'

const { SERVER_NAME, SHUTDOWN_DELAY_MS } = process.env
const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))

const cluster = await Cluster.start<Schema>({ name: SERVER_NAME, seeds: seeds() })
const rooms = await startRooms(cluster)

async function handle({ method, url = '/' }: IncomingMessage): Promise<[status: number, body: unknown]> {
  const { room, move } = Object.fromEntries(new URL(url, 'http://localhost').searchParams)
  if (method !== 'POST' || !room || !move || room.length > 64) return [400, 'use POST /?room=NAME&move=MOVE']
  return [200, await rooms.play(room, move)]
}

const server = createServer(async (request, response) => {
  const [status, body] = await handle(request).catch((error) => [503, String(error)] as const)
  response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(body))
})
await once(server.listen(0, '127.0.0.1'), 'listening')

void stopRequested.then(async () => {
  // Leaving the ring hands the rooms over, while this server still forwards moves.
  await cluster.updateTags({})
  const delayMs = SHUTDOWN_DELAY_MS === undefined ? undefined : Number(SHUTDOWN_DELAY_MS)
  await cluster.shutdown({ server, delayMs })
  process.exit(0)
})
ready('http', server, cluster)
