import { runInThisContext } from 'node:vm'
import test from 'ava'
import { integer } from '../../ts/common/check.js'
import { encode } from '../../ts/common/codec.js'
import { Cluster } from '../../ts/index.js'
import { checkClusterOptions } from '../../ts/options/check.js'
import { checkStartOptions } from '../../ts/options/unsafe.js'
import { createTestCluster } from '../../ts/testing.js'
import { ask, collect, type Line } from '../support/http.js'

test('an object that keeps all its data in private fields is rejected', (t) => {
  // Evaluate at run time, because the test compiler rewrites private fields.
  const [money, price, tick, empty] = runInThisContext(`
    class Money { #cents = 5; add(cents) { this.#cents += cents } }
    class Price extends Money {}
    class Tick { #text() { return 'tick' } toText() { return this.#text() } }
    class Empty {}
    ;[new Money(), new Price(), new Tick(), new Empty()]`)
  for (const value of [money, price]) {
    t.throws(() => encode('json', 'it', { value }), {
      code: 'ERR_HEARSAY_CODEC',
      message: new RegExp(`^it cannot be encoded: JSON cannot represent ${value.constructor.name} at value;`),
    })
  }
  t.is(encode('json', 'it', [tick, empty]), '[{},{}]')
})

test('calls that take no options warn once if they are given some', async (t) => {
  const warnings: string[] = []
  const onWarning = ({ message }: Error): void => void warnings.push(message)
  process.on('warning', onWarning)
  t.teardown(() => process.off('warning', onWarning))
  await using tc = await createTestCluster(1)
  const [a] = tc.clusters as [Cluster]
  type Untyped = Record<string, (...given: unknown[]) => unknown>
  const [state, cluster] = [a.state as never as Untyped, a as never as Untyped]
  for (let n = 0; n < 2; n++) {
    t.true(state.setDefault?.(`k${n}`, 1, { ttlMs: 1_000 }))
    cluster.broadcast?.('t', 1, { filter: {} })
    cluster.subscribe?.('t', () => {}, { signal: undefined })
  }
  await new Promise(setImmediate)
  const ignored = warnings.filter((text) => text.includes('takes no options, and ignores {'))
  t.deepEqual(
    ignored.map((text) => text.split(' ')[0]),
    ['setDefault', 'broadcast', 'subscribe'],
  )
})

test('errors explain what is wrong with an address or a number', (t) => {
  for (const bind of ['7946', ':7946']) {
    t.throws(() => checkClusterOptions({ bind }), {
      message: `bind must be 'host:port', got '${bind}': the host is missing, as in '127.0.0.1:7946'`,
    })
  }
  t.is(checkClusterOptions({ advertise: '[::1]' }).advertise, '::1')
  t.throws(() => integer(1)(2 ** 60, 'n'), {
    message: `n must be an integer in 1..${Number.MAX_SAFE_INTEGER}, got ${2 ** 60}`,
  })
})

test('undefined properties are omitted', (t) => {
  t.is(encode('json', 'it', { a: undefined, b: [{ c: undefined, d: 1 }] }), '{"b":[{"d":1}]}')
  t.throws(() => encode('json', 'it', undefined), { code: 'ERR_HEARSAY_CODEC' })
})

test('seeds and tokens are trimmed', async (t) => {
  await using a = await Cluster.start()
  const padded = [` ${a.self.address}\r\n`]
  await using _b = await Cluster.start({ seeds: padded })
  await using _c = await Cluster.start({ seeds: () => padded })
  await using d = await Cluster.start()
  await d.join(padded)
  await a.waitFor({ members: 4 })
  const [token, readToken] = ['token-that-may-change', 'token-that-may-only-read']
  const { port } = await a.listen({ port: 0, token: `${token}\n`, readToken: `\ufeff${readToken}\r\n` })
  for (const secret of [token, readToken])
    t.is((await ask(port, '/v1/info', { headers: { authorization: `Bearer ${secret}` } })).status, 200)
  await t.throwsAsync(a.listen({ port: 0, token: ' \n' }), { code: 'ERR_HEARSAY_OPTION' })
  await t.throwsAsync(a.listen({ port: 0, token, readToken: `${token}\n` }), { message: /must differ/ })
})

test('a label with a line ending causes a warning, and a storage path with ~ is rejected', async (t) => {
  const lines: Line[] = []
  await using _a = await Cluster.start({ cluster: 'prod\n', logger: collect(lines) })
  t.like(
    lines.find(({ level }) => level === 'warn'),
    { message: 'the cluster label has a line end or surrounding white space' },
  )
  // Call the check directly, because starting a member would create the directory.
  const check = (path: string) => () => checkStartOptions({ storage: { path } })
  t.throws(check('~/data'), { code: 'ERR_HEARSAY_OPTION', message: /starts with ~.* put \.\/ before/ })
  for (const path of ['./~/data', '/data']) t.notThrows(check(path))
})
