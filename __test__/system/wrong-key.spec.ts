import test from 'ava'
import { Cluster, type Health } from '../../ts/index.ts'
import { child } from '../support/child.ts'
import { freePort } from '../support/ports.mjs'
import { until } from '../support/until.ts'

test('a member with a wrong key says so on stderr and is not ready, and the others stay so', async (t) => {
  const silent = await freePort()
  const late = `127.0.0.1:${await freePort()}`
  const key = (fill: number) => Buffer.alloc(32, fill).toString('base64')
  await using a = await Cluster.start({ name: 'a', keys: [key(1)] })
  const { stdout, stderr } = await child(`
    const c = await Cluster.start({ name: 'b', keys: ['${key(2)}'], seeds: ['${a.self.address}'] })
    const lone = await Cluster.start({ name: 'lone', seeds: ['127.0.0.1:${silent}'] })
    const early = await Cluster.start({ name: 'early', seeds: ['${late}'] })
    const other = await Cluster.start({ name: 'other', bind: '${late}' })
    // A lone member is ready after ten seconds.
    await new Promise((resolve) => setTimeout(resolve, 12_000))
    console.log(JSON.stringify(c.health()))
    await Promise.all([c, lone, early, other].map((member) => member.stop()))
  `)
  const { ready, reasons } = JSON.parse(stdout) as Health
  t.false(ready)
  t.regex(reasons.join(), /does not accept this member/)
  t.regex(
    stderr,
    /^hearsay: b: the seed 127\.0\.0\.1:\d+ does not accept this member.* Give all members the same `keys`/m,
  )
  t.regex(stderr, /^hearsay: lone: the seed 127\.0\.0\.1:\d+ does not answer/m)
  t.notRegex(stderr, /^hearsay: early:/m, 'its seed has only started later')
  t.like(a.health(), { ready: true, healthy: true })
})

test('a member that became ready while its seeds were vacant gives that up for a seed with other keys', async (t) => {
  const other = `127.0.0.1:${await freePort()}`
  await using lone = await Cluster.start({ seeds: [other], keys: [Buffer.alloc(32, 1)], logger: {} })
  await until(() => lone.health().ready, { everyMs: 100 })
  await using _old = await Cluster.start({ bind: other, keys: [Buffer.alloc(32, 2)], logger: {} })
  await until(() => !lone.health().ready, { everyMs: 100 })
  t.regex(lone.health().reasons.join(), /does not accept this member/)
})
