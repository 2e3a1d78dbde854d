// Calls every adapter on a member that is starting, shutting down or stopped. ava fails the file for an uncaught
// exception or an unhandled rejection, either of which would crash an application.
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { inspect } from 'node:util'
import anyTest, { type ExecutionContext } from 'ava'
import { type Cluster, lazyCluster } from '../../ts/index.ts'
import { extendLeases, PATIENT, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { type Application, type Context, HOSTS } from './member-phases/hosts.ts'

// Next.js and OpenTelemetry keep their state in the process.
const test = anyTest.serial
extendLeases()

const NOT_ADAPTERS = ['.', './testing', './package.json']
const NAMES_THE_STOP = /ERR_HEARSAY_STOPPED/

test('the table uses every export of every adapter in package.json', async (t) => {
  const { exports } = JSON.parse(readFileSync('package.json', 'utf8'))
  for (const entry of Object.keys(exports).filter((entry) => !NOT_ADAPTERS.includes(entry))) {
    const module = await import(exports[entry].import.replace(/^\.\/dist(.*)js$/, '../../ts$1ts'))
    const used = Object.values(HOSTS).flatMap((host) => (host.entry === entry ? host.uses : []))
    t.deepEqual([...new Set(used)].sort(), Object.keys(module).sort(), entry)
  }
})

/** The applications of all hosts on one member. */
class Applications {
  /** Whether a call may fail, provided that its error names the stop. */
  mayHaveStopped = false
  readonly #t: ExecutionContext
  readonly #opened: [name: string, application: Promise<Application | undefined>][]
  /** What has yet to happen, by its description. */
  readonly #pending = new Set<{ what: string }>()
  readonly #failures = new Set<string>()
  readonly #connected = new Set<{ what: string }>()

  constructor(t: ExecutionContext, source: Context['source'], peer: Cluster, mayHaveStopped = false) {
    this.#t = t
    this.mayHaveStopped = mayHaveStopped
    const member = async (): Promise<Cluster> => (typeof source === 'function' ? source() : source)
    const defer = (cleanup: () => unknown): void => t.teardown(async () => void (await cleanup()))
    this.#opened = Object.entries(HOSTS).map(([name, { open }]) => [
      name,
      this.#request(`${name}: open`, () => open({ source, member, peer, defer })),
    ])
  }

  /** Makes every call of every application, and repeats it while `isRepeated` returns true. */
  call(isRepeated = () => false): void {
    this.#each((name, { requests, commands = {} }) => {
      for (const [call, run] of Object.entries({ ...requests, ...commands })) {
        const what = `${name}: ${call}`
        const once = () => (call in commands ? run() : this.#request(what, run))
        void this.#track(what, async () => {
          do await once()
          while (await sleep(1).then(isRepeated))
        })
      }
    })
  }

  /** Connects a client to each application. Unless the member may have stopped, the client must get an event. */
  connect(): void {
    this.#each((name, { connect, requests, commands }) => {
      if (connect === undefined) return
      const client = { what: `${name}: a client is still connected` }
      let hasEvent = false
      this.#connected.add(client)
      const onClose = (error: unknown): void => {
        this.#connected.delete(client)
        if (!this.mayHaveStopped)
          this.#failures.add(`${name}: a client was disconnected early: ${inspect(error)}`)
      }
      connect(() => (hasEvent = true)).then(onClose, onClose)
      void this.#track(`${name}: a client's first event`, async () => {
        for (; !hasEvent && !this.mayHaveStopped; await sleep(20))
          await (requests.publish ?? Object.values(commands ?? {})[0])?.()
      })
    })
  }

  /** Waits until all calls have settled. */
  settled(): Promise<unknown> {
    return this.#drained(this.#pending)
  }

  /** Makes all calls on the stopped member. Earlier and new clients must be disconnected. */
  async checkStopped(): Promise<void> {
    await this.#drained(this.#connected)
    this.connect()
    this.call()
    await this.settled()
    await this.#drained(this.#connected)
  }

  async #drained(set: ReadonlySet<{ what: string }>): Promise<void> {
    const remaining = (): string[] => [...set].map(({ what }) => what)
    await until(() => set.size === 0, PATIENT).catch(() => {})
    this.#t.deepEqual([...this.#failures, ...remaining()], [])
  }

  #each(use: (name: string, application: Application) => void): void {
    for (const [name, opened] of this.#opened)
      void this.#track(`${name}: open`, () =>
        opened.then((application) => application && use(name, application)),
      )
  }

  #request<T>(what: string, run: () => T | Promise<T>): Promise<T | undefined> {
    return this.#track(what, async () => {
      try {
        return await run()
      } catch (error) {
        if (!this.mayHaveStopped || !NAMES_THE_STOP.test(inspect(error))) throw error
        return undefined
      }
    })
  }

  async #track<T>(what: string, run: () => Promise<T>): Promise<T | undefined> {
    const entry = { what }
    this.#pending.add(entry)
    try {
      return await run()
    } catch (error) {
      this.#failures.add(`${what}: ${inspect(error).slice(0, 600)}`)
      return undefined
    } finally {
      this.#pending.delete(entry)
    }
  }
}

async function startPeer(t: ExecutionContext): Promise<{ peer: Cluster; join(): Promise<Cluster> }> {
  const peer = await startSteadyMember({ logger: {} })
  t.teardown(() => Promise.all([peer.stop(), lazyCluster().leave()]))
  async function join(): Promise<Cluster> {
    const member = await startSteadyMember({ seeds: [peer.self.address], logger: {} })
    t.teardown(() => member.stop())
    return member
  }
  return { peer, join }
}

test('calls wait for a starting member, and its clients are disconnected when it stops', async (t) => {
  const { peer, join } = await startPeer(t)
  const mayStart = Promise.withResolvers<void>()
  const started = mayStart.promise.then(join)
  const applications = new Applications(t, () => started, peer)
  applications.connect()
  applications.call()
  // Some hosts open only once the member runs. The calls of the others arrive meanwhile.
  await sleep(1_000)
  mayStart.resolve()
  await applications.settled()
  applications.mayHaveStopped = true
  await (await started).stop()
  await applications.checkStopped()
})

test('calls settle in each step of a shutdown, and clients are disconnected after it', async (t) => {
  const { peer, join } = await startPeer(t)
  const member = await join()
  const applications = new Applications(t, member, peer)
  applications.connect()
  await applications.settled()

  const [closing, closed] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
  function close(): Promise<void> {
    closing.resolve()
    return closed.promise
  }
  let hasLeft = false
  const left = member.shutdown({ server: { close }, delayMs: 0, ...PATIENT }).finally(() => (hasLeft = true))
  await closing.promise
  applications.call()
  await applications.settled()

  applications.mayHaveStopped = true
  applications.call(() => !hasLeft)
  closed.resolve()
  await left
  await applications.checkStopped()
})

for (const [name, sourceOf] of Object.entries({
  'a stopped member': (member: Cluster) => member,
  'a function that returns a stopped member': (member: Cluster) => async () => member,
})) {
  test(`adapters on ${name} fail or work locally, and keep no client`, async (t) => {
    const { peer, join } = await startPeer(t)
    const member = await join()
    await member.leave()
    await new Applications(t, sourceOf(member), peer, true).checkStopped()
  })
}
