import { cpSync } from 'node:fs'
import { join } from 'node:path'
import { temporary } from '../../../../scripts/build/tools.mjs'
import { post, request } from '../clients.mjs'
import { listing } from '../listing.mjs'
import next from './next.mjs'

const NEXT = 'node_modules/next/dist/bin/next'
const PAGE = 'integrations/next.md'

/** @param {number} edition */
const auth = (edition) => `import { memoryAdapter } from 'better-auth/adapters/memory'
globalThis.edition = ${edition}
const database = memoryAdapter((globalThis.tables ??= { user: [], session: [], account: [], verification: [] }))
const application = {
  baseURL: 'http://127.0.0.1',
  secret: 'a secret for this scenario alone, 0123456789',
  telemetry: { enabled: false },
  emailAndPassword: { enabled: true, password: { hash: async (text) => text, verify: async () => true } },
}
${listing('integrations/better-auth.md', 'betterAuth(', { 'betterAuth({': 'betterAuth({ ...application,' })}`

/** @type {string | undefined} */
let image

export default {
  checks:
    'with better-auth, unstorage, a cache handler and a proxy, the standalone output is one member, and so is a server after hot reloads',
  packages: [...next.packages, 'better-auth@1.7.33', 'unstorage@1.17.6'],
  files: {
    'next.config.mjs': listing(PAGE, 'withHearsay', {
      'cacheComponents: true':
        "output: 'standalone', turbopack: { root: import.meta.dirname }, cacheHandlers: { remote: import.meta.dirname + '/cache-handler.mjs' }",
    }),
    'cluster.js': listing(PAGE, '// cluster.js'),
    'instrumentation.js': listing(PAGE, '// instrumentation.js'),
    'cache-handler.mjs': listing(PAGE, 'nextUseCacheHandler'),
    'auth.js': auth(0),
    'proxy.js': `import { auth } from './auth.js'
export async function proxy(request) {
  await auth.api.getSession({ headers: request.headers })
}`,
    'storage.js': `import { hearsayDriver } from 'hearsay/unstorage'
import { createStorage } from 'unstorage'
import { cluster } from './cluster.js'
export const storage = createStorage({ driver: hearsayDriver({ cluster }) })`,
    'app/layout.js': next.files['app/layout.js'],
    // Rendered during the build.
    'app/banner/page.js': `import { storage } from '../../storage.js'
export default async function Page() {
  return <p>{(await storage.getItem('banner')) ?? 'no banner'}</p>
}`,
    'app/page.js': `import { headers } from 'next/headers'
import { auth } from '../auth.js'
export default async function Page() {
  const session = await auth.api.getSession({ headers: await headers() })
  return <p>{\`user=\${session?.user.name ?? 'none'}\`}</p>
}`,
    'app/api/auth/[...all]/route.js': `import { toNextJsHandler } from 'better-auth/next-js'
import { auth } from '../../../../auth.js'
export const { GET, POST } = toNextJsHandler(auth)`,
    'app/account/route.js': `import { auth } from '../../auth.js'
export async function POST(request) {
  const { name, cookie } = await request.json()
  if (cookie) return Response.json(await auth.api.signOut({ headers: new Headers({ cookie }) }))
  const { headers } = await auth.api.signUpEmail({ body: { name, email: name + '@example.com', password: 'a password' }, returnHeaders: true })
  return new Response(headers.getSetCookie().map((one) => one.split(';')[0]).join('; '))
}`,
    'app/status/route.js': `import { cluster as start } from '../../auth.js'
import { storage } from '../../storage.js'
export async function POST() {
  await storage.getItem('banner')
  const cluster = await start()
  return Response.json({ edition: globalThis.edition, ready: cluster.health().ready, address: cluster.self.address, members: cluster.members().map((one) => one.address) })
}`,
  },
  build: [NEXT, 'build'],
  // The output runs away from node_modules, as in a container image.
  /** @param {string} directory */
  launch(directory) {
    if (image === undefined) {
      image = temporary('next-output')
      cpSync(join(directory, '.next/standalone'), image, { recursive: true, verbatimSymlinks: true })
    }
    return { line: ['server.js'], cwd: image }
  },
  status: next.status,
  exitCode: next.exitCode,
  /** @param {import('../fleet.mjs').Fleet} fleet */
  async run(fleet) {
    await fleet.disrupt(async (round) => {
      const [name, account] = [`user${round}`, `${fleet.pick().url}/account`]
      const cookie = await fleet.write(() => post(account, { name }))
      const userOn = async ({ url }) => /user=(\w+)/.exec(await request(url, { headers: { cookie } }))?.[1]
      await fleet.expect('the session', userOn, name)
      await fleet.write(() => post(account, { cookie }))
      await fleet.expect('the sign-out', userOn, 'none')
    })
    await fleet.hotReload({
      line: (port) => [NEXT, 'dev', '-H', '127.0.0.1', '-p', port],
      file: 'auth.js',
      text: auth,
    })
  },
}
