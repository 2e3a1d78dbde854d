// Starts the service, and shuts it down gracefully.
import { Cluster } from 'hearsay'
import { ready, seeds } from '../processes.mjs'
import { buildApp, type Schema } from './app.ts'

const { SERVER_NAME, PORT = '0', SHUTDOWN_DELAY_MS } = process.env

// Listen before the member starts: process 1 of a container never gets a signal that it does not handle.
const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))

const cluster = await Cluster.start<Schema>({ name: SERVER_NAME, seeds: seeds() })
const app = buildApp(cluster)
await app.listen({ host: '127.0.0.1', port: Number(PORT) })

void stopRequested.then(async () => {
  const delayMs = SHUTDOWN_DELAY_MS === undefined ? undefined : Number(SHUTDOWN_DELAY_MS)
  await cluster.shutdown({ server: app, delayMs })
  process.exit(0)
})
ready('http', app.server, cluster)
