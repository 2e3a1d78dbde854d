import { storedItems } from '../clients.mjs'
import { listing } from '../listing.mjs'

export default {
  checks: 'every server has each write when it resolves, and items outlive all servers',
  files: {
    'server.mjs': `import { serve } from './agent.mjs'
${listing('integrations/unstorage.md', 'createStorage')}
serve(cluster, { storage: (method, ...args) => storage[method](...args) })`,
  },
  run: (fleet) => fleet.disrupt(storedItems(fleet, (server, ...args) => server.call('storage', ...args))),
}
