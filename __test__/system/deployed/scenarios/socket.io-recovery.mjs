import assert from 'node:assert/strict'
import { connectSocket } from '../clients.mjs'
import { eventually } from '../fleet.mjs'
import { listing } from '../listing.mjs'

export default {
  checks: 'a client that reconnects to another server gets what it missed, once and in order',
  files: {
    'server.mjs': `import { Cluster } from 'hearsay'
import { createAdapter } from 'hearsay/socket.io'
import { Server } from 'socket.io'
import { listen, started } from './agent.mjs'
const cluster = await Cluster.start({ seeds: process.env.HEARSAY_SEEDS?.split(',') })
const httpServer = await listen()
${listing('integrations/socket.io.md', 'connectionStateRecovery')}
started(cluster, { say: (text) => void io.emit('said', text), clients: () => io.of('/').sockets.size })`,
  },
  async run(fleet) {
    await fleet.disrupt(async (round) => {
      const [first, second] = [fleet.pick(), fleet.pick()]
      const heard = []
      const socket = connectSocket(first).on('said', (text) => heard.push(text))
      fleet.defer(() => socket.close())
      await eventually('the connection', () => socket.connected)
      // A client can recover only from the offset of a message.
      await first.call('say', `${round} before`)
      await eventually('the first message', () => heard, [`${round} before`])
      socket.io.engine.close()
      await eventually('the disconnect', () => first.call('clients'), 0)
      await first.call('say', `${round} missed`)

      socket.io.uri = second.url
      socket.connect()
      await eventually('the reconnect', () => socket.connected)
      assert.equal(await second.call('clients'), 1)
      assert.ok(socket.recovered, `not recovered from ${first.name} on ${second.name}`)
      await first.call('say', `${round} after`)
      const expected = ['before', 'missed', 'after'].map((text) => `${round} ${text}`)
      await eventually('the messages', () => heard, expected)
      socket.close()
      await eventually('the close', () => second.call('clients'), 0)
    })
  },
}
