// Lints .github/workflows and the files of examples/deployment. If a linter is not installed, it is skipped with a message; if the variable
// CI is set, it is installed first. Exit code 1 if a linter finds something.
import { homedir } from 'node:os'
import { join } from 'node:path'
import { ROOT, run, tally, which } from './tools.mjs'

const FOLDER = join(ROOT, '.cache', 'lint')
const ACTIONLINT = 'github.com/rhysd/actionlint/cmd/actionlint@v1.7.12'
const ZIZMOR = 'zizmor==1.34.0'
const KUBERNETES = 'kubernetes-validate==1.37.0'
/** The command that installs a Python package. Each has its own folder, because pip does not add to an existing one. */
const pip = (folder, wanted) => [
  ...['python3', '-m', 'pip', 'install', '--quiet', '--target'],
  join(FOLDER, folder),
  wanted,
]

const linters = [
  {
    name: 'actionlint',
    find: () => which('actionlint', join(FOLDER, 'bin'), join(homedir(), 'go', 'bin')),
    install: ['go', 'install', ACTIONLINT],
    env: { GOBIN: join(FOLDER, 'bin') },
    args: ['-no-color'],
  },
  {
    name: 'zizmor',
    find: () => which('zizmor', join(FOLDER, 'python', 'bin')),
    install: pip('python', ZIZMOR),
    env: {},
    args: ['--offline', '--no-progress', '--color=never', '.github/workflows', '.github/actions'],
  },
  {
    name: 'kubernetes-validate',
    find: () => which('kubernetes-validate', join(FOLDER, 'kubernetes', 'bin')),
    install: pip('kubernetes', KUBERNETES),
    env: { PYTHONPATH: join(FOLDER, 'kubernetes') },
    args: ['--strict', 'examples/deployment/kubernetes.yaml', 'examples/deployment/statefulset.yaml'],
  },
  {
    name: 'docker-compose',
    find: () => which('docker-compose'),
    env: { HEARSAY_KEYS: 'a key' },
    args: ['--file', 'examples/deployment/compose.yaml', 'config', '--quiet'],
  },
]

const results = tally()
for (const { name, find: found, install, env, args } of linters) {
  if (found() === undefined && process.env.CI && install !== undefined) {
    const { code, output } = await run(install, { quiet: true, env })
    if (code !== 0) console.log(`${name}: ${output.trim().split('\n').at(-1)}`)
  }
  const program = found()
  if (program === undefined) {
    results.say(undefined, `${name}: not installed${install === undefined ? '' : ` (${install.join(' ')})`}`)
    continue
  }
  const { code, output } = await run([program, ...args], { quiet: true, env })
  results.say(code === 0, code === 0 ? name : `${name}: ${output}`)
}
results.end()
