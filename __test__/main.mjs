// `npm run test:ts -- FILE... [-m 'title*']`: rebuilds what has changed and runs ava with these arguments. Without arguments it runs the
// files of the quick tier.
import { setup, setupDev } from '../scripts/build/setup.mjs'
import { needsShippedAddon, QUICK_FILES } from '../scripts/build/tiers.mjs'
import { run, tools } from '../scripts/build/tools.mjs'

const args = process.argv.slice(2)
const env = await (args.some(needsShippedAddon) ? setup() : setupDev())
const hasFiles = args.some((arg) => arg.includes('__test__'))
process.exitCode = (await run([...tools.ava, ...(hasFiles ? [] : QUICK_FILES), ...args], { env })).code
