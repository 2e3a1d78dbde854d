import test from 'ava'
import { logEvent } from '../../ts/members/log-records.ts'
import { child } from '../support/child.ts'
import { freeAddress } from '../support/ports.mjs'

const reloads = async (between: string) => `
  const bind = '${await freeAddress()}'
  const started = []
  for (let save = 0; save < 3; save++) {
    ${between}
    started.push((globalThis.hearsay = await Cluster.start({ name: 'web', bind })))
  }
  await Promise.all(started.map((cluster) => cluster.stop()))
`

test('a thread that starts a second member with the same bind is warned once', async (t) => {
  const { code, stderr } = await child(await reloads(''))
  t.is(code, 0, stderr)
  t.is(stderr.match(/HearsayWarning: this thread already runs a member at/g)?.length, 1)
})

test('a reloaded module that leaves before it starts again is not warned', async (t) => {
  const { code, stderr } = await child(await reloads('await globalThis.hearsay?.leave()'))
  t.is(code, 0, stderr)
  t.notRegex(stderr, /HearsayWarning/)
})

test('another cluster is logged only if it has not merged with this one shortly after', async (t) => {
  const warned = await new Promise((resolve) => {
    const alive = setTimeout(() => {}, 60_000)
    t.teardown(() => clearTimeout(alive))
    const log = { write: (_level: string, fields: object) => resolve(fields) }
    for (const address of ['127.0.0.1:1', '127.0.0.1:2']) {
      const event = { type: 'otherCluster', address, member: undefined }
      logEvent(log as never, event as never, (at) => at === '127.0.0.1:2')
    }
  })
  t.like(warned, { address: '127.0.0.1:2' })
})
