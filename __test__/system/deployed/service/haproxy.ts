import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { temporary } from '../../../../scripts/build/tools.mjs'
import { freePort } from '../../../support/ports.mjs'
import { Daemon, passesProbe, pathOf } from './programs.ts'

/** Starts haproxy with the configuration of the service that is installed in `project`. */
export async function startHaproxy(
  project: string,
  serverAddresses: string[],
): Promise<{ url: string; daemon: Daemon }> {
  const port = await freePort()
  let config = readFileSync(join(project, 'haproxy.cfg'), 'utf8')
  config += serverAddresses.map((one, index) => `  server web-${index + 1} ${one}\n`).join('')

  const file = join(temporary('haproxy'), 'haproxy.cfg')
  writeFileSync(file, config)
  const daemon = new Daemon('haproxy', [pathOf('haproxy'), '-db', '-n', '400', '-f', file], {
    env: { PORT: String(port) },
  })
  await daemon.ready(() => passesProbe(`127.0.0.1:${port}`))
  return { url: `http://127.0.0.1:${port}`, daemon }
}
