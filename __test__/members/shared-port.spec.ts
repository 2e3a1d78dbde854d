import test from 'ava'
import { Cluster } from '../../ts/index.js'
import { seedCensusOf } from '../../ts/internals.js'
import { child } from '../support/child.js'
import { freePort } from '../support/ports.mjs'
import { staggerTests } from '../support/stagger.js'
import { extendLeases } from '../support/steady.js'
import { until } from '../support/until.js'

extendLeases()
staggerTests()

test('workers that share a port and reach no seed are not ready, and grant no lock or claim', async (t) => {
  await using holder = await Cluster.start()
  await holder.lock('invoice')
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

for (const [manager, setUp] of Object.entries({
  'node:cluster': `
    process.send = () => {}
    process.getBuiltinModule = undefined // as in Node.js 21 to 22.2
    Object.assign((await import('node:cluster')).default, { isWorker: true })`,
  PM2: "process.env.NODE_APP_INSTANCE = '1'",
})) {
  test(`a worker of ${manager} warns once if its options cannot lead it to the other workers`, async (t) => {
    const { stderr } = await child(`
      const members = [await Cluster.start({ name: 'no-worker' })]
      ${setUp}
      const start = async (options) => members.push(await Cluster.start(options))
      await start({ name: 'fixed-port', bind: '127.0.0.1:${await freePort()}' })
      await start({ name: 'joined' })
      await start({ name: 'seeded', seeds: [members.at(-1).self.address] })
      await start({ name: 'lone' })
      await start({ name: 'second' })
      await new Promise((resolve) => setTimeout(resolve, 3_100))
      await Promise.all(members.map((member) => member.stop()))`)
    t.regex(stderr, /^hearsay: lone: this worker is not connected to the other workers\. .*bind: .*\n$/)
  })
}
