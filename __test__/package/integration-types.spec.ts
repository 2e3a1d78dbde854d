import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import test from 'ava'
import { tools } from '../../scripts/build/tools.mjs'
import { typeErrors } from './type-errors.ts'

const ROOT = fileURLToPath(new URL('../..', import.meta.url))

test('the declarations of all entries compile without skipLibCheck', (t) => {
  t.timeout(600_000)
  const { exports } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8'))
  const entries = Object.keys(exports).filter((name) => name !== './package.json')
  t.true(entries.length > 10)
  const project = mkdtempSync(join(tmpdir(), 'hearsay-types-'))
  t.teardown(() => rmSync(project, { recursive: true, force: true }))
  mkdirSync(join(project, 'node_modules'))
  symlinkSync(ROOT, join(project, 'node_modules', 'hearsay'), 'junction')
  const lines = entries.map((name, i) => `export * as entry${i} from 'hearsay${name.slice(1)}'\n`)
  writeFileSync(join(project, 'program.mts'), lines.join(''))
  // This error shows that declarations are checked.
  writeFileSync(join(project, 'control.d.mts'), "export * from 'hearsay/missing'")
  const args = '--target es2022 --module nodenext --experimentalDecorators program.mts control.d.mts'
  t.deepEqual(
    typeErrors(project, args.split(' ')).map((error) => error.replace(/^(control).*(TS\d+).*/, '$1 $2')),
    ['control TS2307'],
  )
})

test('a project that lists no types, as `tsc --init` writes it, sees the methods of EventEmitter', (t) => {
  const project = mkdtempSync(join(tmpdir(), 'hearsay-types-'))
  t.teardown(() => rmSync(project, { recursive: true, force: true }))
  mkdirSync(join(project, 'node_modules'))
  symlinkSync(ROOT, join(project, 'node_modules', 'hearsay'), 'junction')
  const program = `import { Cluster } from 'hearsay'
    const cluster = await Cluster.start()
    cluster.on('memberJoined', ({ name }) => name.length)`
  writeFileSync(join(project, 'program.mts'), program)
  const compilerOptions = {
    module: 'nodenext',
    target: 'esnext',
    types: [],
    strict: true,
    skipLibCheck: true,
  }
  writeFileSync(join(project, 'tsconfig.json'), JSON.stringify({ compilerOptions }))
  const [node = '', ...script] = tools.typecheck
  t.like(spawnSync(node, [...script, '--noEmit'], { cwd: project, encoding: 'utf8' }), {
    status: 0,
    stdout: '',
  })
})
