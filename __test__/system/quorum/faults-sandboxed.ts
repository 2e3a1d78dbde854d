// Runs each fault once, inside a sandbox. Its argument is a `FaultJob` as JSON.
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { Deployment } from './deployment.ts'
import { FAULTS, Stage } from './faults.ts'
import { type Entry, type History, now } from './history.ts'

export interface FaultJob {
  /** The installation of member.ts. */
  program: string
  seed: number
  /** Where to write the `FaultResult`, as JSON. */
  output: string
}

export interface FaultResult extends History {
  /** The faults after which all workers resumed, each with the seconds that this took. */
  resumed: [fault: string, seconds: number][]
  /** Why the run stopped early. */
  failure?: string
}

const FILE = '/run/history'

const { program, seed, output } = JSON.parse(process.argv[2] as string) as FaultJob

// The namespaces and disks are kept here, and vanish with the sandbox.
execFileSync('mount', ['-t', 'tmpfs', 'tmpfs', '/run'])
writeFileSync(FILE, '')

const deployment = new Deployment({ hosts: 3, storage: true }, {}, program)
const stage = new Stage(deployment, FILE, seed)
const result: FaultResult = { entries: [], unsaved: stage.unsaved, resumed: [] }
let step = 'the first start'
try {
  await stage.startHosts(deployment.hosts)
  await stage.untilAllWork()
  for (const [name, cause] of stage.shuffled(Object.entries(FAULTS))) {
    step = name
    await stage.wait(500, 3_000)
    await cause(stage, await stage.leaderFirst())
    const ended = now()
    await stage.untilAllWork()
    result.resumed.push([name, Math.round((now() - ended) / 1_000)])
  }
} catch (error) {
  result.failure = `${step}: ${error}`
}
await deployment.kill(deployment.workers)
const lines = readFileSync(FILE, 'utf8').split('\n').slice(0, -1)
result.entries = lines.map((line) => JSON.parse(line) as Entry)
writeFileSync(output, JSON.stringify(result))
process.exit(0)
