import test from 'ava'
import { Cluster } from '../../ts/index.ts'
import { child } from '../support/child.ts'
import { freeAddress } from '../support/ports.mjs'
import { until } from '../support/until.ts'

const keys = (fill: number) => [Buffer.alloc(32, fill)]
const REFUSED = {
  code: 'ERR_HEARSAY_SEED',
  message: /^the write of 'flag' was applied locally, .* the seed /,
}
const logger = {}

for (const [what, ofSeed, ofScript] of [
  ['another key', { keys: keys(1) }, { keys: keys(2) }],
  ['no key', { keys: keys(1) }, {}],
  ['a key that its seed lacks', {}, { keys: keys(2) }],
  ['another label', {}, { cluster: 'other' }],
] as const) {
  test(`a member with ${what} gets no confirmation of a write`, async (t) => {
    await using seed = await Cluster.start({ ...ofSeed, logger })
    await using script = await Cluster.start({ ...ofScript, seeds: [seed.self.address], logger })
    const error = await t.throwsAsync(script.state.setAndSpread('flag', 1), REFUSED)
    t.like(error, { mayHaveRun: true })
    await t.throwsAsync(script.state.spread('flag'), REFUSED)
    await t.throwsAsync(script.state.deleteAndSpread('flag'), REFUSED)
    await t.notThrowsAsync(seed.state.setAndSpread('flag', 1), 'the refused packets do not stop the seed')
  })
}

test('a write is not confirmed after a refused join(), or by another worker with the same wrong key', async (t) => {
  await using seed = await Cluster.start({ keys: keys(1), logger })
  const seeds = [seed.self.address]
  await using script = await Cluster.start({ keys: keys(2), logger })
  await script.join(seeds)
  await t.throwsAsync(script.state.setAndSpread('flag', 1), REFUSED)
  const options = { bind: await freeAddress(), seeds, keys: keys(2), logger }
  await using _first = await Cluster.start(options)
  await using second = await Cluster.start(options)
  await t.throwsAsync(second.state.setAndSpread('flag', 1), REFUSED)
})

test('the first member confirms writes while its seeds are down, and they reach a seed that starts later', async (t) => {
  const bind = await freeAddress()
  await using first = await Cluster.start({ seeds: [bind], logger })
  await first.state.setAndSpread('flag', 1)
  await using seed = await Cluster.start({ bind, seeds: [first.self.address], logger })
  await until(() => seed.state.has('flag'))
  t.is(seed.state.get('flag'), 1)
})

/** Runs a process whose only seed is down. `write` starts a member and confirms a write. */
async function runWithoutSeed(script: string) {
  return child(`
    const seeds = ['${await freeAddress()}']
    async function write(options) {
      const cluster = await Cluster.start({ seeds, joinTimeoutMs: 100, ...options })
      await cluster.state.setAndSpread('flag', 1)
      return cluster
    }
    const leave = (cluster) => cluster.leave().then(() => console.log('left'), ({ code }) => console.log(code))
    ${script}`)
}

test('a script that has reached no seed fails when it discards a confirmed write', async (t) => {
  const { code, stdout, stderr } = await runWithoutSeed(`
    const [leaving, exiting] = await Promise.all([write(), write()])
    await leave(leaving)
    await leave(leaving)
    exiting.unref()`)
  t.is(stdout, 'ERR_HEARSAY_SEED\nleft\n', stderr)
  t.is(stderr.match(/1 may be lost. No other member was reachable/g)?.length, 2, stderr)
  t.is(code, 1)
})

test('a script fails too if it has found no address for its seeds', async (t) => {
  const { code, stdout, stderr } = await runWithoutSeed(`
    const fail = () => Promise.reject(new Error('the registry is down'))
    const unresolved = await Cluster.start()
    await unresolved.join(['no-such-host.invalid:7946']).catch(() => {})
    while (unresolved.health().healthy) await new Promise((resolve) => setTimeout(resolve, 20))
    await unresolved.state.setAndSpread('flag', 1)
    await leave(unresolved)
    await leave(await write({ seeds: fail }))
    ;(await write({ seeds: fail })).unref()`)
  t.deepEqual({ code, stdout }, { code: 1, stdout: 'ERR_HEARSAY_SEED\n'.repeat(2) }, stderr)
  t.regex(stderr, /exiting with confirmed writes that reached no seed/)
})

test('a script whose seed function fails succeeds once it has a peer, as does one without seeds', async (t) => {
  const { code, stdout, stderr } = await runWithoutSeed(`
    const joined = await write({ seeds: () => Promise.reject(new Error('the registry is down')) })
    const peer = await Cluster.start()
    await joined.join([peer.self.address])
    await joined.ready({ members: 2, timeoutMs: 60_000 })
    await leave(joined)
    await peer.stop()
    await leave(await write({ seeds: () => [] }))`)
  t.deepEqual({ code, stdout }, { code: 0, stdout: 'left\n'.repeat(2) }, stderr)
})

test('a leave without a seed fails whatever the environment and the signal handlers', async (t) => {
  const { stdout, stderr } = await runWithoutSeed(`
    process.env.NODE_ENV = 'development'
    process.once('SIGTERM', () => {})
    await leave(await write())`)
  t.is(stdout, 'ERR_HEARSAY_SEED\n', stderr)
})

test('a shutdown without a seed succeeds, as does a leave that loses no confirmed write', async (t) => {
  const { code, stdout, stderr } = await runWithoutSeed(`
    import { mkdtempSync, rmSync } from 'node:fs'
    import { tmpdir } from 'node:os'
    const path = mkdtempSync(tmpdir() + '/hearsay-test-')
    const [stored, shutDown, joined] = await Promise.all(
      [{ storage: { path } }, {}, {}].map((options) => write({ logger: {}, ...options })),
    )
    await leave(stored)
    rmSync(path, { recursive: true })
    await shutDown.shutdown({ delayMs: 0 })
    const peer = await Cluster.start({ logger: {} })
    await joined.join([peer.self.address])
    await joined.ready({ members: 2, timeoutMs: 60_000 })
    await leave(joined)
    await peer.stop()`)
  t.deepEqual({ code, stdout }, { code: 0, stdout: 'left\n'.repeat(2) }, stderr)
})

test('a leave succeeds if the seed function fails again after it has listed this member', async (t) => {
  const { code, stdout, stderr } = await runWithoutSeed(`
    let isListed = false
    const pod = await write({ bind: seeds[0], seeds: () => (isListed ? seeds : Promise.reject(new Error('no pod'))) })
    for (isListed of [true, false])
      while (pod.health().healthy !== isListed) await new Promise((resolve) => setTimeout(resolve, 20))
    await leave(pod)`)
  t.deepEqual({ code, stdout }, { code: 0, stdout: 'left\n' }, stderr)
})
