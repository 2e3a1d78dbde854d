import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { Agent, get } from 'node:http'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import type { ExecutionContext } from 'ava'
import { unix } from '../support/signals.ts'
import { until } from '../support/until.ts'

/** How a request ended: its status, or the code of the error. */
function ask(agent: Agent, port: number, path: string): Promise<number | string> {
  return new Promise((resolve) => {
    const sent = get({ host: '127.0.0.1', port, path, agent }, (response) => {
      response.resume().once('end', () => resolve(response.statusCode ?? 0))
      response.once('error', (error) => resolve(String(error)))
    })
    sent.once('error', (error) => resolve(String(error)))
  })
}

/** One instance of the service as a load balancer sees it. */
interface Instance {
  readonly process: ChildProcess
  readonly port: number
  readonly seed: string
  /** Whether the load balancer sends requests there. */
  inService: boolean
}

const agent = new Agent({ keepAlive: true })
const file = fileURLToPath(new URL('../../examples/deployment/server.mjs', import.meta.url))

/**
 * Starts the service of the documentation and follows its readiness, with the delay that load balancers have.
 */
async function instance(t: ExecutionContext, name: string, seeds = ''): Promise<Instance> {
  const env = { ...process.env, HOSTNAME: name, HEARSAY_SEEDS: seeds, HEARSAY_BIND: '127.0.0.1:0', PORT: '0' }
  const child = spawn(process.execPath, [file], {
    env: { ...env, HEARSAY_KEYS: Buffer.alloc(32, 1).toString('base64'), SHUTDOWN_DELAY_MS: '8000' },
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  t.teardown(() => child.kill('SIGKILL'))
  const [line] = await once(createInterface(child.stdout), 'line')
  const [, port = '', seed = ''] = /port (\d+), member at (.*)/.exec(line) ?? []
  const made = { process: child, port: Number(port), seed, inService: false }
  void (async () => {
    while (child.exitCode === null && child.signalCode === null) {
      const ready = (await ask(agent, made.port, '/readyz')) === 200
      if (made.inService && !ready) await sleep(1_000)
      made.inService = ready
      await sleep(100)
    }
  })()
  await until(() => made.inService)
  return made
}

unix('a rolling deployment under load loses no request', async (t) => {
  const old = [await instance(t, 'old-1')]
  const seed = old[0]?.seed
  old.push(await instance(t, 'old-2', seed))
  const all = [...old]
  const answers = new Map<number | string, number>()
  let over = false
  const client = async (): Promise<void> => {
    for (let turn = 0; !over; turn++) {
      const open = all.filter(({ inService }) => inService)
      const status = await ask(agent, open[turn % open.length]?.port ?? 0, '/')
      answers.set(status, (answers.get(status) ?? 0) + 1)
      await sleep(5)
    }
  }
  const clients = Array.from({ length: 6 }, client)
  for (const [at, one] of old.entries()) {
    all.push(await instance(t, `new-${at + 1}`, seed))
    one.process.kill('SIGTERM')
    await until(() => !one.inService)
  }
  for (const { process: ended } of old) {
    if (ended.exitCode === null) await once(ended, 'exit')
    t.is(ended.exitCode, 0)
  }
  over = true
  await Promise.all(clients)
  agent.destroy()
  t.deepEqual([...answers.keys()], [200])
  t.log(`${answers.get(200)} requests`)
})
