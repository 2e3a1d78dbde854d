// Copied into each application, beside calls.mjs: the server's side of the harness.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { answer } from './calls.mjs'

const queries = new Map()
let next = 0
let running
const calls = {
  status: () =>
    running && {
      ready: running.health().ready,
      address: running.self.address,
      members: running.members().map(({ address }) => address),
    },
  reply(id, result, error) {
    const { resolve, reject } = queries.get(id)
    queries.delete(id)
    if (error === undefined) resolve(result)
    else reject(new Error(error))
  },
}
answer(calls)

/** Runs an operation of the scenario's database. */
export const query = (operation, ...args) =>
  new Promise((resolve, reject) => {
    queries.set(++next, { resolve, reject })
    process.send({ query: next, operation, args })
  })

/** An HTTP server on the port that the harness chose. */
export async function listen(handler) {
  const server = createServer(handler).listen(Number(process.env.PORT), '127.0.0.1')
  await once(server, 'listening')
  return server
}

/** Reports the application as started, and lets the scenario call these functions. For hosts that handle SIGTERM themselves. */
export function started(cluster, functions) {
  Object.assign(calls, functions)
  running = cluster
}

/** As `started`, with the graceful shutdown of docs/production/shutdown.md. */
export function serve(cluster, functions, server) {
  const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))
  void stopRequested.then(async () => {
    await cluster.shutdown({ server })
    process.exit(0)
  })
  started(cluster, functions)
}
