import assert from 'node:assert/strict'
import { cpSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from '../../../../scripts/build/tools.mjs'
import { post, request } from '../clients.mjs'
import { eventually } from '../fleet.mjs'
import { listing } from '../listing.mjs'

const example = (file) => [file, readFileSync(join(ROOT, 'examples/next', file), 'utf8')]
/** The example's price is the time at which it was rendered. */
const renderedAt = async (server) => Number(/price=(\d+)/.exec(await request(server.url))[1])

export default {
  checks:
    'in a production build, a revalidation reaches all instances, also those that start later or whose member stops',
  packages: ['next@16.5.3', 'react@19.3.1', 'react-dom@19.3.1'],
  files: {
    'next.config.mjs': listing('integrations/next.md', 'withHearsay'),
    'proxy.js': 'export function proxy() {}',
    ...Object.fromEntries(['app/page.js', 'app/layout.js', 'app/revalidate/route.js'].map(example)),
    'app/status/route.js': `import { getCluster } from 'hearsay/next'
export async function POST() {
  const cluster = await getCluster()
  return Response.json({ ready: cluster.health().ready, address: cluster.self.address, members: cluster.members().map((one) => one.address) })
}`,
    'app/shutdown/route.js': `import { getCluster } from 'hearsay/next'
export async function POST() {
  await (await getCluster()).shutdown({ delayMs: 500 })
  return new Response()
}`,
  },
  build: ['node_modules/next/dist/bin/next', 'build'],
  // Instances that shared a directory would also share the pages that they render.
  launch(directory, name) {
    const cwd = join(directory, name)
    // Like `cp -r`, this gives the pages a time after the revalidations so far.
    const options = { recursive: true, filter: (path) => !/\.next.cache$/.test(path) }
    for (const file of ['.next', 'next.config.mjs']) cpSync(join(directory, file), join(cwd, file), options)
    return { line: [join(directory, 'node_modules/next/dist/bin/next'), 'start', '-H', '127.0.0.1'], cwd }
  },
  status: async (server) => JSON.parse(await post(`${server.url}/status`)),
  // Next.js 16.0 exits with 0.
  exitCode: [143, 0],
  async run(fleet) {
    for (const { log } of fleet.servers) assert.doesNotMatch(log, /Error/, 'the first request failed')
    let revalidatedAt = 0
    const allAreFresh = () =>
      fleet.each((server) =>
        eventually(`a fresh page on ${server.name}`, async () => (await renderedAt(server)) >= revalidatedAt),
      )
    const revalidate = async (server = fleet.pick()) => {
      revalidatedAt = Date.now()
      await post(`${server.url}/revalidate`)
      await allAreFresh()
    }
    // Nothing is revalidated while a replacement starts, so it has to learn of the tag from the others.
    await fleet.disrupt(async () => {
      const isComplete = fleet.servers.length === 3
      await allAreFresh()
      if (isComplete) await revalidate()
    })

    // The instance keeps serving while its member shuts down, and then starts another.
    // Only the newest instance still has live seeds.
    const [stopping, other] = fleet.servers.toReversed()
    for (const revalidating of [other, stopping]) {
      let hasStopped = false
      const stopped = post(`${stopping.url}/shutdown`).finally(() => (hasStopped = true))
      while (!hasStopped) await Promise.all([renderedAt(stopping), post(`${stopping.url}/revalidate`)])
      await Promise.all([stopped, renderedAt(stopping)])
      await revalidate(revalidating)
      stopping.restarts = (stopping.restarts ?? 0) + 1
    }
  },
}
