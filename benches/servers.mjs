// Starts the servers that hearsay is compared with. They are taken from PATH, or from the variables named here.
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { freePort } from '../__test__/support/ports.mjs'

/** Nothing is written to disk but by etcd, which always does so. Buffers are large, so that a slow subscriber is not cut off. */
const SERVERS = {
  redis: {
    program: 'redis-server',
    variable: 'REDIS_SERVER',
    install: 'apt-get install redis-server, or micromamba create -p servers -c conda-forge redis-server',
    args: (port, folder) => [
      ...`--port ${port} --bind 127.0.0.1 --appendonly no --client-output-buffer-limit pubsub 0 0 0`.split(
        ' ',
      ),
      ...['--dir', folder, '--save', ''],
    ],
  },
  nats: {
    program: 'nats-server',
    variable: 'NATS_SERVER',
    install: 'apt-get install nats-server, or go install github.com/nats-io/nats-server/v2@latest',
    args: (port, folder) => {
      const file = join(folder, 'nats.conf')
      const limits = 'max_pending: 1073741824\nmax_payload: 2097152'
      const store = `jetstream { store_dir: ${JSON.stringify(folder)} }`
      writeFileSync(file, `listen: 127.0.0.1:${port}\n${limits}\n${store}\n`)
      return ['-c', file]
    },
  },
  etcd: {
    program: 'etcd',
    variable: 'ETCD',
    install: 'apt-get install etcd-server, or micromamba create -p servers -c conda-forge etcd',
    // `peers` and each of `group` are a port on loopback, or `ip:port`.
    args: (port, folder, peers, group = [peers]) => {
      const url = (one) => `http://${typeof one === 'number' ? `127.0.0.1:${one}` : one}`
      const [own, other] = [port, peers].map(url)
      const all = group.map((one) => `s${one}=${url(one)}`).join(',')
      const listen = `--listen-client-urls ${own} --advertise-client-urls ${own} --listen-peer-urls ${other}`
      const cluster = `--name s${peers} --initial-advertise-peer-urls ${other} --initial-cluster ${all}`
      return ['--data-dir', folder, ...`--log-level error --pre-vote ${listen} ${cluster}`.split(' ')]
    },
  },
  consul: {
    program: 'consul',
    variable: 'CONSUL',
    install: 'micromamba create -p servers -c conda-forge consul',
    // The agent listens only on loopback, and does not check for updates.
    args: async (port, _folder, peers) => [
      ...'agent -dev -bind 127.0.0.1 -client 127.0.0.1 -log-level err'.split(' '),
      ...['-hcl', 'disable_update_check = true', '-hcl', 'connect { enabled = false }'],
      ...[
        '-hcl',
        `ports { http = ${port} server = ${peers} serf_lan = ${await freePort()} serf_wan = -1 dns = -1 grpc = -1 }`,
      ],
    ],
  },
}

const MEMORY = existsSync('/dev/shm') ? '/dev/shm' : tmpdir()

const programOf = ({ program, variable }) => process.env[variable] || program

/** Why the server of this kind cannot run here, and how to get it; undefined if it can, or if the kind has none. */
export function missing(kind) {
  const server = SERVERS[kind]
  if (server === undefined || spawnSync(programOf(server), ['--version']).error === undefined)
    return undefined
  return `${server.program} is neither in PATH nor named by ${server.variable}: ${server.install}`
}

/** The version of this kind's server; undefined if the kind has none or it is not installed. */
export function serverVersion(kind) {
  if (SERVERS[kind] === undefined) return undefined
  const { stdout } = spawnSync(programOf(SERVERS[kind]), ['--version'], { encoding: 'utf8' })
  return /\d+\.\d+\.\d+/.exec(stdout ?? '')?.[0]
}

async function answers(port) {
  const socket = connect(port, '127.0.0.1')
  try {
    await once(socket, 'connect', { signal: AbortSignal.timeout(1_000) })
    return true
  } catch {
    return false
  } finally {
    socket.destroy()
  }
}

/** Starts the server of this kind; undefined if the kind has none. A given `directory` is kept when it stops. */
export async function startServer(kind, directory) {
  if (SERVERS[kind] === undefined) return undefined
  return launch(kind, { port: await freePort(), peers: await freePort(), directory })
}

/**
 * Starts one etcd cluster. Its data is in memory where the system has `/dev/shm`, so that no write waits for a
 * disk.
 *
 * @param {number} count the number of servers
 */
export async function startEtcdCluster(count) {
  const ports = []
  for (let i = 0; i < count; i++) ports.push({ port: await freePort(), peers: await freePort() })
  const group = ports.map(({ peers }) => peers)
  return Promise.all(ports.map((own) => launch('etcd', { ...own, group, parent: MEMORY })))
}

/**
 * Starts this host's server of an etcd cluster with one server on each host. It is removed when the process exits.
 *
 * @param {string} ip this host
 * @param {string[]} ips all hosts
 */
export async function startEtcdMember(ip, ips) {
  const directory = mkdtempSync(join(MEMORY, 'hearsay-bench-etcd-'))
  process.once('exit', () => rmSync(directory, { recursive: true, force: true }))
  const [peers, ...group] = [ip, ...ips].map((host) => `${host}:2380`)
  const server = await launch('etcd', { port: 2379, peers, group, directory })
  // The server answers only once it has a leader.
  await fetch(`http://127.0.0.1:${server.port}/health`)
  return server
}

async function launch(kind, { port, peers, group, directory, parent = tmpdir() }) {
  const server = SERVERS[kind]
  const folder = directory ?? mkdtempSync(join(parent, `hearsay-bench-${kind}-`))
  const child = spawn(programOf(server), await server.args(port, folder, peers, group), { stdio: 'ignore' })
  const end = () => child.kill()
  process.once('exit', end)
  for (let tries = 0; !(await answers(port)); tries++) {
    if (tries === 2_000) throw new Error(`${server.program} does not answer`)
    await sleep(5)
  }
  return {
    port,
    pid: child.pid,
    async stop() {
      process.off('exit', end)
      child.kill()
      if (child.exitCode === null && child.signalCode === null) await once(child, 'exit')
      if (directory === undefined) rmSync(folder, { recursive: true, force: true })
    },
  }
}
