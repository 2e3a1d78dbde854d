import { once } from 'node:events'
import test from 'ava'
import { Cluster, type Problem } from '../../ts/index.js'
import { child } from '../support/child.js'

test('a leader that fails again and again is reported about a second after its third failure', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  const told = once(cluster, 'problem') as Promise<[Problem]>
  const post = cluster.lead('report', () => {
    throw new Error('no database')
  })
  const [found] = await told
  await post.stop()
  t.like(found, { code: 'work-failing', evidence: { kind: 'leader', name: 'report' } })
  // It runs again a second after each failure. The regular check comes ten seconds after the start.
  t.true(Number(found.evidence.failures) <= 6, `${found.evidence.failures} failures`)
})

test('without a logger and a listener the first message that cannot be decoded is printed', async (t) => {
  const { stdout, stderr } = await child(
    `const a = await Cluster.start({ name: 'a', codec: 'bytes' })
    const b = await Cluster.start({ name: 'b', seeds: [a.self.address] })
    const heard = new Promise((resolve) => b.subscribe('good', resolve))
    b.subscribe('bad', () => console.log('called'))
    await b.ready({ members: 2 })
    for (let i = 0; i < 3; i++) a.broadcast('bad', Buffer.from('{'))
    a.broadcast('good', Buffer.from('1'))
    console.log(await heard)
    await Promise.all([a.stop(), b.stop()])`,
  )
  t.is(stdout, '1\n')
  t.regex(
    stderr,
    /^hearsay: b: the payload of 'bad' from a cannot be decoded: [^\n]*listen for the event `error`\.\n$/,
  )
})
