import { spawnSync } from 'node:child_process'
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import test from 'ava'

const ROOT = fileURLToPath(new URL('../..', import.meta.url))

/** The application code that examples may use without declaring it. */
const GLOBALS = `
const cluster: import('hearsay').Cluster
const users: import('hearsay/cache').Cache<{ name: string } | undefined>
const views: import('hearsay/counters').Counters
const online: import('hearsay/presence').Presence<{ name: string }>
const server: import('node:http').Server
const socket: import('node:net').Socket
class AppModule {}
function charge(fence: { token: number; signal: AbortSignal }): Promise<void>
function runDueJobs(fence: { partition?: string; token: number; signal: AbortSignal }): Promise<void>
function findUser(id: string): Promise<{ name: string } | undefined>
function sendReport(day: string): Promise<void>
`

/**
 * Every `@example` in `ts/`, named by its file and line. `code` is undefined unless a fenced `ts` block
 * follows the tag.
 */
function examples() {
  const files = readdirSync(join(ROOT, 'ts'), { recursive: true, encoding: 'utf8' })
  return files
    .filter((file) => file.endsWith('.ts'))
    .flatMap((file) => {
      const text = readFileSync(join(ROOT, 'ts', file), 'utf8')
      return [...text.matchAll(/@example\b(?:\n *\* ```ts\n(.*?)\n *\* ```\n)?/gs)].map(
        ({ 1: code, index }) => ({
          name: `${file.replace(/[\\/]/g, '_')}-line-${text.slice(0, index).split('\n').length}`,
          code: code?.replace(/^ *\* ?/gm, ''),
        }),
      )
    })
}

test('every @example in a hover text type-checks against the built package', (t) => {
  t.timeout(600_000)
  const found = examples()
  t.true(found.length > 50, `${found.length} examples`)
  t.deepEqual(
    found.filter(({ code }) => code === undefined),
    [],
    'an example is a fenced ts block',
  )

  // Imports resolve as in an application: hearsay from the inner node_modules, other libraries from the outer
  // one.
  const outer = mkdtempSync(join(tmpdir(), 'hearsay-examples-'))
  t.teardown(() => rmSync(outer, { recursive: true, force: true }))
  const app = join(outer, 'app')
  mkdirSync(join(app, 'node_modules'), { recursive: true })
  symlinkSync(join(ROOT, 'node_modules'), join(outer, 'node_modules'), 'junction')
  symlinkSync(ROOT, join(app, 'node_modules', 'hearsay'), 'junction')

  // The control has a type error, which shows that the compiler has checked the files.
  const control = { name: 'control', code: 'cluster.state.set(1, 2)' }
  for (const { name, code } of [...found, control]) writeFileSync(join(app, `${name}.mts`), `${code}\n`)
  writeFileSync(join(app, 'globals.mts'), `declare global {${GLOBALS}}\nexport {}\n`)
  const compilerOptions = {
    noEmit: true,
    strict: true,
    target: 'esnext',
    module: 'nodenext',
    types: ['node'],
    experimentalDecorators: true,
    skipLibCheck: true,
  }
  writeFileSync(join(app, 'tsconfig.json'), JSON.stringify({ compilerOptions }))

  const tsc = join(ROOT, 'node_modules', 'typescript7', 'bin', 'tsc')
  const { stdout } = spawnSync(process.execPath, [tsc, '--pretty', 'false'], { cwd: app, encoding: 'utf8' })
  const errors = stdout.trim().split(/\r?\n(?=\S)/)
  t.deepEqual(
    errors.map((error) => error.replace(/^(control\.mts).*(TS\d+).*/s, '$1 $2')),
    ['control.mts TS2345'],
  )
})
