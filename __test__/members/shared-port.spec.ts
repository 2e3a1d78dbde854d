import test from 'ava'
import { Cluster } from '../../ts/index.ts'
import { seedCensusOf } from '../../ts/internals.ts'
import { child } from '../support/child.ts'
import { freePort } from '../support/ports.mjs'
import { staggerTests } from '../support/stagger.ts'
import { extendLeases } from '../support/steady.ts'
import { until } from '../support/until.ts'

extendLeases()
staggerTests()

test('workers that share a port and reach no seed are not ready, and grant no lock or claim', async (t) => {
  await using holder = await Cluster.start()
  await using _held = await holder.lock('invoice')
  let isRegistryUp = false
  const seeds = () => {
    if (!isRegistryUp) throw new Error('the registry is down')
    return [holder.self.address]
  }
  const options = { bind: `127.0.0.1:${await freePort()}`, seeds, logger: {} }
  await using first = await Cluster.start(options)
  await using second = await Cluster.start(options)
  const check = async (worker: Cluster) => {
    await until(() => worker.size === 2 && seedCensusOf(worker).isAlone)
    await Promise.all([
      t.throwsAsync(worker.lock('invoice', { timeoutMs: 3_000 }), { code: 'ERR_HEARSAY_NO_QUORUM' }),
      t.throwsAsync(worker.claim('report', { timeoutMs: 3_000 }), { message: /no seed has accepted/ }),
    ])
    t.like(worker.health(), { ready: false, healthy: false })
    t.like(seedCensusOf(worker), { hasReachedCluster: false, missing: ['seeds()'] })
  }
  await Promise.all([first, second].map(check))
  isRegistryUp = true
  await second.ready({ members: 3, timeoutMs: 60_000 })
  await t.throwsAsync(second.lock('invoice', { timeoutMs: 1_000 }))
})

for (const form of ['no seeds', 'their own port', 'a function'] as const) {
  test(`workers on a single machine lock and claim with ${form}`, async (t) => {
    const bind = `127.0.0.1:${await freePort()}`
    const seeds = { 'no seeds': [], 'their own port': [bind], 'a function': () => [bind] }[form]
    await using first = await Cluster.start({ bind, seeds, logger: {} })
    await using second = await Cluster.start({ bind, seeds, logger: {} })
    t.is(await second.lock('invoice', () => 'held'), 'held')
    t.deepEqual([await second.claim('report'), await first.claim('report')], [true, false])
    t.like(seedCensusOf(second), { hasReachedCluster: true, reached: 1, isAlone: false })
  })
}

const CLUSTER_WORKER = `
  process.send = () => {}
  Object.assign((await import('node:cluster')).default, { isWorker: true })`
const pm2 = (exec_mode: string, number: string): string =>
  `Object.assign(process.env, ${JSON.stringify({ exec_mode, instance_var: 'NUMBER', NUMBER: number })})`

for (const [worker, setUp, isRefused] of [
  ['a worker of node:cluster', CLUSTER_WORKER, true],
  ["PM2's second instance", pm2('fork_mode', '1'), true],
  ['a worker of a primary that PM2 has started', `${pm2('fork_mode', '0')};${CLUSTER_WORKER}`, true],
  ["PM2's first instance", `${pm2('cluster_mode', '0')};${CLUSTER_WORKER}`, false],
  ['an instance that another tool has numbered', "process.env.NODE_APP_INSTANCE = '1'", false],
] as const) {
  test(`${worker} ${isRefused ? 'needs' : 'needs no'} bind or seeds`, async (t) => {
    const { stdout, stderr } = await child(
      `${setUp}
      const { lazyCluster } = await import('./dist/index.js')
      const { createTestCluster } = await import('./dist/testing.js')
      const outcome = (started) => started.then(() => 'starts', ({ message }) => /bind is needed/.exec(message)?.[0])
      const apart = await Cluster.start({ bind: '127.0.0.1:0' })
      const lone = [Cluster.start(), Cluster.start({ seeds: [] }), lazyCluster()()]
      const others = [Cluster.start({ seeds: [apart.self.address] }), createTestCluster(1)]
      console.log(JSON.stringify(await Promise.all([...lone, ...others].map(outcome))))
      process.exit(0)`,
      { fromDist: true },
    )
    const lone = Array(3).fill(isRefused ? 'bind is needed' : 'starts')
    t.deepEqual(JSON.parse(stdout), [...lone, 'starts', 'starts'], stderr)
  })
}
