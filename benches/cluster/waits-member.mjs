// A member with a Socket.IO server and a scheduled job, which `waits.mjs` starts and may kill.
import { once } from 'node:events'
import cron from 'node-cron'
import { Server } from 'socket.io'
import { answer } from '../../__test__/support/calls.mjs'
import { load } from './waits.mjs'

const [root, name, seed] = process.argv.slice(2)
const { Cluster, createAdapter, runCoordinator } = await load(root)
const cluster = await Cluster.start({ name, seeds: [seed] })
cluster.respond('hello', () => name)
cluster.subscribe('news', () => {})
cluster.state.set(`online/${name}`, true, { ephemeral: true })
if (name.startsWith('victim')) void cluster.lock?.('its lock')
cron.setRunCoordinator(runCoordinator(cluster))
const runs = []
cron.schedule('* * * * * *', ({ date }) => runs.push({ due: date.getTime(), at: Date.now() }), {
  name: 'job',
  distributed: true,
})
const io = new Server(0, { adapter: createAdapter(cluster) })
await once(io.httpServer, 'listening')
answer({ port: () => io.httpServer.address().port, runs: () => runs })
