// Produces the table in docs/production/quorum.md on real processes. With HEARSAY_UPDATE=1, it writes the table there.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import test from 'ava'
import { bundle } from '../support/bundle.js'
import { EVENTS, SETUPS, titleOf } from './quorum/events.js'
import type { Cell, Job } from './quorum/sandboxed.js'
import { obstacle, runInSandbox } from './trials/sandbox.js'

const PAGE = new URL('../../docs/production/quorum.md', import.meta.url)
const TABLE = /^\| event \|.*(\n\|.*)*/m

function render(cells: Cell[], textOf: (cell: Cell) => string): string {
  const columns = SETUPS.map(titleOf)
  const line = (texts: string[]): string => `| ${texts.join(' | ')} |`
  const at = (row: string, column: string): string =>
    cells.filter((cell) => cell.row === row && cell.column === column).map(textOf)[0] ?? 'n/a'
  return [
    line(['event', ...columns]),
    `${'|---'.repeat(columns.length + 1)}|`,
    ...EVENTS.map(({ title }) => line([title, ...columns.map((column) => at(title, column))])),
  ].join('\n')
}

const why = obstacle()
if (why !== undefined) console.log(`the table of restarts and failures is skipped: ${why}`)
const sandboxed = why === undefined ? test : test.skip

sandboxed('restarts and failures on one, two and three hosts have the documented results', async (t) => {
  t.timeout(900_000)
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-quorum-'))
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  const program = await bundle(new URL('./quorum/member.ts', import.meta.url))
  const job: Job = { program, output: join(directory, 'cells.json') }
  t.is(await runInSandbox(fileURLToPath(new URL('./quorum/sandboxed.ts', import.meta.url)), job), 0)

  const cells = JSON.parse(readFileSync(job.output, 'utf8')) as Cell[]
  t.log(render(cells, ({ seconds }) => `${seconds} s`))
  const table = render(cells, ({ text }) => text)
  const page = readFileSync(PAGE, 'utf8')
  if (process.env.HEARSAY_UPDATE === '1')
    writeFileSync(
      PAGE,
      page.replace(TABLE, () => table),
    )
  else t.is(table, TABLE.exec(page)?.[0] ?? '')
})
