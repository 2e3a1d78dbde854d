// Checks that the StatefulSet's server grants locks without an operator, also after a crash of all pods.
import { type ChildProcess, spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { join } from 'node:path'
import test from 'ava'
import { parseAllDocuments } from 'yaml'
import { Cluster, type Health } from '../../ts/index.ts'
import { read, root } from '../package/listings/manual.ts'
import { scratch } from '../support/backups.ts'
import { freeAddress, freePort } from '../support/ports.mjs'
import { until } from '../support/until.ts'

const declare = process.platform === 'win32' ? test.skip : test.serial

const KEY = randomBytes(32).toString('base64')
const TOKEN = randomBytes(16).toString('hex')
const PATIENCE_MS = 100_000

interface Server {
  name: string
  bind: string
  adminPort: number
  appPort: number
  directory: string
}

async function planServers(project: string, names: string[]): Promise<[Server, ...Server[]]> {
  const plan = async (name: string): Promise<Server> => ({
    name,
    bind: await freeAddress(),
    adminPort: await freePort(),
    appPort: await freePort(),
    directory: join(project, name),
  })
  return (await Promise.all(names.map(plan))) as [Server, ...Server[]]
}

async function healthOf({ adminPort }: Server): Promise<Health | undefined> {
  const headers = { authorization: `Bearer ${TOKEN}` }
  const response = await fetch(`http://127.0.0.1:${adminPort}/v1/health`, { headers }).catch(() => undefined)
  return (await response?.json()) as Health | undefined
}

/** Takes a lock as a script would, and returns the fencing token. */
async function takeLock(servers: Server[]): Promise<number> {
  await using cluster = await Cluster.start({
    cluster: 'api',
    seeds: servers.map(({ bind }) => bind),
    keys: [KEY],
    locks: { voter: false },
    logger: {},
  })
  const token = await cluster.lock('job', (held) => held.token, { timeoutMs: PATIENCE_MS })
  await cluster.leave()
  return token
}

declare("the StatefulSet grants locks without a command, and they survive all pods' crash", async (t) => {
  t.timeout(600_000)
  const { metadata, spec } = parseAllDocuments(read('examples/deployment/statefulset.yaml'))
    .map((document) => document.toJS())
    .find(({ kind }) => kind === 'StatefulSet')
  const variables: { name: string; value?: string }[] = spec.template.spec.containers[0].env
  const literals = Object.fromEntries(variables.flatMap(({ name, value }) => (value ? [[name, value]] : [])))
  const names = Array.from({ length: spec.replicas }, (_, index) => `${metadata.name}-${index}`)
  const pods = await planServers(scratch(t), names)
  const envOf = ({ name, bind, directory, adminPort, appPort }: Server) => ({
    ...process.env,
    ...literals,
    HOSTNAME: name,
    HEARSAY_BIND: bind,
    HEARSAY_SEEDS: pods.map((pod) => pod.bind).join(),
    HEARSAY_KEYS: KEY,
    HEARSAY_TOKEN: TOKEN,
    METRICS_HOST: '127.0.0.1',
    METRICS_PORT: String(adminPort),
    PORT: String(appPort),
    STORAGE_PATH: directory,
  })
  let running: ChildProcess[] = []
  const start = async (): Promise<void> => {
    const script = join(root, 'examples/deployment/server.mjs')
    running = pods.map((pod) =>
      spawn(process.execPath, [script], { env: envOf(pod), stdio: ['ignore', 'ignore', 'inherit'] }),
    )
    for (const pod of pods) await until(async () => (await healthOf(pod))?.ready, { everyMs: 200 })
  }
  const kill = () => Promise.all(running.map((child) => child.kill('SIGKILL') && once(child, 'exit')))
  t.teardown(kill)

  await start()
  const first = await takeLock(pods)
  await kill()
  await start()
  t.true((await takeLock(pods)) > first)
})
