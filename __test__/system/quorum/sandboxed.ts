// Runs the sequences of events on their setups concurrently, inside a sandbox. Its argument is a `Job` as JSON.
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { check } from '../../support/until.mjs'
import { type Cell, describe, type Outcome, withSteps } from './cells.ts'
import { Deployment } from './deployment.ts'
import { type Event, titleOf } from './events.ts'
import { Observer } from './observer.ts'
import { type Job, select } from './table.ts'

const { programs, selection, output } = JSON.parse(process.argv[2] as string) as Job

async function play(deployment: Deployment, started: Promise<void>, events: Event[]): Promise<Cell[]> {
  const observer = new Observer(deployment)
  const steps: Outcome[] = []
  const settle = async (): Promise<void> => {
    const outcome = await observer.observe()
    steps.push(outcome)
    const text = describe(outcome)
    check(text === 'resumes', `before the event or between its steps: ${text}`)
  }
  const cells: Cell[] = []
  for (const event of events) {
    const previous = cells.at(-1)
    const cell: Cell = {
      row: event.title,
      column: titleOf(deployment.setup),
      outcome: 'an earlier event failed',
    }
    cells.push(cell)
    if (typeof previous?.outcome === 'string') continue
    try {
      if (previous === undefined) {
        await started
        if (deployment.setup.isManual) await deployment.bootstrapLocks()
        await settle()
      }
      steps.length = 0
      await event.cause(deployment, settle, (key) => observer.expectKey(key))
      cell.outcome = withSteps(await observer.observe(), steps)
    } catch (error) {
      cell.outcome = String(error)
    }
  }
  await deployment.kill(deployment.workers)
  return cells
}

// The namespaces and disks are kept here, and vanish with the sandbox.
execFileSync('mount', ['-t', 'tmpfs', 'tmpfs', '/run'])

const tables = programs.map((program) => ({ program, plays: [] as Promise<Cell[]>[] }))
for (const { events, setups, options } of select(selection))
  for (const setup of setups) {
    // The packages run side by side, under the same load. Starting all setups together would distort the waits.
    const starts = tables.map(({ program, plays }) => {
      const deployment = new Deployment(setup, options?.(setup) ?? {}, program)
      const started = deployment.startHosts(deployment.hosts)
      plays.push(play(deployment, started, events))
      return started
    })
    await Promise.allSettled(starts)
  }
const cells = await Promise.all(tables.map(async ({ plays }) => (await Promise.all(plays)).flat()))
writeFileSync(output, JSON.stringify(cells))
process.exit(0)
