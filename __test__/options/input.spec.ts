import { runInThisContext } from 'node:vm'
import test from 'ava'
import { KeyvStore } from '../../ts/cache/index.ts'
import { integer } from '../../ts/common/check.ts'
import { encode } from '../../ts/common/codec.ts'
import { counters } from '../../ts/counters/index.ts'
import { Cluster, HashRing } from '../../ts/index.ts'
import { checkClusterOptions } from '../../ts/options/check.ts'
import { checkStartOptions } from '../../ts/options/unsafe.ts'
import { presence } from '../../ts/presence/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { ask, collect, type Line } from '../support/http.ts'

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

test('calls that take no options reject them, but accept the extra arguments of a callback', async (t) => {
  await using tc = await createTestCluster(1)
  const [a] = tc.clusters as [Cluster]
  const [online, views] = [presence(a), counters(a, 'views')]
  const calls: [name: string, target: object, ...given: unknown[]][] = [
    ['setDefault', a.state, 'key', 1],
    ['broadcast', a, 'topic', 1],
    ['subscribe', a, 'topic', () => {}],
    ['assign', a.ring(), ['key']],
    ['assign', new HashRing(), ['key']],
    ['add', views, 'key', 1],
    ['add', online, 'room', 'ada', {}],
    ['list', online, 'room'],
    ['watch', online, 'room', () => {}],
  ]
  const callWith = ([name, target, ...given]: (typeof calls)[number], last: unknown) =>
    Reflect.get(target, name).call(target, ...given, last)
  for (const call of calls) {
    const message = new RegExp(`^${call[0]} takes no options, got { ttlMs: 5 }: remove them`)
    t.throws(() => callWith(call, { ttlMs: 5 }), { code: 'ERR_HEARSAY_OPTION', message })
  }
  t.deepEqual([a.state.has('key'), views.get('key'), online.count('room')], [false, 0, 0])
  t.throws(() => Reflect.construct(KeyvStore, [() => {}, { ttl: 5 }]), { code: 'ERR_HEARSAY_OPTION' })
  for (const call of calls)
    for (const extra of [0, ['key'], new Map([[1, 2]]), null, {}, { signal: undefined }])
      t.notThrows(() => callWith(call, extra))
})

test('a filter tag that is undefined is rejected, and an omitted one matches every member', async (t) => {
  await using tc = await createTestCluster(1, { tags: { role: 'db', zone: undefined } })
  const [a] = tc.clusters as [Cluster]
  const tags = { role: undefined as never }
  const calls = [
    () => a.members({ tags }),
    () => a.ring({ filter: { tags } }),
    () => a.lead('task', () => {}, { filter: { tags } }),
    () => a.query('topic', 1, { filter: { tags } }),
    () => a.request({ tags }, 'topic'),
  ]
  for (const call of calls) {
    const message = /tags\.role must be a string, got undefined: set it, or omit the tag/
    await t.throwsAsync(async () => call(), { code: 'ERR_HEARSAY_OPTION', message })
  }
  for (const filter of [{}, { tags: undefined }, { tags: {} }]) t.is(a.ring({ filter }).size, 1)
})

test('a request to a named member explains why it rejects idempotent and prefer', async (t) => {
  await using tc = await createTestCluster(1)
  const [a] = tc.clusters as [Cluster]
  a.respond('echo', (payload) => payload)
  const request = (options: object) => a.request(a.self.name, 'echo', 1, { timeoutMs: 60_000, ...options })
  for (const [name, value] of Object.entries({ idempotent: true, prefer: 'near' })) {
    const message = new RegExp(`^request.${name} applies only to a request by tags`)
    await t.throwsAsync(request({ [name]: value }), { code: 'ERR_HEARSAY_OPTION', message })
  }
  for (const idempotent of [false, undefined]) t.is(await request({ idempotent, prefer: undefined }), 1)
})

test('update rejects the members option, which it cannot honour', async (t) => {
  await using tc = await createTestCluster(1)
  const updated = (tc.clusters[0] as Cluster).state.update('key', () => 1, { members: 3 } as never)
  await t.throwsAsync(updated, { message: /^unknown option members/ })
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
