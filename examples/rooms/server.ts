// Any server accepts a move for any room: POST /?room=1&move=e4
import { once } from 'node:events'
import { createServer, type IncomingMessage } from 'node:http'
import { Cluster } from 'hearsay'
import { MoveRejected, type Schema, startRooms } from './rooms.ts'

const { PORT = '0', BIND, SEEDS = '', SERVER_NAME, SHUTDOWN_DELAY_MS } = process.env
const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))

const seeds = SEEDS.split(/[\s,]+/).filter((seed) => seed !== '')
export const cluster = await Cluster.start<Schema>({ name: SERVER_NAME, bind: BIND, seeds })
const rooms = await startRooms(cluster, (_moves, move) => {
  // The rules of the game go here.
  if (!/^\w{1,16}$/.test(move)) throw new Error('a move has 1 to 16 letters or digits')
})

async function handle({ method, url = '/' }: IncomingMessage): Promise<[status: number, body: unknown]> {
  const { room, move } = Object.fromEntries(new URL(url, 'http://localhost').searchParams)
  if (method !== 'POST' || !room || !move || room.length > 64) return [400, 'use POST /?room=NAME&move=MOVE']
  return [200, await rooms.play(room, move)]
}

export const server = createServer(async (request, response) => {
  const [status, body] = await handle(request).catch(
    (error) => [error instanceof MoveRejected ? 422 : 503, String(error)] as const,
  )
  response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(body))
})
await once(server.listen(Number(PORT), '127.0.0.1'), 'listening')

void stopRequested.then(async () => {
  // Leaving the ring hands the rooms over, while this server still forwards moves.
  await cluster.updateTags({})
  const delayMs = SHUTDOWN_DELAY_MS === undefined ? undefined : Number(SHUTDOWN_DELAY_MS)
  await cluster.shutdown({ server, delayMs })
  process.exit(0)
})
