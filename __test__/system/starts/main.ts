// `npm run test:system -- starts [--package FILE] [--parallel N] [NAME=VALUE...]`: restarts real processes in
// every pair of the ways to start (table.ts). `--package` tests a packed library instead of this repository's
// build. Values such as `fault=dns` select rows.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { install, obstacle, runInSandbox } from '../trials/sandbox.ts'
import { pairwise, valuesOf } from './table.ts'

const path = (relative: string): string => fileURLToPath(new URL(relative, import.meta.url))
const { values, positionals } = parseArgs({
  options: { package: { type: 'string' }, parallel: { type: 'string', default: '2' } },
  allowPositionals: true,
})
const rows = pairwise().filter((row) => positionals.every((value) => valuesOf(row).includes(value)))
if (rows.length === 0) throw new Error(`no row has ${positionals.join(' ')}`)
if (!/^[1-9]\d?$/.test(values.parallel)) throw new Error('--parallel must be an integer from 1 to 99')
const why = obstacle()
if (why !== undefined) throw new Error(`cannot run here: ${why}`)

const directory = mkdtempSync(join(tmpdir(), 'hearsay-starts-'))
let failed = 0
try {
  const tarball = values.package && resolve(process.env.INIT_CWD ?? '.', values.package)
  const program = await install(directory, tarball, path('./member.ts'))
  const queue = rows.values()
  const runRows = async (): Promise<void> => {
    for (const row of queue) if ((await runInSandbox(path('./row.ts'), { row, program })) !== 0) failed++
  }
  await Promise.all(Array.from({ length: Number(values.parallel) }, runRows))
} finally {
  rmSync(directory, { recursive: true, force: true })
}
process.stdout.write(`${rows.length - failed} passed, ${failed} failed\n`)
process.exitCode = failed === 0 ? 0 : 1
