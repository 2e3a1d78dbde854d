import test from 'ava'
import { Cluster, type Health } from '../../ts/index.js'
import { child } from '../support/child.js'
import { freePort } from '../support/ports.mjs'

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
