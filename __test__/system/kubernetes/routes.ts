// The work of the load (load.ts), which is added to the example's server.
import type { ServerResponse } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Cluster, Held } from '../../../ts/index.ts'

/** The part of an Express application that the routes need. */
interface App {
  get(path: string, handler: (request: { query: { key?: string } }, response: ServerResponse) => void): void
}

const timeoutMs = 20_000

/** Prints a line each 100 ms while the lock is valid. All pods share the machine's monotonic clock. */
async function hold(name: string, held: Held, times: number): Promise<void> {
  for (let count = 0; count < times; count++) {
    const at = process.hrtime.bigint() / 1000n
    if (!held.valid || held.signal.aborted) return
    console.log(`HELD ${name} ${held.token} ${at}`)
    await sleep(100)
  }
}

export function addRoutes(app: App, cluster: Cluster): void {
  const route = (path: string, work: (key: string) => unknown): void => {
    app.get(path, async (request, response) => {
      try {
        response.end(JSON.stringify((await work(`k/${request.query.key}`)) ?? null))
      } catch (error) {
        response.writeHead(500).end(String(error))
      }
    })
  }
  route('/update', () => cluster.state.update('orders', (count) => Number(count ?? 0) + 1, { timeoutMs }))
  route('/lock', () => cluster.lock('short', (held) => hold('short', held, 1), { timeoutMs }))
  route('/write', (key) => cluster.state.setAndSpread(key, 1, { timeoutMs }))
  route('/read', (key) => cluster.state.get(key))
  route('/keys', () => [...cluster.state.entries({ prefix: 'k/' })].map(([key]) => key.slice(2)))
  route('/coordinator', () => cluster.voters().find(({ coordinator }) => coordinator)?.name)
  cluster.lead('leader', (held) => hold('leader', held, Number.POSITIVE_INFINITY))
}
