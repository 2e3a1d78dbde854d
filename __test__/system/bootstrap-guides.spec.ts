// Runs the listings with which the guides for servers and for StatefulSets bootstrap the locks.
import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { chmodSync, mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { delimiter, dirname, join } from 'node:path'
import { promisify } from 'node:util'
import test, { type ExecutionContext } from 'ava'
import { parseAllDocuments } from 'yaml'
import { Cluster, type Health } from '../../ts/index.js'
import { listingsOf, read, root } from '../package/listings/manual.js'
import { scratch } from '../support/backups.js'
import { main } from '../support/cli.js'
import { freeAddress, freePort } from '../support/ports.mjs'
import { until } from '../support/until.js'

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

/** The only listing of a page that is in this language and contains this text. */
function listingOf(page: string, language: string, text: string): string {
  const found = listingsOf(page).filter((each) => each.language === language && each.code.includes(text))
  if (found.length !== 1) throw new Error(`${page} has ${found.length} listings with ${text}`)
  return found[0]?.code ?? ''
}

/** A project directory in which hearsay is installed. */
function createProject(t: ExecutionContext): string {
  const project = scratch(t)
  mkdirSync(join(project, 'node_modules/.bin'), { recursive: true })
  symlinkSync(root, join(project, 'node_modules/hearsay'))
  // npm would make the script executable.
  writeExecutable(
    join(project, 'node_modules/.bin/hearsay'),
    `#!/usr/bin/env node\nrequire(${JSON.stringify(main)})`,
  )
  return project
}

function writeExecutable(path: string, text: string): void {
  writeFileSync(path, text)
  chmodSync(path, 0o755)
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

/** Runs a shell listing, with the programs in `project` first in its path. Returns what it prints. */
async function runListing(code: string, project: string): Promise<string> {
  const { HEARSAY_HTTP: _, HEARSAY_TOKEN: __, ...inherited } = process.env
  const PATH = [project, dirname(process.execPath), process.env.PATH].join(delimiter)
  return (await promisify(execFile)('sh', ['-ec', code], { cwd: project, env: { ...inherited, PATH } }))
    .stdout
}

async function healthOf({ adminPort }: Server): Promise<Health | undefined> {
  const headers = { authorization: `Bearer ${TOKEN}` }
  const response = await fetch(`http://127.0.0.1:${adminPort}/v1/health`, { headers }).catch(() => undefined)
  return (await response?.json()) as Health | undefined
}

async function awaitsBootstrap(server: Server): Promise<boolean> {
  const health = await healthOf(server)
  return health?.ready === true && health.problems.some(({ code }) => code === 'locks-not-bootstrapped')
}

/** Takes a lock as a script would, which can neither vote nor bootstrap. Returns the fencing token. */
async function takeLock(label: string, servers: Server[]): Promise<number> {
  await using cluster = await Cluster.start({
    cluster: label,
    seeds: servers.map(({ bind }) => bind),
    keys: [KEY],
    locks: { bootstrap: 'manual', voter: false },
    logger: {},
  })
  const token = await cluster.lock('job', (held) => held.token, { timeoutMs: PATIENCE_MS })
  await cluster.leave()
  return token
}

interface Guide {
  /** The `cluster` option of the servers. */
  label: string
  servers: Server[]
  /** The script of each server, and its environment. */
  script: string
  envOf(server: Server): Record<string, string>
  /** Runs the operator's listing, and returns what it prints. */
  bootstrap(): Promise<string>
}

/** Checks that locks wait for the listing, and resume without it after all servers are killed. */
async function followGuide(t: ExecutionContext, guide: Guide): Promise<void> {
  t.timeout(600_000)
  const { label, servers, script, envOf } = guide
  let running: ChildProcess[] = []
  const start = (): void => {
    running = servers.map((server) =>
      spawn(process.execPath, [script], {
        env: { ...process.env, ...envOf(server) },
        stdio: ['ignore', 'ignore', 'inherit'],
      }),
    )
  }
  const kill = () => Promise.all(running.map((child) => child.kill('SIGKILL') && once(child, 'exit')))
  t.teardown(kill)

  start()
  for (const server of servers) await until(() => awaitsBootstrap(server), { everyMs: 200 })
  t.regex(await guide.bootstrap(), /^locks are bootstrapped$/m)
  const first = await takeLock(label, servers)

  await kill()
  start()
  for (const server of servers) await until(async () => (await healthOf(server))?.ready, { everyMs: 200 })
  t.true((await takeLock(label, servers)) > first)
}

declare("the guide for servers bootstraps the locks once, and they survive all servers' crash", async (t) => {
  const page = 'docs/production/service.md'
  const project = createProject(t)
  const servers = await planServers(project, ['web-1', 'web-2', 'web-3'])
  const [script, envFile] = [join(project, 'server.mjs'), join(project, 'wiki.env')]
  writeFileSync(
    script,
    `import { Cluster } from 'hearsay'
    const options = JSON.parse(process.env.OPTIONS)
    ${listingOf(page, 'js', 'manual')}
    await cluster.listen({ port: Number(process.env.ADMIN_PORT), token: process.env.HEARSAY_TOKEN })`,
  )
  writeFileSync(
    envFile,
    read('examples/service/wiki.env').replace('HEARSAY_TOKEN=', `HEARSAY_TOKEN=${TOKEN}`),
  )
  const command = listingOf(page, 'sh', 'bootstrap-locks')
    .replace('/opt/wiki', `'${project}'`)
    .replace('/etc/wiki.env', `'${envFile}'`)
    .replace(/(?<=--http )\S+/, `127.0.0.1:${servers[0].adminPort}`)
  const shared = { cluster: 'wiki', seeds: servers.map(({ bind }) => bind), bootstrapExpect: 2, keys: [KEY] }
  await followGuide(t, {
    label: shared.cluster,
    servers,
    script,
    envOf: ({ name, bind, directory, adminPort }) => ({
      OPTIONS: JSON.stringify({ ...shared, name, bind, storage: { path: directory }, logger: {} }),
      ADMIN_PORT: String(adminPort),
      HEARSAY_TOKEN: TOKEN,
    }),
    bootstrap: () => runListing(command, project),
  })
})

declare(
  "the guide for StatefulSets bootstraps the locks once, and they survive all pods' crash",
  async (t) => {
    const { metadata, spec } = parseAllDocuments(read('examples/deployment/statefulset.yaml'))
      .map((document) => document.toJS())
      .find(({ kind }) => kind === 'StatefulSet')
    const variables: { name: string; value?: string }[] = spec.template.spec.containers[0].env
    const literals = Object.fromEntries(
      variables.flatMap(({ name, value }) => (value ? [[name, value]] : [])),
    )
    const project = createProject(t)
    const names = Array.from({ length: spec.replicas }, (_, index) => `${metadata.name}-${index}`)
    const pods = await planServers(project, names)
    const [first] = pods
    // Stands in for kubectl. The pods are ready before the listing runs.
    writeExecutable(
      join(project, 'kubectl'),
      `#!/bin/sh
    case "$1 $2 $3" in
      'rollout status statefulset/${metadata.name}') ;;
      'exec ${first.name} --') shift 3; HEARSAY_TOKEN=${TOKEN} HEARSAY_HTTP=127.0.0.1:${first.adminPort} exec "$@" ;;
      *) echo "unknown: kubectl $*" >&2; exit 1 ;;
    esac`,
    )
    await followGuide(t, {
      label: 'api',
      servers: pods,
      script: join(root, 'examples/deployment/server.mjs'),
      envOf: ({ name, bind, directory, adminPort, appPort }) => ({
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
      }),
      async bootstrap() {
        const probe = spec.template.spec.containers[0].readinessProbe.httpGet.path
        for (const { appPort } of pods)
          await until(() =>
            fetch(`http://127.0.0.1:${appPort}${probe}`).then(
              ({ ok }) => ok,
              () => false,
            ),
          )
        return runListing(listingOf('docs/production/kubernetes.md', 'sh', 'bootstrap-locks'), project)
      },
    })
  },
)
