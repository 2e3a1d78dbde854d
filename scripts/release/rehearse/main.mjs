// `npm run release:rehearse` goes through a release on this machine: packages, a registry on loopback, a publication that breaks off and goes on,
// installations with npm, pnpm, Yarn and bun, and the next version. Nothing leaves the machine.
//
//   npm run release:rehearse -- workflows [FILE [JOB]]...   runs jobs of the workflows in a new clone; without names those that need minutes only
//
// The last line is `N passed, N failed`. What is fetched and built stays in .cache/rehearse.
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { setup } from '../../build/setup.mjs'
import { ROOT, tally } from '../../build/tools.mjs'
import { rehearseRelease } from './release.mjs'
import { rehearseWorkflows } from './workflows.mjs'

const { say, end } = tally()
const folder = join(ROOT, '.cache', 'rehearse')
mkdirSync(folder, { recursive: true })
const [what, ...jobs] = process.argv.slice(2)
try {
  if (what === 'workflows') await rehearseWorkflows(folder, jobs, say)
  else {
    await setup()
    await rehearseRelease(folder, say)
  }
} catch (error) {
  say(false, error.message)
}
end()
