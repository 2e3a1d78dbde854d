import { fanOut, subscribeBySocket } from '../clients.mjs'
import { eventually } from '../fleet.mjs'
import { listing } from '../listing.mjs'

export default {
  checks: 'clients of all servers get each broadcast once and in order, and fetchSockets finds them',
  files: {
    'server.mjs': `import { listen, serve } from './agent.mjs'
const httpServer = await listen()
${listing('integrations/socket.io.md', 'createAdapter')}
io.on('connection', (socket) => socket.join('lobby'))
serve(cluster, {
  say: (text) => void io.to('lobby').emit('said', text),
  count: async () => (await io.in('lobby').fetchSockets()).length,
}, [httpServer, io])`,
  },
  async run(fleet) {
    const broadcast = fanOut(fleet, subscribeBySocket, (server, text) => server.call('say', text))
    await fleet.disrupt(async (round) => {
      const clients = fleet.servers.length
      await broadcast(round)
      await eventually('fetchSockets', () => fleet.pick().call('count'), clients)
    })
  },
}
