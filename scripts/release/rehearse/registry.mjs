// A registry on loopback to which a release can be published: verdaccio, in a process of its own.
import { spawn } from 'node:child_process'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { freePort } from '../../../__test__/support/ports.mjs'

const CONFIG = `storage: ./storage
auth: { htpasswd: { file: ./htpasswd } }
uplinks: {}
packages: { '**': { access: $all, publish: $authenticated } }
max_body_size: 50mb
log: { type: stdout, format: json, level: error }
`

/**
 * Starts a registry that keeps everything in `folder`, and makes a user there. Returns its address, and the settings of npm with which
 * that user publishes.
 *
 * @param {string} program the script of verdaccio
 * @param {string} folder
 */
export async function startRegistry(program, folder) {
  mkdirSync(folder, { recursive: true })
  writeFileSync(join(folder, 'config.yaml'), CONFIG)
  const host = `127.0.0.1:${await freePort()}`
  const url = `http://${host}/`
  const line = [program, '--config', join(folder, 'config.yaml'), '--listen', host]
  const child = spawn(process.execPath, line, { cwd: folder, stdio: ['ignore', 'ignore', 'inherit'] })
  const stop = () => child.kill()
  process.once('exit', stop)
  const user = { name: 'rehearsal', password: 'of the rehearsal' }
  for (;;) {
    if (child.exitCode !== null) throw new Error(`the registry ended with code ${child.exitCode}`)
    try {
      const answer = await fetch(`${url}-/user/org.couchdb.user:${user.name}`, {
        method: 'PUT',
        headers: { 'content-type': 'application/json' },
        body: JSON.stringify(user),
      })
      const { token } = await answer.json()
      if (token === undefined) throw new Error(`the registry gave no token: ${answer.status}`)
      const settings = join(folder, 'npmrc')
      writeFileSync(settings, `registry=${url}\n//${host}/:_authToken=${token}\n`)
      return { url, settings, stop }
    } catch (error) {
      if (error.cause === undefined) throw error
      await sleep(200)
    }
  }
}
