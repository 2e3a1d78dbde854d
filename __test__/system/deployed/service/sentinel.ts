import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { must, temporary } from '../../../../scripts/build/tools.mjs'
import { freePort } from '../../../support/ports.mjs'
import { Daemon, pathOf } from './programs.js'

/** About as long as hearsay waits for a silent host. */
const DOWN_AFTER_MS = 5_000

export interface RedisGroup {
  sentinelPorts: number[]
  /** The processes on each of three hosts. The first host has the primary. */
  hosts: Daemon[][]
}

async function start(config: string[], ...flags: string[]) {
  const [directory, port] = [temporary('redis'), await freePort()]
  const file = join(directory, 'redis.conf')
  writeFileSync(file, ['bind 127.0.0.1', `port ${port}`, ...config, ''].join('\n'))
  const daemon = new Daemon('redis', [pathOf('redis-server'), file, ...flags], { cwd: directory })
  const info = () => must([pathOf('redis-cli'), '-h', '127.0.0.1', '-p', String(port), 'info'])
  return { port, daemon, reports: (text: string) => daemon.ready(async () => (await info()).includes(text)) }
}

/** Starts a primary, a replica and three sentinels, and resolves once they can fail over. */
export async function startRedis(): Promise<RedisGroup> {
  const settings = ['appendonly yes', 'save ""', 'repl-diskless-sync-delay 0']
  const primary = await start(settings)
  const replica = await start([...settings, `replicaof 127.0.0.1 ${primary.port}`])
  await replica.reports('master_link_status:up')
  const monitor = [
    `sentinel monitor wiki 127.0.0.1 ${primary.port} 2`,
    `sentinel down-after-milliseconds wiki ${DOWN_AFTER_MS}`,
    // After a split vote, the sentinels wait twice this long.
    `sentinel failover-timeout wiki ${DOWN_AFTER_MS}`,
  ]
  const hosts = [[primary.daemon], [replica.daemon], []]
  const sentinelPorts = await Promise.all(
    hosts.map(async (host: Daemon[]) => {
      const sentinel = await start(monitor, '--sentinel')
      host.push(sentinel.daemon)
      await sentinel.reports('slaves=1,sentinels=3')
      return sentinel.port
    }),
  )
  return { sentinelPorts, hosts }
}
