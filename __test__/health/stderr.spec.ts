import test from 'ava'
import { child } from '../support/child.js'

test('a problem that nobody can read on stderr does not end the process', async (t) => {
  const script = `
    await Cluster.start({ bind: '0.0.0.0:0', keys: undefined })
    setTimeout(() => process.exit(7), 500)`
  t.like(await child(script, { closesStderr: true }), { code: 7, stderr: '' })
})
