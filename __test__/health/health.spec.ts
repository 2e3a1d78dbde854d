import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { isRunning, nativeOf } from '../../ts/addon/natives.ts'
import { Cluster, type ClusterOptions, type ProblemCode } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { holdPort } from '../support/ports.mjs'
import { problemEvent } from '../support/problem-event.ts'
import { staggerTests } from '../support/stagger.ts'
import { until } from '../support/until.ts'

const key = (fill: number): Buffer => Buffer.alloc(32, fill)

/** No stall gets a member with these options suspected. */
const LOCAL = { profile: 'local', failureDetector: { minStdDevMs: 5_000, patienceMs: 30_000 } } as const

staggerTests()

test('the manual documents exactly the existing problem codes', (t) => {
  const source = readFileSync(new URL('../../ts/health/problem-codes.ts', import.meta.url), 'utf8')
  const union = /type ProblemCode =([\s\S]*)/.exec(source)?.[1] ?? ''
  const codes = [...union.matchAll(/'([\w-]+)'/g)].map(([, code]) => code)
  const manual = readFileSync(new URL('../../docs/reference/problems.md', import.meta.url), 'utf8')
  const lines = [...manual.matchAll(/^\| `([\w-]+)` \|/gm)].map(([, code]) => code)
  t.true(codes.length > 10)
  t.deepEqual(lines.sort(), codes.sort())
})

test('members become ready even if the seed list contains only ready members', async (t) => {
  // A Kubernetes headless service lists a pod only after its readiness probe succeeds.
  const listed = new Map<string, string>()
  const pods = await Promise.all(
    [0, 1, 2].map((i) => Cluster.start({ ...LOCAL, name: `pod-${i}`, seeds: () => [...listed.values()] })),
  )
  t.teardown(() => Promise.all(pods.map((pod) => pod.stop())))
  await until(() => {
    for (const pod of pods) if (pod.health().ready) listed.set(pod.self.name, pod.self.address)
    return listed.size === pods.length
  })
  await Promise.all(pods.map((pod) => pod.waitFor({ members: 3, timeoutMs: 60_000 })))
  t.deepEqual(
    pods.map((pod) => pod.health().healthy),
    [true, true, true],
  )
})

test('a member rejected by a full cluster reports members-full, and so does its seed', async (t) => {
  const limits = { membersMax: 2 }
  const start = (name: string, ...seeds: string[]) => Cluster.start({ ...LOCAL, name, limits, seeds })
  const first = await start('a')
  const second = await start('b', first.self.address)
  await second.ready({ members: 2, timeoutMs: 60_000 })
  const refused = problemEvent(first, 'members-full')
  const third = await start('c', first.self.address)
  t.teardown(() => Promise.all([first, second, third].map((cluster) => cluster.stop())))
  const own = await problemEvent(third, 'members-full')
  t.is(own.severity, 'error')
  t.regex(own.message, /membersMax/)
  t.deepEqual(
    third.health().problems.map(({ code }) => code),
    ['members-full'],
  )
  t.false(third.health().ready)
  const { severity, member } = await refused
  t.deepEqual([severity, member], ['warning', 'c'])
  t.true(first.health().healthy)

  await second.leave()
  await third.ready({ members: 2, timeoutMs: 60_000 })
  t.deepEqual(third.health().problems, [])
})

test('an isolated member reports the problem before its peers are declared dead, and reports its end', async (t) => {
  await using tc = await createTestCluster(3, { failureDetector: { patienceMs: 600_000 } })
  const [, , cut] = tc.clusters as [Cluster, Cluster, Cluster]
  await cut.ready({ members: 3, timeoutMs: 60_000 })
  const isolated = problemEvent(cut, 'isolated')
  tc.isolate(2)
  const problem = await isolated
  t.is(cut.size, 3, 'nobody is known to be dead yet')
  t.like(problem, { severity: 'error', evidence: { living: 2, dead: 0 } })
  t.like(cut.health(), { healthy: false, live: true, ready: true })
  t.is(cut.metrics().healthy, 0)
  const ended = problemEvent(cut, 'isolated', 'problemEnded')
  tc.heal()
  await ended
  await until(() => cut.health().healthy)
})

test('a member that is alone in a partition confirms writes without its peers, and stays ready', async (t) => {
  await using tc = await createTestCluster(3, { profile: 'lan', logger: {} })
  const [a, , cut] = tc.clusters as [Cluster, Cluster, Cluster]
  await cut.ready({ members: 3, timeoutMs: 60_000 })
  tc.isolate(2)
  // The default timeout allows for the detection of a lost host, and no more.
  await cut.state.setAndSpread('flag', true)
  t.is(cut.size, 1)
  t.true(cut.health().ready)
  const isolated = () => cut.health().problems.find(({ code }) => code === 'isolated')
  await until(() => /0 count as live/.test(isolated()?.message ?? ''))
  t.regex(isolated()?.remedy ?? '', /^Check the network/)
  tc.heal()
  await until(() => a.state.get('flag') === true && cut.health().healthy)
})

test('members warn while their profiles differ', async (t) => {
  const options = { failureDetector: { patienceMs: 600_000 }, logger: {} }
  await using lan = await Cluster.start({ ...options, name: 'web-1', profile: 'lan' })
  await using wan = await Cluster.start({
    ...options,
    name: 'web-2',
    profile: 'wan',
    seeds: [lan.self.address],
  })
  const warning = (cluster: Cluster) =>
    cluster.health().problems.find(({ code }) => code === 'profiles-differ')
  await until(() => warning(lan) !== undefined && warning(wan) !== undefined)
  t.like(warning(lan), { severity: 'warning', member: 'web-2' })
  t.regex(warning(lan)?.message ?? '', /'wan' is set on web-2, but not on this member/)
  t.regex(warning(wan)?.message ?? '', /'wan' is set on this member, but not on web-1/)
  await wan.leave()
  await until(() => warning(lan) === undefined)
})

test('members that share the wrong keys are unhealthy, and the rest of the cluster stays healthy', async (t) => {
  const start = (seeds: string[], of: number) =>
    Cluster.start({ ...LOCAL, seeds, keys: [key(of)], logger: {} })
  await using a = await start([], 1)
  await using b = await start([a.self.address], 1)
  await using c = await start([a.self.address], 1)
  await Promise.all([a, b, c].map((cluster) => cluster.waitFor({ members: 3 })))
  const seeds = [a, b, c].map((cluster) => cluster.self.address)
  await using d = await start(seeds, 2)
  await using e = await start([d.self.address, ...seeds], 2)
  await Promise.all([d, e].map((cluster) => cluster.waitFor({ members: 2 })))
  for (const apart of [d, e]) {
    const refused = () => apart.health().problems.find((p) => p.severity === 'error')
    await until(() => refused()?.code === 'key-differs', { everyMs: 100 })
    t.true(seeds.includes(refused()?.address ?? ''))
    t.like(apart.health(), { healthy: false, live: true })
  }
  t.true([a, b, c].every((cluster) => cluster.health().healthy))
})

const mismatches: [string, ClusterOptions, ClusterOptions, ProblemCode, ProblemCode][] = [
  ['another key', { keys: [key(1)] }, { keys: [key(2)] }, 'key-differs', 'key-differs'],
  ['no key', { keys: [key(1)] }, {}, 'key-missing-there', 'key-missing-here'],
  ['a key that its seed lacks', {}, { keys: [key(2)] }, 'key-missing-here', 'key-missing-there'],
  ['another label', { cluster: 'prod' }, { cluster: 'production' }, 'label-differs', 'label-differs'],
]
for (const [what, one, two, seen, own] of mismatches) {
  test(`a new member with ${what} is reported once on both sides`, async (t) => {
    const lines: string[] = []
    const logger = { warn: (fields: object): unknown => 'code' in fields && lines.push(String(fields.code)) }
    await using seed = await Cluster.start({ name: 'seed', profile: 'local', logger, ...one })
    const at = problemEvent(seed, seen)
    await using newcomer = await Cluster.start({
      name: 'newcomer',
      profile: 'local',
      seeds: [seed.self.address],
      ...two,
    })
    const { address } = seed.self
    const [there, here] = await Promise.all([at, problemEvent(newcomer, own)])
    t.like(there, { severity: 'warning', address: newcomer.self.address })
    t.like(here, { severity: 'error', address })
    t.true(seed.health().healthy, 'what strangers send makes nobody unhealthy')
    t.false(newcomer.health().healthy)
    await sleep(2_500)
    t.deepEqual(lines, [seen])
  })
}

test('a flood of foreign packets causes one warning and leaves the member healthy', async (t) => {
  const lines: string[] = []
  const logger = { warn: (_: object, message: string): unknown => lines.push(message) }
  await using cluster = await Cluster.start({ name: 'a', keys: [key(1)], logger })
  const port = Number(cluster.self.address.split(':')[1])
  const socket = createSocket('udp4')
  t.teardown(() => socket.close())
  const packet = Buffer.alloc(200, 7)
  packet[0] = 1
  const problem = problemEvent(cluster, 'label-differs')
  for (let i = 0; i < 2_000; i++) {
    packet.writeUInt32LE(i, 4)
    socket.send(packet, port, '127.0.0.1')
    if (i % 100 === 0) await sleep(1)
  }
  await problem
  await sleep(1_500)
  const { healthy, problems } = cluster.health()
  t.true(healthy)
  t.is(problems.length, 1)
  t.is(lines.length, 1)
})

test('a full store and a silent seed are reported with a remedy', async (t) => {
  const socket = createSocket('udp4').bind(0, '127.0.0.1')
  await once(socket, 'listening')
  t.teardown(() => socket.close())
  const seed = `127.0.0.1:${socket.address().port}`
  await using cluster = await Cluster.start({ profile: 'local', seeds: [seed], limits: { entriesMax: 1 } })
  const silent = await problemEvent(cluster, 'seed-silent')
  t.like(silent, { severity: 'error', address: seed })
  cluster.state.set('a', 1)
  t.throws(() => cluster.state.set('b', 1), { code: 'ERR_HEARSAY_STORE_FULL' })
  const { reasons, problems } = cluster.health()
  t.true(reasons.includes('the store is full: new keys are rejected'))
  for (const { message, remedy, code } of problems) {
    t.notRegex(message, /undefined|NaN/, code)
    t.regex(remedy, /^[A-Z].*\.$/, code)
  }
})

test('a paused seed is not reported as a key mismatch', async (t) => {
  // Mimic a paused process: the kernel still accepts its connections and buffers its datagrams.
  const { port, server: streams, socket: datagrams } = await holdPort()
  t.teardown(() => {
    datagrams.close()
    streams.close()
  })
  await using cluster = await Cluster.start({ profile: 'local', seeds: [`127.0.0.1:${port}`] })
  const messages = (): string =>
    cluster
      .health()
      .problems.map(({ message }) => message)
      .join()
  await until(() => messages().includes('does not reply'), { everyMs: 50 })
  t.false(cluster.health().problems.some(({ code }) => code.startsWith('key-')))
})

test('sustained overload is reported with the number of drops, but a burst is not', async (t) => {
  // The bandwidth limit is far below the write rate, so rumors are dropped in every sample.
  const bandwidth = { bytesPerSecondMax: 16_000 }
  await using a = await Cluster.start({ name: 'a', profile: 'local', bandwidth })
  await using b = await Cluster.start({ name: 'b', profile: 'local', bandwidth, seeds: [a.self.address] })
  await b.ready({ members: 2, timeoutMs: 60_000 })
  let number = 0
  const burst = (): void => {
    for (let i = 0; i < 6_000; i++) a.state.set(`k/${number++ % 50_000}`, number)
  }
  burst()
  t.true(a.health().healthy)
  const writes = setInterval(burst, 500)
  // Declared last, so that it is disposed before the members.
  using _ = { [Symbol.dispose]: () => clearInterval(writes) }
  const problem = await problemEvent(a, 'overload')
  t.like(problem, { severity: 'error' })
  t.true(Number(problem.evidence.dropped) > 0)
  // While the member is short of CPU, the remedy names that instead.
  await until(() => a.health().problems.some(({ remedy }) => remedy.includes('bytesPerSecondMax')))
  t.like(a.health(), { live: true, healthy: false })
})

test('health() reports a fatal stop even before the event is delivered', async (t) => {
  const cluster = await Cluster.start({ seeds: () => [] })
  nativeOf(cluster).stop()
  while (isRunning(cluster)) {
    const { live, ready, problems } = cluster.health()
    if (problems[0]?.code === 'not-running') t.deepEqual([live, ready], [false, false])
    await new Promise(setImmediate)
  }
  t.like(cluster.health(), { healthy: false, live: false })
})
