// A browser's cookie can change while one of its tabs is disconnected.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import test from 'ava'
import { io as connect } from 'socket.io-client'
import { createAdapter } from '../../../../ts/integrations/socket-io.ts'
import { createTestCluster } from '../../../../ts/testing.ts'
import { until } from '../../../support/until.ts'

// The example has its own type check, against the installed package.
const { attachSockets } = await import(
  new URL('../../../../examples/service/src/sockets.ts', import.meta.url).href
)

for (const [situation, nextUser, expected] of [
  ['gets its missed messages', { name: 'ann' }, 'message'],
  ['is rejected after a logout', undefined, 'connect_error'],
  ['is rejected after another user has logged in', { name: 'bob' }, 'connect_error'],
] as const) {
  test(`a reconnecting tab of the example service ${situation}`, async (t) => {
    const tc = await createTestCluster(1)
    t.teardown(() => tc.stopAll())
    let user: object | undefined = { name: 'ann' }
    const sessions = (request: object, _response: unknown, next: () => void) => {
      Object.assign(request, { session: { id: 'id', user } })
      next()
    }
    const http = createServer()
    const [adapter] = tc.clusters.map((cluster) => createAdapter(cluster))
    const io = attachSockets(http, sessions, { adapter, online: { watch() {} } })
    t.teardown(() => io.close())
    await once(http.listen(0, '127.0.0.1'), 'listening')
    const url = `http://127.0.0.1:${(http.address() as AddressInfo).port}`
    const tab = connect(url, { transports: ['websocket'], reconnection: false })
    t.teardown(() => void tab.close())
    await new Promise((resolve) => tab.once('welcome', resolve))
    tab.io.engine.close()
    await until(() => io.sockets.sockets.size === 0)

    io.to('user:ann').emit('message', 'private')
    user = nextUser
    const events: string[] = []
    for (const name of ['message', 'connect_error']) tab.on(name, () => events.push(name))
    tab.connect()
    await until(() => events.length > 0)
    t.deepEqual(events, [expected])
    t.deepEqual(tab.receiveBuffer, [])
  })
}
