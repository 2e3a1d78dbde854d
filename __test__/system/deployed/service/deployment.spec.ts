import { fileURLToPath } from 'node:url'
import test from 'ava'
import { run } from '../../../../scripts/build/tools.mjs'
import { OBSTACLE } from '../project.mjs'
import { missingPrograms } from './programs.ts'

const TITLE = 'the users of the example service do not notice a rolling deployment'
const MAIN = fileURLToPath(new URL('./main.ts', import.meta.url))
const obstacle = OBSTACLE ?? missingPrograms(false)
const declare = obstacle === undefined ? test : test.skip

declare(obstacle === undefined ? TITLE : `${TITLE} (${obstacle})`, async (t) => {
  t.timeout(900_000)
  const options = ['deploy', '--deployments', '1', '--only', 'hearsay', '--no-timings']
  const env = { NODE_EXTRA_CA_CERTS: process.env.HEARSAY_TEST_CA_CERTS }
  const { code, output } = await run([process.execPath, MAIN, ...options], { quiet: true, env })
  t.is(code, 0, output)
  t.regex(output, /deploy: hearsay: every count is zero/)
  for (const total of ['requests', 'messages, busy room', 'messages, quiet rooms', 'reconnects', 'jobs'])
    t.regex(output, new RegExp(`^\\| ${total} \\| [1-9][\\d,]+ \\|$`, 'm'))
})
