// `npm run test:package -- matrix [26.0 --ava]`: packs once and runs the README's example on every supported Node.js, fetched from npm; with
// --ava the whole ava suite too. One line per Node.js; the last is `N passed, N failed`.
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { setup } from '../../scripts/build/setup.mjs'
import { run, tally, temporary, tools } from '../../scripts/build/tools.mjs'
import { installNode } from '../system/deployed/project.mjs'
import { install, runExamples } from './packed.mjs'

const { values, positionals } = parseArgs({
  options: { ava: { type: 'boolean', default: false } },
  allowPositionals: true,
})
const wanted = positionals.length > 0 ? positionals : ['26.0', '26']
const { say, end } = tally()

await setup()
const folder = temporary('matrix')
const { app } = await install(folder)
for (const major of wanted) {
  const node = await installNode(join(folder, `node-${major}`), major).catch((error) =>
    say(false, error.message),
  )
  if (node === undefined) continue
  for (const { ok, node: version, name, ms, output } of await runExamples(app, [node]))
    say(ok, `${version} ${name} ${ms} ms${ok ? '' : `\n${output}`}`)
  if (values.ava) {
    const { code } = await run([node, ...tools.ava.slice(1)], { toStderr: true })
    say(code === 0, `Node ${major} ava`)
  }
}
end()
