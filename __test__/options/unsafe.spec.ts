import test from 'ava'
import { Cluster, lazyCluster } from '../../ts/index.ts'
import { environmentOptions, nameVariable } from '../../ts/options/environment.ts'
import { hearsay } from '../support/cli.ts'

const KEY = Buffer.alloc(32, 7).toString('base64')
const KEYS_NEEDED = {
  code: 'ERR_HEARSAY_OPTION',
  message: /keys is needed: .* already runs without keys, set /,
}

test('a member on a network address does not start without keys', async (t) => {
  for (const bind of ['0.0.0.0:0', '[::]:0', 'web.invalid:7946']) {
    await t.throwsAsync(Cluster.start({ bind }), KEYS_NEEDED)
    await t.throwsAsync(Cluster.start({ bind, keys: undefined }), KEYS_NEEDED)
  }
  await t.throwsAsync(lazyCluster({ bind: '0.0.0.0:0' })(), KEYS_NEEDED)
  for (const env of [{ HEARSAY_SEEDS: '127.0.0.1:1' }, { HEARSAY_BIND: '0.0.0.0:0', HEARSAY_KEYS: '' }]) {
    const started = Cluster.start(environmentOptions(env)).catch(nameVariable)
    await t.throwsAsync(started, { message: /^HEARSAY_KEYS: keys is needed/ })
  }
})

test('an agent on a network address does not start without keys, also if it ignores HEARSAY_KEYS', async (t) => {
  const agent = await hearsay(['agent', '--bind', '0.0.0.0:0', '--http', '127.0.0.1:0'], {
    HEARSAY_KEYS: KEY,
  })
  t.not(agent.code, 0)
  t.regex(agent.stderr, /keys is needed: .*--set keys=none.*--keys-file/)
})

test('loopback needs no keys, and a network address takes a key or none', async (t) => {
  for (const options of [
    { keys: undefined },
    { bind: 'localhost:0' },
    { bind: '0.0.0.0:0', keys: [KEY] },
    { bind: '0.0.0.0:0', keys: ['none\n'] },
    environmentOptions({ HEARSAY_BIND: '0.0.0.0:0', HEARSAY_KEYS: 'none' }),
  ]) {
    await using cluster = await Cluster.start(options)
    t.deepEqual(cluster.health().problems, [])
  }
})

test("a member with keys: ['none'] joins members without keys, and none is no key in a list", async (t) => {
  await using old = await Cluster.start()
  old.state.set('session', 'kept')
  await using next = await Cluster.start({ seeds: [old.self.address], keys: ['none'] })
  await next.ready({ members: 2, timeoutMs: 60_000 })
  t.is(next.state.get('session'), 'kept')
  await t.throwsAsync(Cluster.start({ keys: ['none', KEY] }), { message: /^keys\[0\] must be 32 bytes/ })
})
