import test from 'ava'
import { nativeOf } from '../../ts/addon/natives.js'
import { readMembers } from '../../ts/addon/packed.js'
import { cache } from '../../ts/cache/index.js'
import { Cluster } from '../../ts/index.js'
import { HearsaySessions } from '../../ts/integrations/express-session.js'
import { hearsayDriver } from '../../ts/integrations/unstorage.js'

test('calls read no records of members that have left', async (t) => {
  await using one = await Cluster.start({ name: 'one' })
  const seeds = [one.self.address]
  for (let n = 0; n < 5; n++) await (await Cluster.start({ name: `gone-${n}`, seeds })).leave()
  while (one.size > 1) await new Promise((resolve) => setTimeout(resolve, 10))
  const left = one.members({ liveness: 'left' })
  t.is(left.filter(({ goneAt }) => goneAt !== undefined).length, 5)

  const native = nativeOf(one)
  const members = native.members.bind(native)
  const read = new Set<string>()
  native.members = (...given) => {
    const packed = members(...given)
    for (const { name } of readMembers(packed)) read.add(name)
    return packed
  }
  one.members()
  one.members({ liveness: ['alive', 'dead'] })
  await new Promise((resolve) => new HearsaySessions(one).set('sid', { cookie: {} }, resolve))
  await hearsayDriver({ cluster: one }).setItem('key', '1')
  await cache(one, 'users').delete('key')
  await one.claim('job')
  t.deepEqual([...read], ['one'])
})
