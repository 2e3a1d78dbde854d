import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { type AddressInfo, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { Cluster, type ClusterOptions } from '../../ts/index.ts'
import { Joining } from '../../ts/members/joining.ts'
import { freeAddress } from '../support/ports.mjs'
import { staggerTests } from '../support/stagger.ts'
import { extendLeases, PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'

extendLeases()
staggerTests()

test.serial('a member without other seeds is ready when start() resolves', async (t) => {
  const isReady = async (options: ClusterOptions): Promise<boolean> => {
    await using member = await Cluster.start(options)
    return member.health().ready
  }
  // `start` races with the native thread, so one attempt would rarely show a fault.
  for (let round = 0; round < 30; round++) {
    const results = await Promise.all([{}, {}, {}, {}, { seeds: () => [] }].map(isReady))
    t.deepEqual(results, Array(5).fill(true))
  }
})

test('a member without seeds is ready immediately, and emits ready once', async (t) => {
  await using a = await Cluster.start({ name: 'a' })
  const emitted: string[] = []
  a.on('ready', (self) => emitted.push(self.name))
  await a.ready({ timeoutMs: 60_000 })
  await using b = await Cluster.start({ name: 'b', seeds: [a.self.address] })
  await b.ready({ members: 2, timeoutMs: 60_000 })
  t.deepEqual(emitted, ['a'])
  await t.throwsAsync(a.ready({ members: 3, timeoutMs: 20 }), {
    code: 'ERR_HEARSAY_TIMEOUT',
    message: 'waited 20 ms for 3 members, there are 2',
  })
  const signal = AbortSignal.abort()
  await t.throwsAsync(a.ready({ signal }), { name: 'AbortError' })
  const waiting = t.throwsAsync(a.ready({ members: 9 }), { code: 'ERR_HEARSAY_STOPPED' })
  await a.stop()
  await waiting
})

test('a restarted only seed has the state of its peers once it is ready with them', async (t) => {
  const bind = await freeAddress()
  const options = { seeds: [bind], logger: {} }
  let seed = await Cluster.start({ ...options, name: 'seed', bind })
  t.teardown(() => seed.stop())
  await using a = await Cluster.start(options)
  await using _b = await Cluster.start(options)
  for (let round = 0; round < 2; round++) {
    await seed.leave()
    a.state.set('settings', round)
    seed = await Cluster.start({ ...options, name: 'seed', bind })
    await seed.ready({ members: 3, timeoutMs: 60_000 })
    t.is(seed.state.get('settings'), round)
  }
})

test('a first member is ready if its seed function lists no other member', async (t) => {
  const listed = new Set<string>()
  await using a = await Cluster.start({ name: 'a', seeds: async () => [...listed] })
  await a.ready({ timeoutMs: 60_000 })
  listed.add(a.self.address)
  await using b = await Cluster.start({
    name: 'b',
    seeds: async () => [...listed],
    joinTimeoutMs: 60_000,
  })
  t.is(b.size, 2)
  await b.ready({ members: 2, timeoutMs: 60_000 })
})

test('a new cluster waits for bootstrapExpect members, and a running one does not', async (t) => {
  const options = { bootstrapExpect: 2, logger: {} }
  const wait = { timeoutMs: 60_000 }
  await using a = await Cluster.start(options)
  const problem = () => a.health().problems.find(({ code }) => code === 'awaiting-members')
  await until(problem)
  t.like(problem(), { severity: 'error', evidence: { members: 1, expected: 2 } })
  const brief = { timeoutMs: 2_000 }
  await Promise.all([
    t.throwsAsync(a.ready(brief), { code: 'ERR_HEARSAY_TIMEOUT' }),
    t.throwsAsync(a.claim('job', brief), { code: 'ERR_HEARSAY_TIMEOUT' }),
    t.throwsAsync(a.lock('job', brief), { code: 'ERR_HEARSAY_NO_QUORUM', message: /bootstrapExpect/ }),
    t.throwsAsync(
      a.state.update('n', () => 1, brief),
      { code: 'ERR_HEARSAY_NO_QUORUM' },
    ),
  ])
  t.false(a.health().ready)

  await using b = await Cluster.start({ ...options, seeds: [a.self.address] })
  await Promise.all([a.ready(wait), b.ready(wait)])
  t.true(await a.claim('job', wait))
  await until(() => problem() === undefined)

  await b.leave()
  await using c = await Cluster.start({ ...options, bootstrapExpect: 5, seeds: [a.self.address] })
  t.is(await c.state.update('n', (n = 0) => n + 1, wait), 1)
  t.true(c.health().ready)
})

test('health warns while the members or bootstrapExpect exceed deploymentSize', async (t) => {
  const options = { deploymentSize: 1, logger: {} }
  const problem = (of: Cluster) =>
    of.health().problems.find(({ code }) => code === 'deployment-size-exceeded')
  await using a = await Cluster.start(options)
  t.is(problem(a), undefined)
  await using b = await Cluster.start({ ...options, bootstrapExpect: 2 })
  t.regex(problem(b)?.message ?? '', /^`bootstrapExpect` exceeds `deploymentSize` \(1\)/)

  await using c = await Cluster.start({ ...options, seeds: [a.self.address] })
  await until(() => problem(a))
  t.like(problem(a), { severity: 'warning', evidence: { size: 1, detail: 'the number of live members' } })
  await c.leave()
  await until(() => problem(a) === undefined)
})

test('a member whose seeds do not answer is not ready yet', async (t) => {
  await using a = await Cluster.start({ name: 'a', seeds: ['127.0.0.1:9'], joinTimeoutMs: 100 })
  await t.throwsAsync(a.ready({ timeoutMs: 300 }), { code: 'ERR_HEARSAY_TIMEOUT', message: /no seed/ })
})

test.serial('a new member has every key once it is ready', async (t) => {
  await using a = await Cluster.start({ name: 'a' })
  for (let i = 0; i < 5_000; i++) a.state.set(`key/${i}`, `value ${i} ${'x'.repeat(60)}`)
  await using b = await Cluster.start({ name: 'b', seeds: [a.self.address] })
  await b.ready({ timeoutMs: 60_000 })
  t.is(b.state.size, 5_000)
})

test('a member started right after a crash finds the live members and their state', async (t) => {
  await using a = await Cluster.start({ name: 'a' })
  await using b = await Cluster.start({ name: 'b', seeds: [a.self.address] })
  a.state.set('config', 42)
  const seeds = [a.self.address]
  for (const name of ['api', 'api', 'other', 'another']) {
    await using old = await Cluster.start({ name, seeds, joinTimeoutMs: 60_000 })
    t.is(old.state.get('config'), 42, name)
    await old.stop()
  }
  t.true(b.size >= 2)
})

test('members that still have peers find a seed whose address has changed', async (t) => {
  let address = ''
  const seeds = async () => [address]
  const old = await Cluster.start({ name: 'server', profile: 'local' })
  address = old.self.address
  await using a = await Cluster.start({ name: 'a', profile: 'local', seeds })
  await using b = await Cluster.start({ name: 'b', profile: 'local', seeds })
  await Promise.all([a, b].map((c) => c.waitFor({ members: 3 })))
  await old.leave()
  await using server = await Cluster.start({ name: 'server', profile: 'local' })
  address = server.self.address
  await Promise.all([a, b, server].map((c) => c.waitFor({ members: 3, timeoutMs: 60_000 })))
  t.is(a.member('server')?.address, address)
})

test('a member whose seed function fails is not ready until it has joined', async (t) => {
  await using a = await Cluster.start({ name: 'a' })
  let asked = 0
  const seeds = async () => {
    if (asked++ === 0) throw new Error('the registry is away')
    return [a.self.address]
  }
  await using b = await Cluster.start({ name: 'b', seeds })
  await b.ready({ timeoutMs: 60_000 })
  t.is(b.size, 2)
})

test('a later join() keeps the seeds given to start()', async (t) => {
  const begun: string[][][] = []
  const host = {
    begin: (...seeds: string[][]) => void begun.push(seeds),
    refresh() {},
    census: () => undefined,
    check() {},
    size: () => 1,
    failed() {},
    troubled() {},
    joinTimeoutMs: 1,
    seeds: ['a:1'],
  }
  const joining = new Joining(host)
  await joining.join(['b:1'])
  await joining.join(['c:1', 'a:1'])
  t.deepEqual(begun, [
    [['b:1'], ['a:1']],
    [['c:1', 'a:1'], []],
  ])
})

test('a first member whose only seed is a proxy without members passes its readiness probe', async (t) => {
  const proxy = createServer((socket) => socket.destroy()).listen(0, '127.0.0.1')
  t.teardown(() => proxy.close())
  await once(proxy, 'listening')
  const { port } = proxy.address() as AddressInfo
  await using cluster = await Cluster.start({ seeds: [`127.0.0.1:${port}`], logger: {} })
  await until(() => cluster.health().ready, { everyMs: 200 })
  await t.throwsAsync(cluster.ready({ timeoutMs: 0 }), { code: 'ERR_HEARSAY_TIMEOUT' })
})

test('a member whose store is too small for the state does not become ready', async (t) => {
  await using a = await Cluster.start({ name: 'a', profile: 'local' })
  for (let i = 0; i < 1_000; i++) a.state.set(`key/${i}`, i)
  const seeds = [a.self.address]
  await using small = await Cluster.start({
    name: 'small',
    profile: 'local',
    seeds,
    limits: { entriesMax: 500 },
  })
  const isFull = () => small.health().problems.some(({ code }) => code === 'store-full')
  await until(isFull)
  await t.throwsAsync(small.ready({ timeoutMs: 3_000 }), { code: 'ERR_HEARSAY_TIMEOUT', message: /state/ })
  t.false(small.health().ready)
  t.true(isFull())
  // The member has synced as much as it can, which is enough for locks.
  await a.lock('key', () => 0)
  t.is(await small.lock('key', () => 'locked', PATIENT), 'locked')
  await using exact = await Cluster.start({
    name: 'exact',
    profile: 'local',
    seeds,
    limits: { entriesMax: 1_000 },
  })
  await exact.ready({ timeoutMs: 60_000 })
  t.is(exact.state.size, 1_000)
})

test('a member restarted from disk has the latest writes once it is ready', async (t) => {
  const path = mkdtempSync(join(tmpdir(), 'whole-'))
  t.teardown(() => rm(path, { recursive: true, force: true }))
  await using other = await Cluster.start({ name: 'other', profile: 'local' })
  for (let i = 0; i < 1_100; i++) other.state.set(`key/${i}`, i)
  const start = async () => {
    const seeds = [other.self.address]
    const member = await Cluster.start({ name: 'restarted', profile: 'local', seeds, storage: { path } })
    await member.ready({ timeoutMs: 60_000 })
    return member
  }
  let member = await start()
  await member.state.flush()
  for (let i = 0; i < 5; i++) {
    await member.stop()
    other.state.set(`config/${i}`, 'by the operator')
    member = await start()
    t.is(member.state.get(`config/${i}`), 'by the operator')
  }
  await member.stop()
})
