// Follows the tutorial: saves its files, types its commands into one shell, and compares their output.
// Only the port numbers differ.
import { spawn, spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import ava, { type ExecutionContext } from 'ava'
import { freePort } from '../../support/ports.mjs'
import { listingsIn, root } from './manual.js'

const hasShell = process.platform !== 'win32' && spawnSync('bash', ['-c', 'curl --version']).status === 0
const test = hasShell ? ava : ava.skip

/** The commands that the tutorial tells its reader to repeat. All others must work the first time. */
const REPEATABLE = /\/readyz|\/members|\btail /
const PORT = /\b[78]00\d\b/g
const PROMPT = '<prompt>'

const blocks = (language: string): string[] =>
  listingsIn(language).flatMap(({ page, code }) => (page === 'docs/start/getting-started.md' ? code : []))

function createProject(): string {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-tutorial-'))
  mkdirSync(join(directory, 'node_modules/.bin'), { recursive: true })
  symlinkSync(root, join(directory, 'node_modules/hearsay'))
  const cli = '#!/bin/sh\nexec node node_modules/hearsay/dist/cli.cjs "$@"\n'
  writeFileSync(join(directory, 'node_modules/.bin/hearsay'), cli, { mode: 0o755 })
  for (const code of blocks('js')) writeFileSync(join(directory, /^\/\/ (\S+)/.exec(code)?.[1] ?? ''), code)
  // Without a terminal, curl would draw a progress meter.
  writeFileSync(join(directory, '.curlrc'), 'silent\n')
  return directory
}

/** Returns a function that runs a command and resolves with its output. */
function openShell(t: ExecutionContext, cwd: string): (command: string) => Promise<string> {
  const env = { ...process.env, CURL_HOME: cwd, no_proxy: '*', FORCE_COLOR: '0' }
  const shell = spawn('bash', { cwd, env })
  // The trap also runs if this process is killed, because the shell's input then closes.
  shell.stdin.write(`trap 'kill -KILL $(jobs -p) 2> /dev/null' EXIT\n`)
  shell.stderr.setEncoding('utf8').on('data', (text) => t.log(text))
  const closed = new Promise((resolve) => shell.once('close', resolve))
  t.teardown(async () => {
    shell.kill()
    await closed
  })
  const lines = createInterface(shell.stdout)[Symbol.asyncIterator]()
  return async (command) => {
    shell.stdin.write(`${command}\necho '${PROMPT}'\n`)
    let output = ''
    for (;;) {
      const { value, done } = await lines.next()
      if (done) throw new Error(`the shell exited during: ${command}`)
      if (value.endsWith(PROMPT)) return output + value.slice(0, -PROMPT.length)
      output += `${value}\n`
    }
  }
}

test('each command of the tutorial prints what the page shows', async (t) => {
  t.timeout(300_000)
  const directory = createProject()
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  const type = openShell(t, directory)
  const transcript = blocks('console').join('')
  const shownPorts = [...new Set(transcript.match(PORT))]
  const ports = new Set<number>()
  while (ports.size < shownPorts.length) ports.add(await freePort())
  const steps = transcript.replace(PORT, (port) => String([...ports][shownPorts.indexOf(port)]))
  for (const step of steps.split(/^\$ /m).slice(1)) {
    const [command = '', ...rest] = step.split('\n')
    const shown = rest.join('\n')
    const deadline = performance.now() + 60_000
    let output = await type(command)
    while (output !== shown && REPEATABLE.test(command) && performance.now() < deadline) {
      await sleep(200)
      output = await type(command)
    }
    t.is(output, shown, command)
  }
})
