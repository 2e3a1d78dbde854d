import { listing } from '../listing.mjs'
import { nitroScenario } from '../nitro.mjs'

const base = nitroScenario('nitro', listing('integrations/unstorage.md', 'defineNitroPlugin'))

export default {
  ...base,
  checks: 'in a production build, every server has each write, and items outlive all servers',
  packages: ['nitropack@2.14.0'],
  files: {
    ...base.files,
    'nitro.config.mjs':
      "export default { srcDir: 'server', compatibilityDate: '2025-01-01', prerender: { routes: ['/banner'] } }",
    'server/routes/banner.ts': `export default defineEventHandler(async () => (await useStorage('shared').getItem('banner')) ?? 'no banner')`,
  },
  build: ['node_modules/nitropack/dist/cli/index.mjs', 'build'],
}
