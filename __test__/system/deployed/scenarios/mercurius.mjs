import WebSocket from 'ws'
import { COMMENTS_SCHEMA, comment, fanOut } from '../clients.mjs'
import { listing } from '../listing.mjs'

function subscribe(server, hear) {
  const socket = new WebSocket(`ws://127.0.0.1:${server.port}/graphql`, 'graphql-transport-ws')
  const send = (message) => socket.send(JSON.stringify(message))
  socket.on('open', () => send({ type: 'connection_init' }))
  socket.on('message', (data) => {
    const { type, payload } = JSON.parse(data)
    if (type === 'next') hear(payload.data.commented.text)
    if (type === 'connection_ack')
      send({ id: '1', type: 'subscribe', payload: { query: 'subscription { commented { text } }' } })
  })
  // A broken connection shows as missing messages.
  socket.on('error', () => {})
  return () => socket.terminate()
}

export default {
  checks: 'subscribers on all servers get each message once and in order',
  packages: ['mercurius@16.14.3'],
  files: {
    'server.mjs': `import Fastify from 'fastify'
import { Cluster } from 'hearsay'
import { HearsayEmitter } from 'hearsay/mqemitter'
import mercurius from 'mercurius'
import { serve } from './agent.mjs'
const cluster = await Cluster.start({ seeds: process.env.HEARSAY_SEEDS?.split(',') })
const app = Fastify()
const schema = ${COMMENTS_SCHEMA}
const resolvers = {
  Subscription: { commented: { subscribe: (_, __, { pubsub }) => pubsub.subscribe('commented') } },
  Mutation: { comment: async (_, commented, { pubsub }) => void (await pubsub.publish({ topic: 'commented', payload: { commented } })) },
}
${listing('integrations/mqemitter.md', 'mercurius')}
await app.listen({ port: Number(process.env.PORT), host: '127.0.0.1' })
serve(cluster, {}, app.server)`,
  },
  run: (fleet) => fleet.disrupt(fanOut(fleet, subscribe, comment)),
}
