// Runs all sequences of events on all setups concurrently, inside a sandbox. Its argument is a `Job` as JSON.
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { check } from '../../support/until.mjs'
import { Deployment, type Setup } from './deployment.js'
import { type Event, SEQUENCES, SETUPS, titleOf } from './events.js'
import { Observer, type Outcome } from './observer.js'

export interface Job {
  /** The bundle of member.ts. */
  program: string
  /** Where to write the `Cell`s, as JSON. */
  output: string
}

export interface Cell {
  row: string
  column: string
  /** The cell's text in the manual, or else an error. */
  text: string
  seconds: number
}

const { program, output } = JSON.parse(process.argv[2] as string) as Job
const cells: Cell[] = []

function describe({ remedies, isStateLost }: Outcome): string {
  const action = [...new Set(remedies)].map((command) => `**\`${command}\`**`).join(', ') || 'resumes'
  return isStateLost ? `${action}, state lost` : action
}

async function run(setup: Setup, events: Event[]): Promise<void> {
  const deployment = new Deployment({ ...setup, statesSize: events[0]?.statesSize }, program)
  const observer = new Observer(deployment)
  const settle = async (): Promise<void> => {
    const text = describe(await observer.observe())
    check(text === 'resumes', `before the event or between its steps: ${text}`)
  }
  for (const [index, event] of events.entries()) {
    if (event.needsSecondHost && setup.hosts === 1) break
    const cell: Cell = { row: event.title, column: titleOf(setup), text: '', seconds: 0 }
    cells.push(cell)
    try {
      if (index === 0) await deployment.startHosts(deployment.hosts).then(settle)
      await event.cause(deployment, settle)
      const began = performance.now()
      cell.text = describe(await observer.observe())
      cell.seconds = Math.round((performance.now() - began) / 1000)
    } catch (error) {
      cell.text = String(error)
      break
    }
  }
  await deployment.kill(deployment.workers)
}

// The namespaces and disks are kept here, and vanish with the sandbox.
execFileSync('mount', ['-t', 'tmpfs', 'tmpfs', '/run'])
await Promise.all(SETUPS.flatMap((setup) => SEQUENCES.map((events) => run(setup, events))))
writeFileSync(output, JSON.stringify(cells))
process.exit(0)
