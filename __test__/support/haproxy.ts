import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { ExecutionContext } from 'ava'
import { scratch } from './backups.ts'
import { freePort } from './ports.mjs'
import { until } from './until.ts'

/** Whether this machine has HAProxy, such as Debian's package haproxy. */
export const hasProxy: boolean = spawnSync('haproxy', ['-v']).error === undefined

/** Serves a local port below `prefix` until the end of the test, and compresses its answers. Returns the URL. */
export async function startProxy(t: ExecutionContext, port: number, prefix: string): Promise<string> {
  const [address, file] = [`127.0.0.1:${await freePort()}`, join(scratch(t), 'haproxy.cfg')]
  const lines = [
    'global',
    'maxconn 100',
    'listen page',
    'mode http',
    ...['connect', 'client', 'server'].map((phase) => `timeout ${phase} 60s`),
    `bind ${address}`,
    'compression algo gzip',
    `http-request return status 404 unless { path_beg ${prefix} }`,
    `http-request redirect location ${prefix}/ if { path ${prefix} }`,
    `http-request replace-path ${prefix}(/.*) \\1`,
    `server member 127.0.0.1:${port}`,
  ]
  writeFileSync(file, `${lines.join('\n')}\n`)
  const proxy = spawn('haproxy', ['-db', '-f', file], { stdio: 'ignore' })
  const exited = once(proxy, 'exit')
  t.teardown(async () => {
    proxy.kill()
    await exited
  })
  await until(async () => (await fetch(`http://${address}/`).catch(() => undefined))?.status === 404, {
    everyMs: 100,
  })
  return `http://${address}${prefix}`
}
