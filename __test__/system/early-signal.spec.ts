import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { MemberProcess, nodeCommand } from '../support/member-process.mjs'
import { unix } from '../support/signals.ts'

const SERVER = nodeCommand(new URL('../../examples/deployment/server.mjs', import.meta.url))

unix('the service of the documentation ends in order when it is told to while it starts', async (t) => {
  // A seed that hears the newcomer and never answers, so that its start takes a second.
  const seed = createSocket('udp4').bind(0, '127.0.0.1')
  await once(seed, 'listening')
  const env = {
    HEARSAY_SEEDS: `127.0.0.1:${seed.address().port}`,
    HEARSAY_BIND: '127.0.0.1:0',
    PORT: '0',
    SHUTDOWN_DELAY_MS: '0',
  }
  const server = new MemberProcess('server', SERVER, env, { stdio: 'ignore' })
  t.teardown(() => server.kill())
  await once(seed, 'message')
  seed.close()
  t.deepEqual(await server.kill('SIGTERM'), [0, null])
})
