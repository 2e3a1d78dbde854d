import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { SharedTags } from '../../ts/cache/next-tags.js'
import { Cluster } from '../../ts/index.js'

test('a member that cannot share tags is stopped, as another one is started in its place', async (t) => {
  const tags = new SharedTags()
  // JSON has no such number, so writing the tag fails once the member runs.
  await tags.publish(['prices'], { expire: 1n as unknown as number })
  const members: Cluster[] = []
  tags.keep(async () => {
    const member = await Cluster.start({ bind: '127.0.0.1:0', seeds: [] })
    t.teardown(() => member.stop())
    members.push(member)
    return member
  })
  await tags.joined()
  while (members[0]?.health().live !== false) await sleep(10)
  t.is(tags.cluster, undefined)
})
