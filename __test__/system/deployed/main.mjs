// `npm run test:system -- deployed [NAME...]`: runs the listings of the integrations' pages over the packed library, on several processes, through
// a crash and a rolling update. `--package FILE` tests that tarball; otherwise it needs `npm run build` first.
// `--directory DIRECTORY` keeps the installed packages for the next run. `--hosts PROJECT` uses the versions that this project depends on.
// Downloads host libraries that are not devDependencies from npm. One line per scenario; the last is `N passed, N failed`.
import { mkdirSync, readdirSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { choose, tally, temporary } from '../../../scripts/build/tools.mjs'
import { Fleet } from './fleet.mjs'
import { createProject, linkDevDependencies, OBSTACLE, packInto, versionsIn } from './project.mjs'

const { values, positionals } = parseArgs({
  options: { package: { type: 'string' }, directory: { type: 'string' }, hosts: { type: 'string' } },
  allowPositionals: true,
})
if (OBSTACLE !== undefined) {
  console.error(`cannot run here: ${OBSTACLE}`)
  process.exit(2)
}
const all = readdirSync(new URL('./scenarios', import.meta.url)).map((file) => file.replace(/\.mjs$/, ''))
const names = choose(positionals.join() || undefined, all)

const root = values.directory ? resolve(values.directory) : temporary('deployed')
mkdirSync(root, { recursive: true })
const tarball = values.package ? resolve(values.package) : await packInto(root)
const hosts = values.hosts && resolve(values.hosts)
linkDevDependencies(root, hosts)
const versions = hosts ? versionsIn(hosts) : new Map()
const withVersion = (wanted) =>
  wanted.replace(/^(.+)@.+$/, (_, name) => (versions.has(name) ? `${name}@${versions.get(name)}` : wanted))

const { say, end } = tally()
for (const name of names) {
  let fleet
  try {
    const { default: given } = await import(`./scenarios/${name}.mjs`)
    const scenario = {
      ...given,
      packages: given.packages?.map(withVersion),
    }
    const directory = join(root, name)
    await createProject(directory, tarball, scenario)
    if (typeof scenario.database === 'function') scenario.database = await scenario.database(directory)
    fleet = new Fleet(directory, scenario)
    await fleet.run()
    say(true, `${name}: ${scenario.checks} (${fleet.summary()})`)
  } catch (error) {
    say(false, `${name}: ${error.stack}\n${fleet?.diagnosis() ?? ''}`)
  } finally {
    await fleet?.close()
  }
}
end()
// Clients of a failed scenario can still be reconnecting.
process.exit()
