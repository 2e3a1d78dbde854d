// What the scenarios of Nitro 2, Nitro 3 and Nuxt have in common.
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import { temporary } from '../../../scripts/build/tools.mjs'
import { post, storedItems } from './clients.mjs'

/**
 * @param {string} name
 * @param {string} plugin the manual's plugin
 * @param {string} [imports] what routes have to import
 */
export function nitroScenario(name, plugin, imports = '') {
  /** @type {string | undefined} */
  let image
  /** @param {number} edition */
  const status = (edition) => `${imports}import { lazyCluster } from 'hearsay'
export default defineEventHandler(async () => {
  const cluster = await lazyCluster()()
  return { edition: ${edition}, ready: cluster.health().ready, address: cluster.self.address, members: cluster.members().map((one) => one.address) }
})`
  return {
    files: {
      'server/plugins/storage.ts': plugin,
      'server/routes/storage.post.ts': `${imports}export default defineEventHandler(async (event) => {
  const [method, ...args] = await readBody(event)
  return { result: await useStorage('shared')[method](...args) }
})`,
      'server/routes/status.post.ts': status(0),
    },
    reloaded: { file: 'server/routes/status.post.ts', text: status },
    // The output runs away from node_modules, as in a container image.
    /** @param {string} directory */
    launch(directory) {
      if (image === undefined) {
        image = temporary(`${name}-output`)
        cpSync(join(directory, '.output'), image, { recursive: true, dereference: true })
      }
      return { line: ['server/index.mjs'], cwd: image }
    },
    /** @param {{ url: string }} server */
    status: async (server) => JSON.parse(await post(`${server.url}/status`)),
    /** @param {import('./fleet.mjs').Fleet} fleet */
    run: (fleet) =>
      fleet.disrupt(
        storedItems(
          fleet,
          async (server, ...args) => JSON.parse(await post(`${server.url}/storage`, args)).result,
        ),
      ),
  }
}
