// `node failover.mjs RESULT.json`: checks crash detection and failover with default options, on the system that runs it. It imports only
// `hearsay` and writes its result to a file, so that it also runs under Wine, where Node.js has no standard output.
// `--node=JSON` gives the command line that starts Node.js, as an array.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { Cluster } from 'hearsay'

const timeoutMs = 60_000
const [, script] = process.argv
const { values, positionals } = parseArgs({ options: { node: { type: 'string' } }, allowPositionals: true })
const [resultFile, seed] = positionals
const [program, ...programArgs] = values.node === undefined ? [process.execPath] : JSON.parse(values.node)
const untilAborted = ({ signal }) => once(signal, 'abort')

async function until(what, holds) {
  for (const end = Date.now() + timeoutMs; !holds(); await sleep(5)) {
    if (Date.now() > end) throw new Error(`timed out waiting until ${what}`)
  }
}

/** Runs `work` while a child process lives. */
async function withChild(args, work) {
  const child = spawn(program, [...programArgs, ...args], { stdio: 'ignore' })
  try {
    await once(child, 'spawn')
    return await work(child)
  } finally {
    child.kill('SIGKILL')
  }
}

/** The leader of two processes is killed. The other one has no quorum unless it has witnessed the exit. */
async function killLeader() {
  const survivor = await Cluster.start()
  return withChild([script, resultFile, survivor.self.address], async (child) => {
    await until('the child leads', () => survivor.state.get('leader') === child.pid)
    await until('a liveness connection is open', () => survivor.metrics().detector.linesOpened > 0)
    let [diedAt, ledAt] = []
    survivor.on('memberDied', () => {
      diedAt = performance.now()
    })
    survivor.lead('task', (term) => {
      ledAt = performance.now()
      return untilAborted(term)
    })
    await survivor.lock('both are voters', () => {}, { timeoutMs })
    // In its first two seconds a new group of voters fails over more slowly (`L23`).
    await sleep(3_000)
    const killedAt = performance.now()
    child.kill('SIGKILL')
    await until('the survivor leads', () => diedAt !== undefined && ledAt !== undefined)
    const witnessed = survivor.metrics().detector.deathsWitnessed
    await survivor.stop()
    return { witnessed, diedMs: Math.round(diedAt - killedAt), ledMs: Math.round(ledAt - killedAt) }
  })
}

/** A child process must not inherit the sockets. */
async function bindAgain() {
  const first = await Cluster.start()
  const { address } = first.self
  return withChild(['--eval', `setTimeout(() => {}, ${timeoutMs})`], async () => {
    await first.leave()
    const second = await Cluster.start({ bind: address })
    const isPortFree = second.self.address === address
    await second.stop()
    return { isPortFree }
  })
}

/** A developer starts one of three listed seeds. The other two refuse, so no member runs there. */
async function lockAlone() {
  const earlier = await Promise.all([1, 2, 3].map(() => Cluster.start()))
  const seeds = earlier.map(({ self }) => self.address)
  await Promise.all(earlier.map((cluster) => cluster.stop()))
  const only = await Cluster.start({ bind: seeds[0], seeds })
  const locksAlone = await only.lock('key', () => true, { timeoutMs })
  await only.stop()
  return { locksAlone }
}

if (seed === undefined) {
  const result = { ...(await killLeader()), ...(await bindAgain()), ...(await lockAlone()) }
  writeFileSync(resultFile, JSON.stringify(result))
} else {
  const cluster = await Cluster.start({ seeds: [seed] })
  cluster.on('memberDied', () => process.exit(1))
  await cluster.ready({ members: 2, timeoutMs })
  cluster.lead('task', (term) => {
    cluster.state.set('leader', process.pid)
    return untilAborted(term)
  })
}
