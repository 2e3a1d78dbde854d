import { type ChildProcess, fork } from 'node:child_process'
import cluster, { type Worker as ClusterWorker } from 'node:cluster'
import { createSocket } from 'node:dgram'
import { mkdtemp, readdir, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { Worker } from 'node:worker_threads'
import anyTest, { type ExecutionContext, type TestFn } from 'ava'
import { Cluster, type ClusterOptions } from '../../ts/index.ts'
import { bundle } from '../support/bundle.ts'
import { freePort } from '../support/ports.mjs'
import type { Asked, Told } from './member.process.ts'

const main = await bundle(new URL('member.process.ts', import.meta.url))
const test = anyTest as TestFn<{ ends: (() => unknown)[] }>

test.beforeEach((t) => {
  t.context = { ends: [] }
  t.timeout(180_000)
})
test.afterEach.always(async (t) => {
  for (const end of t.context.ends.reverse()) await end()
})

interface Process {
  told: Promise<Told>
  ask(asked: Asked): Promise<Told>
  /** Sends `leave` and waits for the end. */
  leave(): Promise<void>
  kill(): void
}

type Context = ExecutionContext<{ ends: (() => unknown)[] }>

function heard(from: { once(event: 'message', heard: (told: Told) => void): unknown }): Promise<Told> {
  return new Promise((resolve) => from.once('message', resolve))
}

function processOf(t: Context, child: ChildProcess | ClusterWorker): Process {
  const kill = (): void => void ('process' in child ? child.process : child).kill('SIGKILL')
  const exited = new Promise((resolve) => child.once('exit', resolve))
  // Windows cannot remove the storage directory until the process has exited.
  t.context.ends.push(() => {
    kill()
    return exited
  })
  return {
    told: heard(child),
    ask: (asked) => {
      const answer = heard(child)
      child.send(asked)
      return answer
    },
    leave: async () => {
      child.send('leave')
      await exited
    },
    kill,
  }
}

/** As PM2's fork mode starts them: the same script, arguments and environment each time. */
function start(t: Context, options: ClusterOptions): Process {
  const env = { ...process.env, MEMBER_OPTIONS: JSON.stringify(options) }
  return processOf(t, fork(main, { env, execArgv: [] }))
}

const members = (count: number): { members: number } => ({ members: count })

test('three processes with one configuration, started at once, are one cluster', async (t) => {
  const port = await freePort()
  const options = {
    name: 'api',
    bind: `127.0.0.1:${port}`,
    seeds: [`127.0.0.1:${port}`],
    profile: 'local' as const,
  }
  const all = [1, 2, 3].map(() => start(t, options))
  for (const told of await Promise.all(all.map((p) => p.told))) t.is(told.error, undefined)
  const seen = await Promise.all(all.map((p) => p.ask(members(3))))
  const names = seen.map(({ name }) => name).sort()
  t.is(new Set(names).size, 3)
  t.is(names[0], 'api')
  for (const name of names.slice(1)) t.regex(name, /^api-[0-9a-f]{8}$/)
  for (const { names: others } of seen) t.deepEqual(others, names)
  t.is(seen.filter((told) => told.port === port).length, 1)
})

test('workers of node:cluster with one name, each on a free port, get names of their own', async (t) => {
  const seed = await Cluster.start({ name: 'seed', profile: 'local' })
  t.context.ends.push(() => seed.stop())
  const options = { name: 'web', seeds: [seed.self.address], profile: 'local', joinTimeoutMs: 60_000 }
  cluster.setupPrimary({ exec: main, execArgv: [] })
  const env = { MEMBER_OPTIONS: JSON.stringify(options) }
  const first = processOf(t, cluster.fork(env))
  t.is((await first.told).name, 'web')
  const others = [1, 2].map(() => processOf(t, cluster.fork(env)))
  for (const { told } of others) {
    const { error, name } = await told
    t.is(error, undefined)
    t.regex(name, /^web-[0-9a-f]{8}$/)
  }
  t.is((await first.ask(members(4))).names.length, 4)
})

test('worker threads share a port, and a store folder each with its own', async (t) => {
  const folder = await mkdtemp(join(tmpdir(), 'hearsay-threads-'))
  t.context.ends.push(() => rm(folder, { recursive: true, force: true }))
  const port = await freePort()
  const options = { name: 'thread', bind: `127.0.0.1:${port}`, profile: 'local', storage: { path: folder } }
  const threads = [1, 2, 3].map(() => new Worker(main, { workerData: options, execArgv: [] }))
  for (const thread of threads) t.context.ends.push(() => thread.terminate())
  for (const told of await Promise.all(threads.map(heard))) t.is(told.error, undefined)
  const answers = threads.map(heard)
  for (const thread of threads) thread.postMessage(members(3))
  for (const { names } of await Promise.all(answers)) t.is(new Set(names).size, 3)
  // Which number a subfolder gets depends on who looks at which folder first.
  const files = await readdir(folder, { recursive: true })
  t.is(files.filter((path) => basename(path) === 'hearsay.log').length, 3, files.join())
})

/**
 * Replaces a process by one with the same options, and starts a third. Returns the options and the
 * replacement, which has taken over the port.
 */
async function overlap(t: Context): Promise<[ClusterOptions, Process]> {
  const port = await freePort()
  const path = await mkdtemp(join(tmpdir(), 'hearsay-overlap-'))
  t.context.ends.push(() => rm(path, { recursive: true, force: true }))
  const options: ClusterOptions = {
    name: 'app',
    bind: `127.0.0.1:${port}`,
    profile: 'local',
    joinTimeoutMs: 60_000,
    storage: { path },
  }
  const old = start(t, options)
  t.is((await old.told).port, port)
  await old.ask({ ...members(1), set: 'kept' })
  const young = start(t, options)
  const first = await young.told
  t.deepEqual([first.error, first.keys], [undefined, ['kept']])
  t.not(first.port, port)
  await young.ask(members(2))
  await old.leave()
  await young.ask(members(1))
  // Elsewhere the address stands among the seeds. Whoever has it meanwhile, newcomers find the cluster by it.
  const next = await Cluster.start({ name: 'next', seeds: [`127.0.0.1:${port}`], profile: 'local' })
  t.context.ends.push(() => next.stop())
  await next.ready({ members: 2, timeoutMs: 120_000 })
  t.deepEqual(next.state.keys(), ['kept'])
  const third = start(t, options)
  t.like(await third.told, { error: undefined, name: 'app' })
  t.is((await third.ask(members(3))).names.length, 3)
  return [options, young]
}

const isLinux = process.platform === 'linux'

// On Linux, the next test begins with the same steps.
if (!isLinux)
  test('a restart that overlaps: the new process joins through the old one, and then keeps its port for newcomers', async (t) => {
    await overlap(t)
  })

const onLinux = isLinux ? test : test.skip

onLinux(
  'the port is taken over in a restart that overlaps, and before a killed process is replaced',
  async (t) => {
    const [options, young] = await overlap(t)
    // The third one takes the port over before a new process has started, so this one does not take itself for
    // the first.
    young.kill()
    const fourth = start(t, options)
    const { error, name } = await fourth.told
    t.is(error, undefined)
    t.regex(name, /^app-[0-9a-f]{8}$/)
    t.is((await fourth.ask(members(3))).names.length, 3)
  },
)

test('a port of a foreign program or of another cluster is an error', async (t) => {
  const foreign = createSocket('udp4')
  await new Promise<void>((resolve) => foreign.bind(0, '127.0.0.1', resolve))
  t.context.ends.push(() => foreign.close())
  const key = (byte: number): Uint8Array[] => [new Uint8Array(32).fill(byte)]
  const labelled = await Cluster.start({ cluster: 'a' })
  const sealed = await Cluster.start({ keys: key(1) })
  t.context.ends.push(() => Promise.all([labelled.stop(), sealed.stop()]))
  const cases: ClusterOptions[] = [
    { bind: `127.0.0.1:${foreign.address().port}` },
    { bind: labelled.self.address, cluster: 'b' },
    { bind: sealed.self.address },
    { bind: sealed.self.address, keys: key(2) },
  ]
  await Promise.all(
    cases.map((options) =>
      t.throwsAsync(Cluster.start(options), {
        code: 'ERR_HEARSAY_BIND',
        message: new RegExp(options.bind ?? ''),
      }),
    ),
  )
  const beside = await Cluster.start({ bind: sealed.self.address, keys: key(1) })
  t.context.ends.push(() => beside.stop())
  t.is(beside.size, 2)
})
