import { execFile } from 'node:child_process'
import { cpSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'

interface Ended {
  code: number
  stdout: string
  stderr: string
}

const scripts = fileURLToPath(new URL('../../scripts', import.meta.url))

function node(script: string, args: string[], env = process.env): Promise<Ended> {
  return promisify(execFile)(process.execPath, [script, ...args], { env }).then(
    ({ stdout, stderr }) => ({ code: 0, stdout, stderr }),
    ({ code, stdout, stderr }) => ({ code, stdout, stderr }),
  )
}

test('npm test lists its parts, and refuses one that is not there', async (t) => {
  const script = join(scripts, 'test.mjs')
  const help = await node(script, ['--help'])
  t.is(help.code, 0)
  for (const part of ['biome', 'clippy', 'tsc', 'cargo', 'ava'])
    t.regex(help.stdout, new RegExp(`^  ${part} `, 'm'))
  const unknown = await node(script, ['--only', 'avva'])
  t.is(unknown.code, 2)
  t.regex(unknown.stderr, /^there is no part 'avva'/)
})

test('installed from a git URL without Rust, it says what is missing and what to do', async (t) => {
  const clone = mkdtempSync(join(tmpdir(), 'hearsay-clone-'))
  t.teardown(() => rmSync(clone, { recursive: true, force: true }))
  cpSync(scripts, join(clone, 'scripts'), { recursive: true })
  mkdirSync(join(clone, 'native'))
  const { code, stderr } = await node(join(clone, 'scripts/build/setup.mjs'), ['--prepare'], { PATH: clone })
  t.is(code, 1)
  t.regex(stderr, /needs Rust .*https:\/\/rustup\.rs/)
  t.regex(stderr, /`npm install hearsay` brings the published binary/)
})

test('events and counters are the same in Rust and TypeScript', async (t) => {
  const { code, stderr } = await node(join(scripts, 'build/generate.mjs'), ['--check'])
  t.is(code, 0, stderr)
})
