import test from 'ava'
import { Cluster } from '../../ts/index.js'
import { freeAddress } from '../support/ports.mjs'
import { until } from '../support/until.js'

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
