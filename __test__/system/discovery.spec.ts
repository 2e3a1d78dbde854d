// Runs the listings of the discovery guide, and the discovery example, on real processes with default options.
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import type { ExecutionContext } from 'ava'
import { listingsOf, root } from '../package/listings/manual.ts'
import { freePort } from '../support/ports.mjs'
import { unix } from '../support/signals.ts'
import { until } from '../support/until.ts'

const PRELOAD = new URL('discovery.preload.mjs', import.meta.url).href
const REQUEST_INTERVAL_MS = 40

/** The arguments of Node.js for the two programs. Each sends its URL to the parent once it has started. */
interface Programs {
  gateway: string[]
  server: string[]
}

function listingWith(marker: string): string {
  const found = listingsOf('docs/guides/membership.md').find(({ code }) => code.includes(marker))
  if (found === undefined) throw new Error(`the guide has no listing with ${marker}`)
  return found.code
}

const evaluated = (code: string): string[] => ['--input-type=module', '--eval', code]

const GUIDE: Programs = {
  gateway: evaluated(`
    import { createServer } from 'node:http'
    import { Cluster } from 'hearsay'
    const cluster = await Cluster.start()
    ${listingWith('function getOrders')}
    const server = createServer((_request, response) =>
      getOrders().then(() => response.end(), () => response.writeHead(503).end()))
    server.listen(0, '127.0.0.1', () =>
      process.send({ url: 'http://127.0.0.1:' + server.address().port, seed: cluster.self.address }))`),
  server: evaluated(`${listingWith('createServer')}\nprocess.send({ url: tags.url })`),
}

const EXAMPLE: Programs = {
  gateway: ['examples/discovery/gateway.mjs'],
  server: ['examples/discovery/orders.mjs'],
}

interface Running {
  child: ChildProcess
  url: string
  seed: string
}

/** Starts a gateway and three servers. */
async function startService(t: ExecutionContext, programs: Programs) {
  t.timeout(300_000)
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-discovery-'))
  const ATTEMPTS_FILE = join(directory, 'attempts')
  writeFileSync(ATTEMPTS_FILE, '')
  t.teardown(() => rmSync(directory, { recursive: true }))
  const attempts = (): string[] => readFileSync(ATTEMPTS_FILE, 'utf8').split('\n').slice(0, -1)

  async function start(args: string[], variables: Record<string, string> = {}): Promise<Running> {
    const child = spawn(process.execPath, ['--import', PRELOAD, ...args], {
      cwd: root,
      env: { ...process.env, HOST: undefined, SEEDS: undefined, ATTEMPTS_FILE, ...variables },
      stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
    })
    t.teardown(() => void child.kill('SIGKILL'))
    const [started] = await Promise.race([once(child, 'message'), once(child, 'exit')])
    if (started?.url === undefined) throw new Error('a program has exited during its start')
    return { child, ...started }
  }

  const gateway = await start(programs.gateway)
  gateway.child.on('message', ({ failure }: { failure: string }) => t.log(failure))
  /** The status of each request, or the error of one that got none. */
  const outcomes: Promise<number | string>[] = []
  const request = (): Promise<unknown> => {
    const outcome = fetch(`${gateway.url}/orders`)
      .then((response) => response.text().then(() => response.status))
      .catch(String)
    outcomes.push(outcome)
    return outcome
  }

  /** Starts a server, and resolves when the gateway has sent it a request. */
  async function addServer(): Promise<Running> {
    const server = await start(programs.server, { SEEDS: gateway.seed, PORT: String(await freePort()) })
    await until(() => request().then(() => attempts().includes(server.url)))
    return server
  }

  /** Sends requests at a fixed rate until `disruption` resolves. Returns their outcomes, and counts the retries. */
  async function during(disruption: () => Promise<unknown>) {
    outcomes.length = 0
    const attemptsBefore = attempts().length
    const timer = setInterval(request, REQUEST_INTERVAL_MS)
    await disruption().finally(() => clearInterval(timer))
    const statuses = new Set(await Promise.all(outcomes))
    const retries = attempts().length - attemptsBefore - outcomes.length
    t.log(`${outcomes.length} requests, ${retries} retries`)
    return { statuses, retries }
  }

  /** Resolves once the gateway has not chosen this server for 50 requests in a row. */
  async function untilAvoided({ url }: Running): Promise<void> {
    const from = attempts().length
    const isAvoided = (): boolean => {
      const latest = attempts().slice(from).slice(-50)
      return latest.length === 50 && !latest.includes(url)
    }
    await until(isAvoided, { everyMs: 200 })
  }

  const servers = [await addServer(), await addServer(), await addServer()] as const
  return { servers, request, addServer, during, untilAvoided }
}

for (const [name, programs] of Object.entries({ guide: GUIDE, example: EXAMPLE })) {
  unix(`the discovery ${name} loses no request in a rolling update, and retries none`, async (t) => {
    const { servers, addServer, during, untilAvoided } = await startService(t, programs)
    const result = await during(async () => {
      for (const server of servers) {
        await addServer()
        const exited = once(server.child, 'exit')
        server.child.kill('SIGTERM')
        t.deepEqual(await exited, [0, null])
        await untilAvoided(server)
      }
    })
    t.deepEqual(result, { statuses: new Set([200]), retries: 0 })
  })

  unix(`with one retry, the discovery ${name} loses no request in a kill, a freeze or a block`, async (t) => {
    const { servers, request, addServer, during, untilAvoided } = await startService(t, programs)
    const [killed, frozen, blocked] = servers
    for (const [server, signals] of [
      // A kill is detected within milliseconds, so a short freeze ensures that it cuts off some requests.
      [killed, ['SIGSTOP', 'SIGKILL']],
      [frozen, ['SIGSTOP']],
      [blocked, ['SIGUSR2']],
    ] as const) {
      const { statuses, retries } = await during(async () => {
        for (const signal of signals) {
          server.child.kill(signal)
          for (let count = 0; count < 20; count++) void request()
          await sleep(700)
        }
        await untilAvoided(server)
      })
      t.deepEqual(statuses, new Set([200]), `${signals}, with ${retries} retries`)
      await addServer()
    }
  })
}
