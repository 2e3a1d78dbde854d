import { once } from 'node:events'
import test from 'ava'
import { Cluster, type Problem } from '../../ts/index.js'

test('a member that advertises an address where nobody reaches it is told to correct that', async (t) => {
  await using a = await Cluster.start({ name: 'a', logger: {} })
  const options = { name: 'b', advertise: '127.0.0.1:9', seeds: [a.self.address], joinTimeoutMs: 10 }
  await using b = await Cluster.start({ ...options, logger: {} })
  let found: Problem
  do [found] = (await once(b, 'problem')) as [Problem]
  while (found.code !== 'udp-closed')
  t.regex(found.remedy, /correct it if others cannot reach this address/)
  t.is(a.size, 1)
})
