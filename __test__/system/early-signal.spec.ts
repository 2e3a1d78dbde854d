import { spawn } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import { unix } from '../support/signals.js'

unix('the service of the documentation ends in order when it is told to while it starts', async (t) => {
  // A seed that hears the newcomer and never answers, so that its start takes a second.
  const seed = createSocket('udp4').bind(0, '127.0.0.1')
  await once(seed, 'listening')
  const env = { HEARSAY_SEEDS: `127.0.0.1:${seed.address().port}`, HEARSAY_BIND: '127.0.0.1:0' }
  const child = spawn(
    process.execPath,
    [fileURLToPath(new URL('../../examples/deployment/server.mjs', import.meta.url))],
    { env: { ...process.env, ...env, PORT: '0', SHUTDOWN_DELAY_MS: '0' }, stdio: 'ignore' },
  )
  t.teardown(() => child.kill('SIGKILL'))
  const ended = once(child, 'exit')
  await once(seed, 'message')
  seed.close()
  child.kill('SIGTERM')
  t.deepEqual(await ended, [0, null])
})
