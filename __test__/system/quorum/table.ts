// Runs the restart table on one or more packages.
import { spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { check } from '../../support/until.mjs'
import { install, runInSandbox } from '../trials/sandbox.ts'
import { type Cell, nameOf } from './cells.ts'
import { SEQUENCES, type Sequence, titleOf } from './events.ts'
import { RELEASE_SEQUENCES } from './release-events.ts'

/** The manual's rows, or the cells of any row whose name contains one of these texts. */
export type Selection = 'manual' | string[]

export interface Job {
  /** The installation of member.ts for each package. */
  programs: string[]
  selection: Selection
  /** Where to write the cells of each package, as JSON. */
  output: string
}

const path = (relative: string): string => fileURLToPath(new URL(relative, import.meta.url))

/** The sequences that lead to the selected cells. */
export function select(selection: Selection): Sequence[] {
  if (selection === 'manual') return SEQUENCES
  return [...RELEASE_SEQUENCES, ...SEQUENCES].flatMap((sequence) =>
    sequence.setups.flatMap((setup) => {
      const last = sequence.events.findLastIndex(({ title }) =>
        selection.some((text) => nameOf(title, titleOf(setup)).includes(text)),
      )
      return last < 0 ? [] : [{ ...sequence, events: sequence.events.slice(0, last + 1), setups: [setup] }]
    }),
  )
}

/** Returns the cells of this repository's build, and then those of each tarball or built directory in `others`. */
export async function runTable(selection: Selection, ...others: string[]): Promise<Cell[][]> {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-quorum-'))
  try {
    const job: Job = { programs: [], selection, output: join(directory, 'cells.json') }
    for (const [n, from] of [path('../../..'), ...others].entries()) {
      const program = await install(join(directory, String(n)), from, path('./member.ts'))
      const { status, stderr } = spawnSync(process.execPath, [program], { encoding: 'utf8' })
      check(status === 0, `${from} is no built package: ${/^\w*Error.*/m.exec(stderr) ?? stderr}`)
      job.programs.push(program)
    }
    const code = await runInSandbox(path('./sandboxed.ts'), job)
    check(code === 0, `the sandbox exited with ${code}`)
    return JSON.parse(readFileSync(job.output, 'utf8')) as Cell[][]
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
}
