import { execFile } from 'node:child_process'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import test from 'ava'

const ROOT = fileURLToPath(new URL('../..', import.meta.url))

/** What the compiler says of a program that imports these entries, without `skipLibCheck`. */
function complaints(entries: readonly string[]): Promise<string[]> {
  const folder = mkdtempSync(join(tmpdir(), 'hearsay-types-'))
  mkdirSync(join(folder, 'node_modules'))
  symlinkSync(ROOT, join(folder, 'node_modules', 'hearsay'), 'junction')
  const lines = entries.map((entry, i) => `import * as entry${i} from '${entry}'\nentry${i}\n`)
  writeFileSync(join(folder, 'program.mts'), lines.join(''))
  const flags = '--noEmit --strict --target es2022 --module nodenext --types node --experimentalDecorators'
  const line = [...flags.split(' '), '--typeRoots', join(ROOT, 'node_modules', '@types'), 'program.mts']
  return new Promise((resolve) => {
    execFile(
      process.execPath,
      [join(ROOT, 'node_modules', 'typescript', 'bin', 'tsc'), ...line],
      { cwd: folder, maxBuffer: 100_000_000 },
      (_error, output) => {
        rmSync(folder, { recursive: true, force: true })
        // Other packages may have errors of their own.
        const ours = output.split('\n').filter((text) => !text.includes('node_modules'))
        resolve(ours.filter((text) => text.includes('error TS')))
      },
    )
  })
}

test('the declarations of all entries compile without skipLibCheck', async (t) => {
  t.timeout(600_000)
  const { exports } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8'))
  const entries = Object.keys(exports).filter((name) => name !== './package.json')
  t.true(entries.length > 10)
  const given = entries.map((name) => `hearsay${name.slice(1)}`)
  t.deepEqual(await complaints(given), [])
  t.is((await complaints(['hearsay/missing'])).length, 1, 'the compiler has run')
})
