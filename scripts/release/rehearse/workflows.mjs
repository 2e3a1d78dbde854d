// Runs jobs of the workflows on this machine, in a new clone, with `act` (github.com/nektos/act). The jobs run in no container. Three actions
// have stand-ins in the folder `actions`: this machine has its Node.js, and artifacts go to a folder.
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { stripVTControlCharacters } from 'node:util'
import { ROOT, run, which } from '../../build/tools.mjs'
import { makeClone } from './clone.mjs'

const ACT = 'github.com/nektos/act@v0.2.87'
const ACTIONS = join(ROOT, 'scripts/release/rehearse/actions')
/** Where act copies the clone to for each job. Below a folder named `.cache` biome would judge the same files differently. */
const JOBS_FOLDER = join(ROOT, 'target', 'rehearse')

/** The jobs that run on an x64 Linux and are not covered by the rehearsal of a release. Those of nightly take hours, so they must be named. */
const JOBS = [
  ['release', 'check'],
  ['release', 'sbom'],
  ['ci', 'lint'],
  ['ci', 'cargo'],
  ['ci', 'ava'],
  ['ci', 'quick'],
]

async function findAct(folder) {
  const found = which('act') ?? join(folder, 'bin', 'act')
  if (existsSync(found)) return found
  const { code, output } = await run(['go', 'install', ACT], {
    quiet: true,
    env: { GOBIN: join(folder, 'bin') },
  })
  if (code !== 0) throw new Error(`act is not installed, and \`go install ${ACT}\` failed:\n${output}`)
  return found
}

/** Where the jobs install what they need, so that the Rust, Go and Python of this machine stay as they are. */
function homes(folder) {
  const python = join(folder, 'python')
  return {
    XDG_CACHE_HOME: JOBS_FOLDER,
    RUSTUP_HOME: join(folder, 'rustup'),
    GOPATH: join(folder, 'go'),
    PYTHONUSERBASE: python,
    PIP_USER: '1',
    PATH: [join(python, 'bin'), process.env.PATH].join(delimiter),
  }
}

/** For each action with a stand-in the option that replaces it, in the versions that the workflows name. */
function standIns() {
  const workflows = join(ROOT, '.github', 'workflows')
  const text = readdirSync(workflows).map((name) => readFileSync(join(workflows, name), 'utf8'))
  const used = new Set(text.join('').match(/actions\/[\w-]+@[0-9a-f]{40}/g))
  return [...used].flatMap((action) => {
    const folder = join(ACTIONS, /\/([\w-]+)@/.exec(action)?.[1] ?? '')
    return existsSync(folder) ? ['--local-repository', `${action}=${folder}`] : []
  })
}

/**
 * @param {string} folder
 * @param {string[]} wanted pairs of a workflow and a job
 * @param {(ok: boolean, text: string) => void} say
 */
export async function rehearseWorkflows(folder, wanted, say) {
  const act = await findAct(folder)
  const clone = join(folder, 'workflows')
  const artifacts = join(folder, 'artifacts')
  await makeClone(clone)
  for (const old of [artifacts, JOBS_FOLDER]) rmSync(old, { recursive: true, force: true })
  mkdirSync(artifacts)
  const jobs =
    wanted.length === 0
      ? JOBS
      : Array.from({ length: wanted.length / 2 }, (_, at) => wanted.slice(2 * at, 2 * at + 2))
  const { major } = /^v(?<major>\d+)/.exec(process.version)?.groups ?? {}
  const platforms = ['ubuntu-24.04', 'ubuntu-latest'].flatMap((name) => ['-P', `${name}=-self-hosted`])
  for (const [workflow, job] of jobs) {
    const event = workflow === 'ci' ? 'push' : 'workflow_dispatch'
    const which = ['-W', `.github/workflows/${workflow}.yml`, '-j', job]
    const matrix = ['os:ubuntu-24.04', 'suffix:linux-x64-gnu', `node:${major}`].flatMap((one) => [
      '--matrix',
      one,
    ])
    const env = ['--env', `REHEARSAL_ARTIFACTS=${artifacts}`]
    const line = [act, event, ...which, ...platforms, ...matrix, ...env, ...standIns()]
    const { code, output } = await run(line, { quiet: true, cwd: clone, env: homes(folder) })
    const steps = output.match(/✅ {2}Success - Main/g)?.length ?? 0
    say(
      code === 0 && steps > 0,
      `${workflow} ${job}: ${steps} steps${code === 0 ? '' : `\n${stripVTControlCharacters(output).slice(-4000)}`}`,
    )
  }
}
