import { connectSocket } from '../clients.mjs'
import { eventually } from '../fleet.mjs'
import { listing } from '../listing.mjs'

const showPeople = new Function('socket', `${listing('guides/presence.md', 'people.clear()')}\nreturn people`)

export default {
  checks: 'all servers and browsers end with equal lists, without the people of the killed server',
  files: {
    'server.mjs': `import { listen, serve } from './agent.mjs'
const httpServer = await listen()
${listing('integrations/socket.io.md', 'createAdapter')}
let user
io.on('connection', (socket) => { user = socket.handshake.auth })
${listing('guides/presence.md', 'presence(cluster)')}
serve(cluster, { list: () => online.list('room:42') }, [httpServer, io])`,
  },
  async run(fleet) {
    function browser(id, server = fleet.pick()) {
      const socket = connectSocket(server, { id, name: id.toUpperCase() })
      fleet.defer(() => socket.close())
      const page = { id, server, socket, people: showPeople(socket), isClosed: false }
      socket.on('disconnect', () => (page.isClosed = true))
      return page
    }
    let residents = ['ann', 'bob', 'eve'].map((id) => browser(id))
    // On the server that is killed, and never reconnects.
    browser('lost', fleet.servers[0])
    let guest
    await fleet.disrupt(async (round) => {
      residents = residents.map((one) => (one.isClosed ? browser(one.id) : one))
      guest?.socket.close()
      guest = browser(`guest-${round}`)
      const ids = [guest.id, ...residents.map(({ id }) => id), ...(round === 0 ? ['lost'] : [])]
      for (const { id, people, server } of [guest, ...residents]) {
        const missing = () => (server.stopping ? [] : ids.filter((one) => !people.has(one)))
        await eventually(`people that ${id} does not see`, missing, [])
      }
    })
    guest.socket.close()
    const expected = residents.map(({ id }) => ({ id, meta: { name: id.toUpperCase() }, tabs: 1 }))
    const sorted = (people) => [...people].sort((a, b) => a.id.localeCompare(b.id))
    await fleet.each((server) =>
      eventually(`the list of ${server.name}`, async () => sorted(await server.call('list')), expected),
    )
    // Browsers are not notified when only `tabs` changes.
    const shown = (people) => sorted(people).map(({ id, meta }) => ({ id, meta }))
    for (const { id, people } of residents)
      await eventually(`the list of ${id}`, () => shown(people.values()), shown(expected))
  },
}
