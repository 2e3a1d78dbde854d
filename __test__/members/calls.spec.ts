import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { Cluster, type HearsayError, type Member, type Problem } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { child } from '../support/child.ts'
import { freePort } from '../support/ports.mjs'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, OUTLASTS_STALL_MS, PATIENT, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'

staggerTests()

test('peers see and reach the advertise address', async (t) => {
  await using a = await startSteadyMember({ name: 'a', profile: 'local' })
  const free = await freePort()
  const advertise = `127.0.0.1:${free}`
  await using b = await startSteadyMember({
    name: 'b',
    profile: 'local',
    bind: `0.0.0.0:${free}`,
    keys: ['none'],
    advertise,
    seeds: [a.self.address],
  })
  await a.waitFor({ members: 2, timeoutMs: 60_000 })
  t.is(b.self.address, advertise)
  t.is(a.member('b')?.address, advertise)
  await a.send('b', 'jobs', 1)
  await t.throwsAsync(Cluster.start({ advertise: 'no-such-host.invalid:7946' }), {
    code: 'ERR_HEARSAY_RESOLVE',
  })
})

test('observe() provides phi for an unmonitored member until it is cancelled', async (t) => {
  const failureDetector = { observeAllUpTo: 0, partners: 1, heartbeatIntervalMs: 100 }
  await using tc = await createTestCluster(8, { failureDetector })
  const [a] = tc.clusters as [Cluster]
  const others = tc.clusters.slice(1).map(({ self }) => self.name)
  // With one partner each, no member monitors all seven peers.
  const unwatched = others.find((name) => a.phi(name) === null)
  if (unwatched === undefined) return t.fail('everybody is watched')
  const ends = [a.observe(unwatched), a.observe(unwatched)]
  const live = async (): Promise<void> => {
    await until(() => (a.phi(unwatched) ?? 0) > 0)
  }
  await live()
  const first = a.phi(unwatched)
  await until(() => ![first, null].includes(a.phi(unwatched)))
  t.throws(() => a.observe('nobody'), { code: 'ERR_HEARSAY_UNKNOWN_MEMBER' })
  t.throws(() => a.observe(1 as never), { code: 'ERR_HEARSAY_ARGUMENT' })
  for (const end of ends) end()
  for (const end of ends) end()
  await until(() => a.phi(unwatched) === null)
  t.is(a.phi(unwatched), null)
  const later = a.observe(unwatched)
  await tc.stopAll()
  t.notThrows(later, 'ending it after the end is nothing')
})

test('log lines carry the cluster and the member name, and a logger that throws does not stop the member', async (t) => {
  const lines: [string, { cluster?: string; self?: string }, string][] = []
  const level = (name: string) => (fields: object, message: string) =>
    void lines.push([name, fields, message])
  const logger = { debug: level('debug'), info: level('info'), warn: level('warn'), error: level('error') }
  await using a = await Cluster.start({ name: 'a', cluster: 'prod', profile: 'local', logger })
  a.respond('disk-free', () => {
    throw new Error('no disk')
  })
  for await (const answer of a.query('disk-free', 1)) {
    t.is((answer.error as HearsayError).code, 'ERR_HEARSAY_RESPONDER')
  }
  const line = lines.find(([, , message]) => message === 'a responder failed')
  t.is(line?.[0], 'warn')
  t.like(line?.[1], { cluster: 'prod', self: 'a', topic: 'disk-free' })

  const ended = await child(`
    const logger = { warn: () => { throw new Error('a full disk') } }
    const thrown = []
    process.on('uncaughtException', (error) => thrown.push(error.message))
    const open = await Cluster.start({ name: 'a', logger })
    open.respond('fails', () => { throw new Error('no ink') })
    await open.request('a', 'fails').catch(() => {})
    while (thrown.length === 0) await new Promise(setImmediate)
    console.log(open.size, thrown.join())
    await open.stop()`)
  t.is(ended.stdout, '1 a full disk\n')
  t.is(ended.code, 0)
})

test('the last call of ref() or unref() decides whether the process stays alive', async (t) => {
  const held = child(`const c = await Cluster.start(); c.unref().ref(); console.log('up')`, {
    aliveMs: 2_000,
  })
  const free = child(`const c = await Cluster.start(); c.ref().unref().unref(); console.log('up')`)
  t.is((await held).signal, 'SIGKILL')
  t.like(await free, { code: 0, signal: null, stdout: 'up\n' })
})

test('a process that exits after unref() delivers its last write and broadcast, and leaves', async (t) => {
  await using server = await startSteadyMember()
  const heard: unknown[] = []
  server.subscribe('news', (text) => void heard.push(text))
  const { code, stderr } = await child(`
    const c = await Cluster.start({ name: 'script', seeds: ['${server.self.address}'] })
    await c.unref().ready({ members: 2, timeoutMs: 60_000 })
    for (let i = 0; i < 11; i++) c.unref()
    c.state.set('last', 1)
    c.broadcast('news', 'last')`)
  t.deepEqual([code, stderr], [0, ''])
  await until(() => server.size === 1)
  t.is(server.member('script')?.liveness, 'left')
  await until(() => heard.length > 0 && server.state.has('last'))
  t.deepEqual(heard, ['last'])
})

test('an unref() member that has stopped leaves nothing to do at exit', async (t) => {
  const { stdout } = await child(`
    const before = process.listenerCount('exit')
    const members = await Promise.all([1, 2].map(() => Cluster.start()))
    for (const member of members) member.unref()
    console.log(process.listenerCount('exit') - before)
    for (const member of members) await member.stop()
    console.log(process.listenerCount('exit') - before)`)
  t.is(stdout, '1\n0\n')
})

test('pending calls keep the process alive after unref()', async (t) => {
  await using server = await Cluster.start({ name: 'server', profile: 'local' })
  server.respond('slow', () => new Promise((resolve) => setTimeout(resolve, 700, 1)))
  const calls = [
    `for await (const { value } of c.query('slow')) console.log(value)`,
    `c.state.set('k', 1); await c.state.spread('k', { others: 1 })`,
    `await c.broadcast('t', 1).reached()`,
    `await c.send('server', 't', 1)`,
    `await c.request('server', 'slow')`,
    `await c.request({ tags: { role: 'none' } }, 'slow', 1, { timeoutMs: 500 }).catch(() => {})`,
  ]
  const ended = await Promise.all(
    calls.map((call) =>
      child(`
        const c = await Cluster.start({ seeds: ['${server.self.address}'] })
        await c.ready({ members: 2, timeoutMs: 60_000 })
        c.unref()
        ${call}
        console.log('done')
        await c.stop()`),
    ),
  )
  for (const [n, { code, stdout }] of ended.entries()) {
    t.is(code, 0, calls[n])
    t.regex(stdout, /done\n$/, calls[n])
  }
})

test('health() reports a silent seed and a stop, and recovers after a join', async (t) => {
  await using a = await Cluster.start({ name: 'a', profile: 'local' })
  await a.ready()
  t.like(a.health(), { healthy: true, ready: true }, 'alone without seeds is as it should be')
  await using b = await Cluster.start({ name: 'b', profile: 'local', seeds: [a.self.address] })
  await b.ready({ members: 2, timeoutMs: 60_000 })
  t.deepEqual(b.health().reasons, [])
  t.is(b.metrics().healthy, 1)
  const { address } = a.self
  // After a graceful leave, a silent seed would be no problem.
  await a.stop()
  const silentSeed = (): Problem | undefined => b.health().problems.find(({ code }) => code === 'seed-silent')
  await until(() => silentSeed() !== undefined)
  t.is(silentSeed()?.address, address)
  t.like(b.health(), { healthy: false, live: true, ready: true })
  t.is(b.metrics().healthy, 0)
  await using again = await Cluster.start({ name: 'c', profile: 'local' })
  await b.join([again.self.address], PATIENT)
  await b.waitFor({ members: 2, timeoutMs: 60_000 })
  t.true(b.health().healthy)
  const stopping = b.stop()
  t.false(b.health().healthy)
  await stopping
  t.deepEqual(b.health().reasons, ['the member is stopped'])
})

test('join() merges two clusters even if some seeds are dead', async (t) => {
  await using one = await createSteadyCluster(2, { joinTimeoutMs: OUTLASTS_STALL_MS })
  await using other = await createTestCluster(2, (i) => ({ name: `o${i}` }))
  const [a] = one.clusters as [Cluster]
  const [b] = other.clusters as [Cluster]
  const failed = once(a, 'seedFailed') as Promise<[{ seed: string }]>
  await a.join(['127.0.0.1:9', b.self.address])
  const all = [...one.clusters, ...other.clusters]
  await Promise.all(all.map((cluster) => cluster.waitFor({ members: 4, timeoutMs: 60_000 })))
  t.is((await failed)[0].seed, '127.0.0.1:9')
  await t.throwsAsync(a.join('127.0.0.1:9' as never), { code: 'ERR_HEARSAY_OPTION' })
  await a.join([])
})

test('updateTags() replaces all tags on every member, and changes nothing if they are invalid', async (t) => {
  await using tc = await createSteadyCluster(3, { tags: { role: 'api', zone: 'x' } })
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  const heard = [b, c].map((cluster) => once(cluster, 'memberUpdated') as Promise<Member[]>)
  await a.updateTags({ zone: 'y' })
  for (const [member] of await Promise.all(heard)) {
    t.like(member, { name: 'm0', zone: 'y' })
    t.deepEqual({ ...member?.tags }, { zone: 'y' })
  }
  await t.throwsAsync(a.updateTags({ zone: 1 } as never), { code: 'ERR_HEARSAY_OPTION' })
  await t.throwsAsync(a.updateTags({ big: 'x'.repeat(250), bigger: 'y'.repeat(255) }), {
    code: 'ERR_HEARSAY_TAGS',
  })
  t.deepEqual({ ...a.self.tags }, { zone: 'y' })
  await a.updateTags({})
  t.is(a.self.zone, null)
})

test('a custom codec applies to state, broadcasts, direct messages, queries and replies', async (t) => {
  const codec = {
    encode: (value: unknown) =>
      Buffer.from(`!${JSON.stringify(value, (_, v) => (typeof v === 'bigint' ? `${v}n` : v))}`),
    decode: (bytes: Uint8Array) =>
      JSON.parse(Buffer.from(bytes).toString().slice(1), (_, v) =>
        typeof v === 'string' && /^\d+n$/.test(v) ? BigInt(v.slice(0, -1)) : v,
      ),
  }
  await using tc = await createSteadyCluster(2, { codec })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const received: unknown[] = []
  const heard = new Promise<void>((resolve) => {
    b.subscribe('jobs', (payload) => {
      if (received.push(payload) === 2) resolve()
    })
  })
  b.respond('double', (payload) => (payload as { n: bigint }).n * 2n)
  a.state.set('k', { n: 7n })
  a.broadcast('jobs', { n: 8n })
  await a.send('m1', 'jobs', { n: 9n })
  await heard
  await tc.converged()
  t.deepEqual(b.state.get('k'), { n: 7n })
  t.deepEqual(received.map((payload) => (payload as { n: bigint }).n).sort(), [8n, 9n])
  const answers: unknown[] = []
  for await (const { value } of a.query('double', { n: 21n })) answers.push(value)
  t.deepEqual(answers, [42n])
})

test.serial('a member stays observed until every observe() call is cancelled', async (t) => {
  const failureDetector = { observeAllUpTo: 0, partners: 1, heartbeatIntervalMs: 50 }
  await using tc = await createTestCluster(8, { failureDetector, logger: {} })
  const [a] = tc.clusters as [Cluster]
  const unwatched = tc.clusters.slice(1).find(({ self }) => a.phi(self.name) === null)?.self.name
  if (unwatched === undefined) return t.fail('everybody is watched')
  const [first, second] = [a.observe(unwatched), a.observe(unwatched)]
  await until(() => a.phi(unwatched) !== null)
  first()
  first()
  for (let i = 0; i < 50; i++) {
    t.not(a.phi(unwatched), null, 'the other one still observes it')
    await sleep(10)
  }
  second()
  await until(() => a.phi(unwatched) === null)
})
