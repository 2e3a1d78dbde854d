// `npm run test:package -- hosts [oldest newest] [--only LIBRARY,...] [--no-deployed] [--directory DIRECTORY]`: runs the specs and deployment
// scenarios of each integration against the oldest and the newest version of its host in `HOSTS` of ts/common/supported.ts.
// `--directory` keeps the installed packages for the next run. Downloads from npm. Needs `npm run build` first.
// The last line is `N passed, N failed`.
import { cpSync, existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join, posix, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { choose, must, ROOT, run, tally, temporary, tools } from '../../scripts/build/tools.mjs'
import { HOSTS } from '../../ts/common/supported.ts'
import { installOnce, linkDevDependencies, OBSTACLE } from '../system/deployed/project.mjs'
import { HOST_TESTS } from './host-tests.mjs'

const { values, positionals } = parseArgs({
  options: { only: { type: 'string' }, directory: { type: 'string' }, 'no-deployed': { type: 'boolean' } },
  allowPositionals: true,
})
const ends = choose(positionals.join() || undefined, ['oldest', 'newest'])
const chosen = choose(values.only, Object.keys(HOSTS))
const root = values.directory ? resolve(values.directory) : temporary('hosts')

/** @param {'specs' | 'comparisons' | 'scenarios'} kind */
const testsOf = (kind) => [...new Set(chosen.flatMap((host) => HOST_TESTS[host][kind] ?? []))]

/**
 * The first published version in a range, which need not be its lower bound.
 *
 * @param {string} name
 * @param {string} range
 */
async function oldestIn(name, range) {
  const file = join(root, `.oldest-${encodeURIComponent(name + range)}`)
  if (!existsSync(file))
    writeFileSync(file, await must([...tools.npm, 'view', `${name}@${range}`, 'version', '--json']))
  /** @type {string[]} */
  const versions = [JSON.parse(readFileSync(file, 'utf8'))].flat()
  return versions.sort((a, b) => a.localeCompare(b, 'en', { numeric: true }))[0]
}

/**
 * Installs all hosts at one end of their ranges, with the packages that are released together with them.
 *
 * @param {string} directory
 * @param {string} end
 */
async function install(directory, end) {
  const ranges = Object.entries(HOSTS).flatMap(([host, { versions }]) =>
    [host, ...(HOST_TESTS[host].companions ?? [])].map((name) => [name, `>=${versions[0]} <${versions[1]}`]),
  )
  const packages = await Promise.all(
    ranges.map(async ([name, range]) => `${name}@${end === 'oldest' ? await oldestIn(name, range) : range}`),
  )
  const { devDependencies } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8'))
  for (const { users = [] } of Object.values(HOST_TESTS))
    packages.push(...users.map((name) => `${name}@${devDependencies[name]}`))
  await installOnce(directory, packages, ['--legacy-peer-deps'])
  /** @param {string} host */
  const versionOf = (host) =>
    JSON.parse(readFileSync(join(directory, 'node_modules', host, 'package.json'), 'utf8')).version
  console.log(`${end}: ${chosen.map((host) => `${host} ${versionOf(host)}`).join(', ')}`)
}

mkdirSync(root, { recursive: true })
linkDevDependencies(root)
const tarball = join(
  root,
  (await must([process.execPath, join(ROOT, 'scripts/release/pack.mjs'), root])).trim(),
)
const { say, end: finish } = tally()
for (const end of ends) {
  const directory = join(root, end)
  await install(directory, end)
  // A copy below the installed hosts imports them, and finds all other packages one level higher.
  const copy = join(directory, 'library')
  rmSync(copy, { recursive: true, force: true })
  for (const path of [
    'ts',
    '__test__',
    'docs/grafana',
    'docs/integrations',
    'docs/prometheus',
    'docs/reference',
    'native',
    'dist',
    'scripts',
    'ava.config.mjs',
    'package.json',
    'package-lock.json',
    'tsconfig.json',
    'tsconfig.test.json',
  ])
    cpSync(join(ROOT, path), join(copy, path), { recursive: true })
  const comparisons = end === 'newest' ? testsOf('comparisons').map((name) => `differential/${name}`) : []
  for (const spec of [...testsOf('specs'), ...comparisons]) {
    const { code, output } = await run(
      [...tools.ava, posix.join('__test__/integrations', `${spec}.spec.ts`)],
      {
        quiet: true,
        cwd: copy,
      },
    )
    say(code === 0, `${end}, ${spec}.spec.ts${code === 0 ? '' : `\n${output}`}`)
  }
  for (const scenario of values['no-deployed'] ? [] : testsOf('scenarios')) {
    if (OBSTACLE !== undefined) {
      say(undefined, `${end}, deployed ${scenario}: ${OBSTACLE}`)
      continue
    }
    const options = ['--package', tarball, '--hosts', directory, '--directory', join(root, `${end}-deployed`)]
    const { code, output } = await run(
      [process.execPath, '__test__/system/deployed/main.mjs', scenario, ...options],
      { quiet: true },
    )
    say(code === 0, `${end}, deployed ${scenario}${code === 0 ? '' : `\n${output}`}`)
  }
}
finish()
