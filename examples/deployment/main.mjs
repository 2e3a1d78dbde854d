// Runs the service as Kubernetes and Compose do, without either: node examples/deployment/main.mjs
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { until } from '../processes.mjs'

/** Starts the service with the environment of a container. */
async function start(HOSTNAME, HEARSAY_SEEDS) {
  const HEARSAY_KEYS = Buffer.alloc(32, 'a key for this example alone').toString('base64')
  const env = {
    ...process.env,
    HOSTNAME,
    HEARSAY_SEEDS,
    HEARSAY_KEYS,
    HEARSAY_BIND: '127.0.0.1:0',
    PORT: '0',
    SHUTDOWN_DELAY_MS: '500',
  }
  const child = spawn(process.execPath, [fileURLToPath(new URL('server.mjs', import.meta.url))], {
    env,
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  process.once('exit', () => child.kill('SIGKILL'))
  const [line] = await once(createInterface(child.stdout), 'line')
  const [, port, seed] = /port (\d+), member at (.*)/.exec(line)
  const ask = (path) => fetch(`http://127.0.0.1:${port}${path}`)
  await until(
    () => ask('/readyz'),
    ({ status }) => status === 200,
  )
  return { child, seed, members: async () => (await ask('/')).json() }
}

const first = await start('api-1', '')
const second = await start('api-2', first.seed)
console.log('api-2 is ready and sees', (await second.members()).join(' '))
first.child.kill('SIGTERM')
const [code] = await once(first.child, 'exit')
const left = await until(second.members, (names) => names.length === 1)
console.log(`api-1 has ended with code ${code}, and api-2 sees`, left.join(' '))
second.child.kill('SIGTERM')
await once(second.child, 'exit')
