import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { eventually } from '../fleet.mjs'
import { listing } from '../listing.mjs'

export default {
  checks: 'the job keeps running, and no scheduled run starts twice',
  files: {
    'runs.log': '',
    'server.mjs': `import { appendFileSync } from 'node:fs'
import { serve } from './agent.mjs'
const backup = ({ date }) => appendFileSync('runs.log', Math.floor(date / 1000) + '\\n')
${listing('integrations/node-cron.md', 'runCoordinator', { '0 3 * * *': '* * * * * *' })}
serve(cluster)`,
  },
  async run(fleet) {
    const runs = () => readFileSync(join(fleet.directory, 'runs.log'), 'utf8').split('\n').filter(Boolean)
    await fleet.disrupt(async () => {
      const now = Date.now() / 1000
      await eventually('a further run', () => runs().some((second) => Number(second) > now))
    })
    assert.deepEqual(
      runs().filter((second, index, all) => all.indexOf(second) !== index),
      [],
    )
  },
}
