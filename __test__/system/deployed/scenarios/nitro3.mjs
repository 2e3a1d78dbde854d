import { listing } from '../listing.mjs'
import { nitroScenario } from '../nitro.mjs'

const PAGE = 'integrations/unstorage.md'
const STORAGE = "import { useStorage } from 'nitro/storage'\n"
const base = nitroScenario(
  'nitro3',
  `import { definePlugin } from 'nitro'\n${STORAGE}${listing(PAGE, 'defineNitroPlugin', { defineNitroPlugin: 'definePlugin' })}`,
  {
    command: 'node_modules/.bin/nitro',
    imports: `import { defineEventHandler, readBody } from 'nitro/h3'\n${STORAGE}`,
  },
)

export default {
  ...base,
  checks:
    'the output of Nitro 3 has the binary, every server has each write, and a server is one member, also after hot reloads',
  packages: ['nitro@3.0.26123000', 'rolldown@1'],
  installFlags: [],
  files: {
    ...base.files,
    'nitro.config.mjs': listing(PAGE, 'traceDeps', {
      traceDeps: "prerender: { routes: ['/banner'] }, traceDeps",
    }),
  },
}
