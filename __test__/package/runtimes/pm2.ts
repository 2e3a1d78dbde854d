import assert from 'node:assert/strict'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { Agent, get } from 'node:http'
import { join } from 'node:path'
import { json } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { must } from '../../../scripts/build/tools.mjs'
import { freePort } from '../../support/ports.mjs'
import { until } from '../../support/until.mjs'
import { listing } from '../../system/deployed/listing.mjs'

/** What the guide's listing leaves to the application. */
const application = (startMs: number): string => `import { createServer } from 'node:http'
import { Cluster } from 'hearsay'
await new Promise((resolve) => setTimeout(resolve, ${startMs}))
async function handler(request, response) {
  if (request.url === '/keys') return response.end(JSON.stringify([...cluster.state.keys()]))
  const id = await cluster.state.update('last', (last = 0) => last + 1, { timeoutMs: 30_000 })
  cluster.state.set('order:' + id, true)
  response.end(JSON.stringify(id))
}
`

/** Reloads the shutdown guide's PM2 application under load, and checks that no request or key is lost. */
export async function checkReload(executable: string, app: string, workers: number): Promise<string> {
  const [port, memberPort] = [await freePort(), await freePort()]
  const config = 'ecosystem.config.cjs'
  writeFileSync(
    join(app, config),
    listing('production/shutdown.md', config, { 'instances: 4': `instances: ${workers}` }),
  )
  const ports = { 'listen(8080': `listen(${port}, '127.0.0.1'`, ':7946': `:${memberPort}` }
  const deploy = (startMs: number): void =>
    writeFileSync(
      join(app, 'server.mjs'),
      application(startMs) + listing('production/shutdown.md', '// server.mjs', ports),
    )
  const pm2 = (...words: string[]): Promise<string> =>
    must([process.execPath, executable, ...words], { cwd: app, env: { NODE_ENV: undefined } })
  const pids = async (): Promise<string[]> => (await pm2('pid', 'server')).trim().split('\n')
  const request = async (path: string, agent: Agent | false): Promise<unknown> => {
    const signal = AbortSignal.timeout(60_000)
    return json((await once(get({ host: '127.0.0.1', port, path, agent, signal }), 'response'))[0])
  }

  const ids: unknown[] = []
  const failures: string[] = []
  let isReloading = true
  const sendLoad = async (agent: Agent | false): Promise<void> => {
    for (; isReloading; await sleep(50))
      await request('/', agent).then(
        (id) => ids.push(id),
        (error) => failures.push(error.message),
      )
  }
  try {
    deploy(0)
    await pm2('start', config)
    const before = await pids()
    ids.push(await request('/', false))
    const clients = [sendLoad(false), sendLoad(new Agent({ keepAlive: true }))]
    // Longer than PM2's default wait and `delayMs` together.
    deploy(9_000)
    await pm2('reload', config)
    assert.equal((await pids()).filter((pid) => !before.includes(pid)).length, workers, 'replaced workers')
    isReloading = false
    await Promise.all(clients)
    assert.equal(failures.length, 0, `${failures.length} requests failed: ${[...new Set(failures)]}`)
    assert.equal(new Set(ids).size, ids.length, 'an ID was issued twice')
    await until('a new worker has every key', 30_000, async () => {
      const keys = new Set((await request('/keys', false)) as string[])
      return ids.every((id) => keys.has(`order:${id}`))
    })
    return `a reload with instances: ${workers} lost none of ${ids.length} requests and keys`
  } finally {
    isReloading = false
    await pm2('kill')
  }
}
