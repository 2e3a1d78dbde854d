// node request.mjs [--copy DIRECTORY] PATH SCRIPT [ARGUMENT...]: runs a built server, and prints its response for PATH.
// With `--copy`, the server runs in a copy of that directory, away from node_modules, as in a Dockerfile.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { cpSync, existsSync } from 'node:fs'
import { join, relative } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { ROOT, temporary } from '../../../scripts/build/tools.mjs'
import { freePort } from '../../support/ports.mjs'

const { values, positionals } = parseArgs({ options: { copy: { type: 'string' } }, allowPositionals: true })
const [path, script, ...rest] = positionals
const cwd = values.copy === undefined ? process.cwd() : temporary('output')
if (values.copy !== undefined) cpSync(values.copy, cwd, { recursive: true, dereference: true })
// Next.js takes the repository for the root of a workspace, so its output has the project in a subdirectory.
const nested = join(relative(ROOT, process.cwd()), script)
const line = [existsSync(join(cwd, nested)) ? nested : script, ...rest]

const port = await freePort()
const env = { ...process.env, HOST: '127.0.0.1', HOSTNAME: '127.0.0.1', PORT: String(port) }
const server = spawn(process.execPath, line, { cwd, env, stdio: 'inherit' })
const exited = once(server, 'exit')

/** @type {() => Promise<Response>} */
async function requestOnceListening() {
  while (server.exitCode === null && server.signalCode === null) {
    const response = await fetch(`http://127.0.0.1:${port}${path}`).catch(() => sleep(100))
    if (response !== undefined) return response
  }
  throw new Error('the server exited before it responded')
}

try {
  console.log(await (await requestOnceListening()).text())
} finally {
  server.kill('SIGKILL')
  await exited
}
