import { listing } from '../listing.mjs'
import { nitroScenario } from '../nitro.mjs'

const base = nitroScenario('nitro', listing('integrations/unstorage.md', 'defineNitroPlugin'), {
  command: 'node_modules/nitropack/dist/cli/index.mjs',
})

export default {
  ...base,
  checks:
    'every server has each write, items outlive all servers, and a server is one member, also after hot reloads',
  packages: ['nitropack@2.14.0'],
  files: {
    ...base.files,
    'nitro.config.mjs':
      "export default { srcDir: 'server', compatibilityDate: '2025-01-01', prerender: { routes: ['/banner'] } }",
  },
}
