// `npm run test:system -- deployed [NAME...]`: runs the listings of the integrations' pages over the packed library, on several processes, through
// a crash and a rolling update. `--package FILE` tests that tarball; otherwise it needs `npm run build` first.
// Downloads host libraries that are not devDependencies from npm. One line per scenario; the last is `N passed, N failed`.
import { readdirSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { choose, must, ROOT, tally, temporary } from '../../../scripts/build/tools.mjs'
import { Fleet } from './fleet.mjs'
import { createProject, linkDevDependencies } from './project.mjs'

const { values, positionals } = parseArgs({
  options: { package: { type: 'string' } },
  allowPositionals: true,
})
const all = readdirSync(new URL('./scenarios', import.meta.url)).map((file) => file.replace(/\.mjs$/, ''))
const names = choose(positionals.join() || undefined, all)

const root = temporary('deployed')
const pack = async () => (await must([process.execPath, join(ROOT, 'scripts/release/pack.mjs'), root])).trim()
const tarball = values.package ? resolve(values.package) : join(root, await pack())
linkDevDependencies(root)

const { say, end } = tally()
for (const name of names) {
  let fleet
  try {
    const { default: scenario } = await import(`./scenarios/${name}.mjs`)
    const directory = join(root, name)
    await createProject(directory, tarball, scenario)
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
