import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo, Socket } from 'node:net'
import { setImmediate } from 'node:timers/promises'
import test from 'ava'
import { Client } from '../../ts/cli/client.ts'
import { version } from '../../ts/common/version.ts'
import { until } from '../support/until.ts'

test('the client sends a User-Agent, and does not reuse idle connections, which a busy member may close', async (t) => {
  let [probes, reused] = [0, 0]
  const used = new WeakSet<Socket>()
  const agents = new Set<string | undefined>()
  const server = createServer(async ({ socket, url, headers }, response) => {
    agents.add(headers['user-agent'])
    // The first request takes so long that the client sends health probes, whose connections count too.
    if (url === '/healthz') probes++
    else await until(() => probes >= 2)
    if (used.has(socket)) reused++
    response.end('true')
    used.add(socket)
  })
  t.teardown(() => void server.close().closeAllConnections())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const { signal } = new AbortController()
  const client = new Client(`127.0.0.1:${(server.address() as AddressInfo).port}`, undefined, () => signal)
  for (let i = 0; i < 5; i++) {
    t.true(await client.request('v1/restore', { method: 'POST', body: {} }))
    // The connection returns to the pool on the next event loop iteration.
    await setImmediate()
  }
  t.is(reused, 0)
  t.deepEqual([...agents], [`hearsay/${version()}`])
})
