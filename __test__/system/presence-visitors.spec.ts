import { on, once } from 'node:events'
import test from 'ava'
import { io } from 'socket.io-client'
import { MemberProcess, nodeCommand } from '../support/member-process.mjs'

const SERVER = nodeCommand(new URL('../../examples/chat/server.mjs', import.meta.url))

test('no visitor ends the server of the chat, whatever they send', async (t) => {
  const server = new MemberProcess('server', SERVER, { SEEDS: '' })
  t.teardown(() => server.kill())
  const [{ url }] = await once(server.child, 'message')
  const visit = (user: unknown) => {
    const socket = io(url, { auth: { user }, transports: ['websocket'], forceNew: true, reconnection: false })
    t.teardown(() => socket.disconnect())
    return socket
  }
  const odd = { toString: 1 }
  for (const user of ['', undefined, odd, `${'x'.repeat(59)}😀`]) {
    const socket = visit(user)
    const [people] = await once(socket as never, 'people')
    t.true(people.length > 0)
    socket.emit('say', odd)
  }
  const ada = visit('ada')
  await once(ada as never, 'people')
  ada.emit('say', 'hello')
  for await (const [said] of on(ada as never, 'said')) if (said === 'ada: hello') break
  t.is(server.child.exitCode, null)
})
