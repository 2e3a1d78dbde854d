import { cpSync } from 'node:fs'
import { join } from 'node:path'
import { temporary } from '../../../../scripts/build/tools.mjs'
import { post, storedItems } from '../clients.mjs'
import { listing } from '../listing.mjs'

let image

export default {
  checks: 'in a production build, every server has each write, and items outlive all servers',
  packages: ['nitropack@2.14.0'],
  files: {
    'nitro.config.mjs': "export default { srcDir: 'server', compatibilityDate: '2025-01-01' }",
    'server/plugins/storage.ts': listing('integrations/unstorage.md', 'defineNitroPlugin', {
      'const cluster =': 'const cluster = globalThis.starting =',
    }),
    'server/routes/storage.post.ts': `export default defineEventHandler(async (event) => {
  const [method, ...args] = await readBody(event)
  return { result: await useStorage('shared')[method](...args) }
})`,
    'server/routes/status.post.ts': `export default defineEventHandler(async () => {
  const cluster = await globalThis.starting
  return { ready: cluster.health().ready, address: cluster.self.address, members: cluster.members().map((one) => one.address) }
})`,
  },
  build: ['node_modules/nitropack/dist/cli/index.mjs', 'build'],
  // The output runs away from node_modules, as in a container image.
  launch(directory) {
    if (image === undefined) {
      image = temporary('nitro-output')
      cpSync(join(directory, '.output'), image, { recursive: true, dereference: true })
    }
    return { line: ['server/index.mjs'], cwd: image }
  },
  status: async (server) => JSON.parse(await post(`${server.url}/status`)),
  run: (fleet) =>
    fleet.disrupt(
      storedItems(
        fleet,
        async (server, ...args) => JSON.parse(await post(`${server.url}/storage`, args)).result,
      ),
    ),
}
