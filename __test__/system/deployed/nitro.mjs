// What the scenarios of Nitro 2, Nitro 3 and Nuxt have in common.
import assert from 'node:assert/strict'
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import { temporary } from '../../../scripts/build/tools.mjs'
import { post, request, storedItems } from './clients.mjs'

/**
 * @param {string} name
 * @param {string} plugin the manual's plugin
 * @param {{ command: string, prerendered?: string, imports?: string }} host its command line, the path that its build renders, and what
 *   routes have to import
 */
export function nitroScenario(name, plugin, { command, prerendered = '/banner', imports = '' }) {
  /** @type {string | undefined} */
  let image
  /** @param {number} edition */
  const status = (edition) => `${imports}import { lazyCluster } from 'hearsay'
import { hearsayStorage } from 'hearsay/better-auth'
import { HearsayEvents } from 'hearsay/pubsub'
const [sessions, events] = [hearsayStorage(lazyCluster()), new HearsayEvents(lazyCluster())]
export default defineEventHandler(async () => {
  await Promise.all([sessions.get('token'), events.publish('status', null), useStorage('shared').getItem('banner')])
  const cluster = await lazyCluster()()
  return { edition: ${edition}, ready: cluster.health().ready, address: cluster.self.address, members: cluster.members().map((one) => one.address) }
})`
  return {
    build: [command, 'build'],
    files: {
      'server/plugins/storage.ts': plugin,
      'server/routes/storage.post.ts': `${imports}export default defineEventHandler(async (event) => {
  const [method, ...args] = await readBody(event)
  return { result: await useStorage('shared')[method](...args) }
})`,
      'server/routes/status.post.ts': status(0),
      'server/routes/banner.ts': `${imports}export default defineEventHandler(async () => (await useStorage('shared').getItem('banner')) ?? 'no banner')`,
    },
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
    async run(fleet) {
      assert.match(await request(`${fleet.pick().url}${prerendered}`), /no banner/)
      const call = async (server, ...args) => JSON.parse(await post(`${server.url}/storage`, args)).result
      await fleet.disrupt(storedItems(fleet, call))
      await fleet.hotReload({
        line: (port) => [command, 'dev', '--host', '127.0.0.1', '--port', port],
        file: 'server/routes/status.post.ts',
        text: status,
      })
    },
  }
}
