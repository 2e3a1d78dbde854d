// `npm run test:system -- restarts PACKAGE [TEXT...]`: compares the restart table of an earlier package with
// that of this build. See "Compare restarts" in scripts/release/README.md.
import { resolve } from 'node:path'
import { obstacle } from '../trials/sandbox.ts'
import {
  type Comparison,
  cellsToRepeat,
  describe,
  describeMeasurements,
  type Outcome,
  regressions,
  render,
  WAITS,
} from './cells.ts'
import { runTable, select } from './table.ts'

const USAGE = `npm run test:system -- restarts PACKAGE [TEXT...]

  PACKAGE  the earlier release with its addon: a tarball of \`npm run pack\`, or a built directory
  TEXT     run only the cells whose name contains a text, such as 'freezes' or 'Rolling restart | 2 hosts'`

/** How often a longer wait or a premature `ready()` is measured before it is listed. */
const MEASUREMENTS = 3

function exit(code: number, message: string): never {
  console[code === 0 ? 'log' : 'error'](message)
  process.exit(code)
}

const [from, ...texts] = process.argv.slice(2)
if (from === undefined || from.startsWith('-')) exit(from === '--help' ? 0 : 2, USAGE)
for (const text of texts) if (select([text]).length === 0) exit(2, `no cell has '${text}' in its name`)
const why = obstacle()
if (why !== undefined) exit(2, `cannot run here: ${why}`)

// npm runs a script in the project's root, but the caller's path is relative to the caller's directory.
const path = resolve(process.env.INIT_CWD ?? '.', from)
const textOf = (outcome: Outcome) => `${describe(outcome)}, ${describeMeasurements(outcome)}`
const runs: Comparison[] = []
let selection = texts.length === 0 ? [''] : texts
while (selection.length > 0 && runs.length < MEASUREMENTS) {
  if (runs.length > 0) console.log(['Measuring these cells again:', ...selection].join('\n  '))
  console.log(
    `Running ${select(selection).length} deployments of each package. Times are for ${WAITS.join('/')}.`,
  )
  const [current = [], earlier = []] = await runTable(selection, path).catch((error: Error) =>
    exit(2, error.message),
  )
  const rows = [...new Set(current.map(({ row }) => row))]
  console.log(`\n${path}:\n\n${render(rows, earlier, textOf)}`)
  console.log(`\nThis build:\n\n${render(rows, current, textOf)}\n`)
  runs.push([current, earlier])
  selection = cellsToRepeat(runs)
}

const [cells] = runs[0] as Comparison
const listed = regressions(runs)
console.log([...listed, `${cells.length - listed.length} passed, ${listed.length} failed`].join('\n'))
process.exitCode = listed.length === 0 ? 0 : 1
