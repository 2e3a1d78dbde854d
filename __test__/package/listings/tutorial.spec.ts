// Follows the tutorial: saves its files, runs its commands, and compares their output.
// Only the port numbers differ.
import { spawn, spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import ava, { type ExecutionContext } from 'ava'
import { freePort } from '../../support/ports.mjs'
import { listingsIn, root } from './manual.ts'

const hasShell = process.platform !== 'win32' && spawnSync('bash', ['-c', 'curl --version']).status === 0
const test = hasShell ? ava : ava.skip

/** The commands that the tutorial tells its reader to repeat. All others must work the first time. */
const REPEATABLE = /\/readyz|\/members|\btail /
const PORT = /\b[78]00\d\b/g
const PROMPT = '<prompt>'

const blocks = (language: string): string[] =>
  listingsIn(language).flatMap(({ page, code }) => (page === 'docs/start/getting-started.md' ? code : []))

/** The first step has three listings in two terminals. All later steps use one shell. */
const FIRST_STEP_LISTINGS = 3

async function withFreePorts(listings: string[]): Promise<string[]> {
  const shown = [...new Set(listings.join('').match(PORT))]
  const ports = new Set<number>()
  while (ports.size < shown.length) ports.add(await freePort())
  return listings.map((text) => text.replace(PORT, (port) => String([...ports][shown.indexOf(port)])))
}

function createProject(t: ExecutionContext): string {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-tutorial-'))
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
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

/** Returns a function that follows a listing in one terminal, whose command runs in the foreground until `^C`. */
function openTerminal(t: ExecutionContext, cwd: string): (listing: string) => Promise<void> {
  const start = (command: string) => {
    const child = spawn('bash', ['-c', `exec ${command} 2>&1`], { cwd })
    t.teardown(() => void child.kill('SIGKILL'))
    return { child, lines: createInterface(child.stdout)[Symbol.asyncIterator]() }
  }
  let running: ReturnType<typeof start> | undefined
  return async (listing) => {
    for (const line of listing.trimEnd().split('\n')) {
      if (line.startsWith('$ ')) {
        running = start(line.slice(2))
        continue
      }
      if (running === undefined) throw new Error(`no command prints: ${line}`)
      if (line === '^C') running.child.kill('SIGINT')
      // After Ctrl+C, the output must close without a further line.
      t.is((await running.lines.next()).value, line === '^C' ? undefined : line)
    }
  }
}

test('the two terminals of the first step print the join and the death', async (t) => {
  t.timeout(300_000)
  const directory = createProject(t)
  const [first, second] = [openTerminal(t, directory), openTerminal(t, directory)]
  const listings = await withFreePorts(blocks('console').slice(0, FIRST_STEP_LISTINGS))
  t.regex(listings.join(''), /^b joined\nb died$/m)
  for (const [i, terminal] of [first, second, first].entries()) await terminal(listings[i] ?? '')
})

test('each further command of the tutorial prints what the page shows', async (t) => {
  t.timeout(300_000)
  const type = openShell(t, createProject(t))
  const steps = (await withFreePorts(blocks('console').slice(FIRST_STEP_LISTINGS))).join('')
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
