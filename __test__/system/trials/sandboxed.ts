// The program that `sandbox.ts` starts in new namespaces. Its argument is a `Job` as JSON. It writes the
// result into the job's directory.
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { report } from './report.ts'
import type { Job, Result } from './sandbox.ts'
import { trial } from './trial.ts'

const { plan, programs, directory, command } = JSON.parse(process.argv[2] as string) as Job
// `ip netns` keeps its namespaces here. With a private directory, they vanish with this process.
execFileSync('mount', ['-t', 'tmpfs', 'tmpfs', '/run'])
const outcome = await trial(plan, programs, directory)
const { violations, tallies } = outcome.verdict
if (violations.length > 0)
  writeFileSync(join(directory, 'history.json'), JSON.stringify(outcome.facts.history))
const result: Result = { violations, tallies, lines: report(plan, outcome, command) }
writeFileSync(join(directory, 'result.json'), JSON.stringify(result))
process.exit(0)
