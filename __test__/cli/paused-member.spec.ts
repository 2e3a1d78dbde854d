// Tests the command line against members that are paused, exit, or run an older release.
import { createServer, type RequestListener, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import test from 'ava'
import { hearsay } from '../support/cli.ts'
import { until } from '../support/until.ts'

/** Starts a mock member. Returns it with the environment that points commands at it. */
async function served(
  listener: RequestListener,
): Promise<{ server: Server; http: { HEARSAY_HTTP: string } }> {
  const server = createServer(listener)
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  const { port } = server.address() as AddressInfo
  return { server, http: { HEARSAY_HTTP: `127.0.0.1:${port}` } }
}

const close = (server: Server): void => {
  server.close()
  server.closeAllConnections()
}

test('commands fail with an explanation if the member accepts connections but never replies', async (t) => {
  const { server, http } = await served(() => {})
  t.teardown(() => close(server))
  const [members, set] = await Promise.all([
    hearsay(['members'], http),
    hearsay(['kv', 'set', 'a', '1'], http),
  ])
  t.is(members.code, 1)
  t.regex(members.stderr, /does not answer: its process is paused, or its event loop is blocked\n$/)
  t.is(set.code, 1)
  t.regex(set.stderr, /it may still execute the request/)
})

test('a slow response does not time out while the member answers health checks', async (t) => {
  let asked = 0
  const { server, http } = await served(async ({ url }, response) => {
    if (url === '/healthz') {
      asked++
      response.writeHead(503).end()
    } else {
      await until(() => asked >= 7)
      response.end('{"members":[]}')
    }
  })
  t.teardown(() => close(server))
  t.like(await hearsay(['members', '--json'], http), { code: 0, stdout: '[]\n' })
})

test('a connection lost in the middle of a response fails the command', async (t) => {
  const { server, http } = await served((_, response) => {
    response.writeHead(200, { 'content-type': 'text/event-stream' })
    response.write('event: answer\ndata: {"from":"a","value":1}\n\n', () => response.destroy())
  })
  t.teardown(() => close(server))
  const watch = await hearsay(['kv', 'watch'], http)
  t.is(watch.code, 1)
  t.regex(watch.stderr, /was lost: its process exited, or .* read too slowly\n$/)
  const query = await hearsay(['query', 'load'], http)
  t.like(query, { code: 1, stdout: 'a: 1\n' })
  t.regex(query.stderr, /the connection to the member at \S+ was lost/)
})

test('a 404 response suggests that the member runs an older release', async (t) => {
  const { server, http } = await served((_, response) => {
    response
      .writeHead(404)
      .end('{"error":{"code":"HTTP_404","message":"no such path","reason":{"is":"unknown-path"}}}')
  })
  t.teardown(() => close(server))
  const { code, stderr } = await hearsay(['kv', 'default', 'a', '1'], http)
  t.is(code, 1)
  t.is(
    stderr,
    'hearsay: no such path: /v1/default/a; the member runs an older release, or the path in --http is wrong\n',
  )
})

test('an import names the line of a rejected entry by its reason, whatever the message says', async (t) => {
  const reason = { is: 'rejected-entry', index: 1, cause: 'no good' }
  const { server, http } = await served((_, response) => {
    response
      .writeHead(400)
      .end(JSON.stringify({ error: { code: 'ERR_HEARSAY_KEY', message: 'reworded', reason } }))
  })
  t.teardown(() => close(server))
  const told = await hearsay(['kv', 'import', '-'], http, '{"key":"a","value":1}\n{"key":"b","value":2}\n')
  t.like(told, { code: 1, stderr: 'hearsay: line 2: no good. Nothing was written.\n' })
})
