import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { must, temporary } from '../../../../scripts/build/tools.mjs'
import { freePort } from '../../../support/ports.mjs'
import { FIRST_HOSTS, type Host, type Network } from './network.ts'
import { Daemon, pathOf } from './programs.ts'

/** About as long as hearsay waits for a silent host. */
const DOWN_AFTER_MS = 5_000

export interface RedisGroup {
  /** The `ip:port` of each host's sentinel. */
  sentinels: string[]
  /** The processes on each of three hosts. The first host has the primary. */
  hosts: Daemon[][]
  /** The current roles of the first two hosts' servers. */
  roles(): Promise<string[]>
}

async function start(network: Network, host: Host, config: string[], ...flags: string[]) {
  const [directory, port] = [temporary('redis'), await freePort()]
  const file = join(directory, 'redis.conf')
  const ip = network.addressOf(host)
  writeFileSync(file, [`bind ${ip}`, `port ${port}`, 'protected-mode no', ...config, ''].join('\n'))
  const daemon = new Daemon('redis', [...network.launcher(host), pathOf('redis-server'), file, ...flags], {
    cwd: directory,
  })
  const info = () => must([pathOf('redis-cli'), '-h', ip, '-p', String(port), 'info'])
  return {
    ip,
    port,
    daemon,
    info,
    reports: (text: string) => daemon.ready(async () => (await info()).includes(text)),
  }
}

/** Starts a primary, a replica and three sentinels, and resolves once they can fail over. */
export async function startRedis(network: Network): Promise<RedisGroup> {
  const settings = ['appendonly yes', 'save ""', 'repl-diskless-sync-delay 0']
  const primary = await start(network, 0, settings)
  const replica = await start(network, 1, [...settings, `replicaof ${primary.ip} ${primary.port}`])
  await replica.reports('master_link_status:up')
  const monitor = [
    `sentinel monitor wiki ${primary.ip} ${primary.port} 2`,
    `sentinel down-after-milliseconds wiki ${DOWN_AFTER_MS}`,
    // After a split vote, the sentinels wait twice this long.
    `sentinel failover-timeout wiki ${DOWN_AFTER_MS}`,
  ]
  const hosts: Daemon[][] = [[primary.daemon], [replica.daemon], []]
  const sentinels = await Promise.all(
    FIRST_HOSTS.map(async (host) => {
      const sentinel = await start(network, host, monitor, '--sentinel')
      hosts[host]?.push(sentinel.daemon)
      await sentinel.reports('slaves=1,sentinels=3')
      return `${sentinel.ip}:${sentinel.port}`
    }),
  )
  const roles = () => Promise.all([primary, replica].map(async ({ info }) => roleOf(await info())))
  return { sentinels, hosts, roles }
}

function roleOf(info: string): string {
  if (info.includes('role:master')) return 'primary'
  return info.includes('master_link_status:up') ? 'replica' : 'disconnected replica'
}
