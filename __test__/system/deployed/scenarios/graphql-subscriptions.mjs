import { COMMENTS_SCHEMA, comment, fanOut, subscribeToComments } from '../clients.mjs'
import { listing } from '../listing.mjs'

export default {
  checks: 'subscribers on all servers get each message once and in order',
  files: {
    'server.mjs': `import { createSchema, createYoga } from 'graphql-yoga'
import { listen, serve } from './agent.mjs'
${listing('integrations/graphql-subscriptions.md', 'HearsayPubSub')}
serve(cluster, {}, await listen(createYoga({ schema: createSchema({ typeDefs: ${COMMENTS_SCHEMA}, resolvers }) })))`,
  },
  run: (fleet) => fleet.disrupt(fanOut(fleet, subscribeToComments, comment)),
}
