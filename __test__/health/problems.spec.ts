import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { nativeOf } from '../../ts/addon/natives.ts'
import { addProbe } from '../../ts/health/probes.ts'
import { Cluster, type Problem, type ProblemCode } from '../../ts/index.ts'
import { internalsOf } from '../../ts/internals.ts'
import { child } from '../support/child.ts'
import { hearsay } from '../support/cli.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { freeAddress } from '../support/ports.mjs'
import { problemEvent } from '../support/problem-event.ts'
import { staggerTests } from '../support/stagger.ts'
import { until } from '../support/until.ts'

/** Polls until `cluster` has a problem with `code`, and returns it. */
async function problem(cluster: Cluster, code: ProblemCode): Promise<Problem> {
  let found: Problem | undefined
  await until(() => (found = cluster.health().problems.find((one) => one.code === code)), { everyMs: 50 })
  return found as Problem
}

const codes = (cluster: Cluster): string[] => cluster.health().problems.map(({ code }) => code)

staggerTests()

test('after a crash, the command line shows the dead member, the time of death and a remedy', async (t) => {
  await using a = await Cluster.start({ name: 'a', profile: 'local' })
  const name = "b's; $(x)"
  const options = { name, profile: 'local', seeds: [a.self.address] } as const
  // Keep a third member, or `a` would also report that it is isolated.
  await using _c = await Cluster.start({ name: 'c', profile: 'local', seeds: [a.self.address] })
  const b = await Cluster.start(options)
  const { url } = await a.listen({ port: 0 })
  const env = { HEARSAY_HTTP: url }
  t.notRegex((await hearsay(['members'], env)).stdout, /SINCE/, 'nobody is gone')
  await a.waitFor({ members: 3 })
  const before = Date.now()
  const { address } = b.self
  await b.stop()
  const found = await problem(a, 'member-dead')
  t.like(found, { severity: 'warning', member: name, address })
  t.true(a.health().healthy)
  const goneAt = a.member(name)?.goneAt ?? 0
  t.true(goneAt >= before - 1_000 && goneAt <= Date.now())
  t.is(a.self.goneAt, undefined)

  const day = new Date(goneAt).toISOString().slice(0, 10)
  const health = await hearsay(['health'], env)
  t.is(health.code, 0)
  t.true(
    health.stdout.includes(`member-dead: ${name} at ${address} has been dead since ${day}`),
    health.stdout,
  )
  const command = `hearsay force-leave --yes 'b'\\''s; $(x)'`
  t.true(health.stdout.includes(command), health.stdout)
  const members = await hearsay(['members'], env)
  t.regex(members.stdout, new RegExp(`SINCE[^]*dead +- +${day} \\d\\d:\\d\\d:\\d\\d UTC`))
  t.true(members.stderr.includes(`${name} has been dead since ${day}`), members.stderr)
  t.true(members.stderr.includes(command))
  const listed = JSON.parse((await hearsay(['members', '--json'], env)).stdout) as { name: string }[]
  t.like(
    listed.find((member) => member.name === name),
    { liveness: 'dead' },
  )

  await using _again = await Cluster.start(options)
  await a.waitFor({ members: 3, timeoutMs: 60_000 })
  await until(() => !codes(a).includes('member-dead'), { everyMs: 50 })
  t.is(a.member(name)?.goneAt, undefined, 'it runs again')
})

test('an outage without a death causes no report of a closed TCP port', async (t) => {
  await using members = await createPatientCluster(2, { logger: {} })
  const reported: string[] = []
  for (const member of members.clusters) member.on('problem', ({ code }) => reported.push(code))
  members.cut(0, 1)
  // An isolated member tries its peer's TCP port after about 6 s, and again 15 s later.
  await sleep(25_000)
  members.heal()
  await until(() => members.clusters.every((member) => !codes(member).includes('isolated')), { everyMs: 50 })
  await sleep(3_000)
  t.true(reported.includes('isolated'))
  t.deepEqual(
    reported.filter((code) => code.startsWith('tcp-')),
    [],
  )
})

test('member-dead ends when another member takes the address, or after forceLeave()', async (t) => {
  await using a = await Cluster.start({ name: 'a', profile: 'local' })
  const seeds = [a.self.address]
  const b = await Cluster.start({ name: 'b', profile: 'local', seeds, bind: await freeAddress() })
  const c = await Cluster.start({ name: 'c', profile: 'local', seeds })
  await using _other = await Cluster.start({ name: 'e', profile: 'local', seeds })
  await a.waitFor({ members: 4 })
  const { address } = b.self
  await Promise.all([b.stop(), c.stop()])
  // Their closed ports may briefly cause other problems.
  const dead = () =>
    a.health().problems.flatMap(({ code, member }) => (code === 'member-dead' ? [member] : []))
  await until(() => dead().length >= 2, { everyMs: 50 })
  await using _successor = await Cluster.start({ name: 'd', profile: 'local', seeds, bind: address })
  await until(() => dead().length <= 1, { everyMs: 50 })
  t.deepEqual(dead(), ['c'])
  await a.forceLeave('c')
  t.deepEqual(dead(), [])
  t.true(Number(a.member('c')?.goneAt) > 0)
})

test('leaders and responders that fail repeatedly are counted by name and reported by health()', async (t) => {
  await using a = await Cluster.start({ name: 'a', logger: {} })
  a.respond('ask', () => {
    throw new Error('no ink')
  })
  for (let i = 0; i < 5; i++) await a.request('a', 'ask').catch(() => {})
  t.deepEqual(a.metrics().failures, { leader: {}, responder: { ask: 5 } })
  t.deepEqual(codes(a), [], 'a responder may refuse some requests')
  for (let i = 0; i < 30; i++) await a.request('a', 'ask').catch(() => {})
  const found = await problem(a, 'work-failing')
  t.like(found, { severity: 'warning', evidence: { kind: 'responder', name: 'ask', lastError: 'no ink' } })
  t.regex(found.message, /^the responder of 'ask' fails repeatedly: no ink/)
  const leading = a.lead('task "1"', () => {
    throw new Error('no paper')
  })
  await until(() => codes(a).length >= 2, { everyMs: 50 })
  leading.stop()
  t.true(a.health().healthy)
  t.regex(a.prometheus(), /^hearsay_failures_total\{kind="leader",name="task \\"1\\""\} [3-9]$/m)
  t.regex(a.prometheus(), /^hearsay_failures_total\{kind="responder",name="ask"\} 35$/m)
})

test('store-full says whether the member is missing keys of its peers', async (t) => {
  await using a = await Cluster.start({ name: 'a', profile: 'local' })
  for (let i = 0; i < 1_000; i++) a.state.set(`key/${i}`, i)
  const limits = { entriesMax: 500 }
  await using b = await Cluster.start({
    name: 'b',
    profile: 'local',
    seeds: [a.self.address],
    limits,
    logger: {},
  })
  // The store is reported as full before it has rejected its first entry.
  await until(async () => Number((await problem(b, 'store-full')).evidence.refused) > 0)
  const full = await problem(b, 'store-full')
  t.regex(full.message, /this member is missing keys from other members/)
  await using c = await Cluster.start({ name: 'c', limits: { entriesMax: 1 }, logger: {} })
  c.state.set('a', 1)
  t.regex((await problem(c, 'store-full')).message, /^the store is full: new keys are rejected$/)
})

test('on() of a cluster, a ring and a roster rejects an unknown event name', async (t) => {
  await using a = await Cluster.start()
  for (const emitter of [a, a.ring(), a.roster('users')] as NodeJS.EventEmitter[]) {
    for (const name of ['memberDead', 'changed', 'join'])
      t.throws(() => emitter.once(name, () => {}), { code: 'ERR_HEARSAY_ARGUMENT', message: /no event/ })
    for (const name of ['error', 'newListener', Symbol()]) t.notThrows(() => emitter.on(name, () => {}))
  }
})

test('the timeout error of ready() says why the member cannot join', async (t) => {
  const key = (fill: number): string => Buffer.alloc(32, fill).toString('base64')
  await using a = await Cluster.start({ name: 'a', keys: [key(1)], logger: {} })
  await using b = await Cluster.start({ name: 'b', keys: [key(2)], seeds: [a.self.address], logger: {} })
  await problem(b, 'key-differs')
  await t.throwsAsync(b.ready({ timeoutMs: 10 }), {
    code: 'ERR_HEARSAY_TIMEOUT',
    message:
      /^waited 10 ms to be ready: no seed has accepted this member yet; the seed \S+ does not accept this member/,
  })
})

test('a change of severity emits problemEnded before the new problem event', async (t) => {
  const seeds = () => {
    throw new Error('the registry is down')
  }
  await using a = await Cluster.start({ name: 'a', seeds, joinTimeoutMs: 10, logger: {} })
  const emitted: string[] = []
  const changed = new Promise<void>((resolve) => {
    a.on('problem', ({ code, severity }) => {
      if (code !== 'seeds-failing') return
      emitted.push(`${severity} begins`)
      if (severity === 'warning') resolve()
    })
    a.on('problemEnded', ({ code, severity }) => {
      if (code === 'seeds-failing') emitted.push(`${severity} ends`)
    })
  })
  await until(() => emitted.length > 0)
  // A peer whose only seed is `a` would wait for the cluster together with it.
  await using b = await Cluster.start({ name: 'b' })
  await a.join([b.self.address])
  await changed
  t.deepEqual(emitted, ['error begins', 'error ends', 'warning begins'])
})

test('a leader that fails repeatedly is reported about a second after its third failure', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  const emitted = once(cluster, 'problem') as Promise<[Problem]>
  const candidacy = cluster.lead('report', () => {
    throw new Error('no database')
  })
  const [found] = await emitted
  await candidacy.stop()
  t.like(found, { code: 'work-failing', evidence: { kind: 'leader', name: 'report' } })
  // The leader is retried a second after each failure. The periodic check would run only after ten seconds.
  t.true(Number(found.evidence.failures) <= 6, `${found.evidence.failures} failures`)
})

test('without a logger or an error listener, the first undecodable message is printed', async (t) => {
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

test('printing a problem to a closed stderr does not crash the process', async (t) => {
  const script = `
    const write = process.stderr.write.bind(process.stderr)
    const printed = new Promise((resolve) => {
      process.stderr.write = (...given) => resolve(write(...given))
    })
    const c = await Cluster.start({ cluster: 'with a line end\\n' })
    await printed
    await c.stop()
    process.exitCode = 7`
  t.like(await child(script, { closesStderr: true }), { code: 7, stderr: '' })
})

test('a member that advertises an unreachable address reports udp-closed', async (t) => {
  await using a = await Cluster.start({ name: 'a', logger: {} })
  const options = { name: 'b', advertise: '127.0.0.1:9', seeds: [a.self.address], joinTimeoutMs: 10 }
  await using b = await Cluster.start({ ...options, logger: {} })
  const found = await problemEvent(b, 'udp-closed')
  t.regex(found.remedy, /check that other members can reach it/)
  t.is(a.size, 1)
})

test('limit-reached names the limit that has rejected a call', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  cluster.state.set('key', 1)
  const spread = () => cluster.state.spread('key', { others: 65_535, timeoutMs: 60_000 })
  for (let count = 0; count < 16; count++) spread().catch(() => {})
  t.deepEqual(codes(cluster), [])
  await t.throwsAsync(spread, { code: 'ERR_HEARSAY_BUSY' })
  t.like(await problem(cluster, 'limit-reached'), {
    severity: 'warning',
    evidence: { detail: 'awaited acknowledgements', max: 1_048_576 },
  })
})

/** Makes the addon report one error with one fact. */
function reportFinding(cluster: Cluster, code: ProblemCode, detail: string, fact: [string, number]): void {
  const count = (n: number): Buffer => Buffer.from(Uint32Array.of(n).buffer)
  const text = (value: string): Buffer => Buffer.concat([count(value.length), Buffer.from(value)])
  const finding = [text(code), Buffer.of(1), text(''), text(''), text(detail), text('')]
  const facts = [count(1), text(fact[0]), Buffer.from(Float64Array.of(fact[1]).buffer)]
  nativeOf(cluster).health = () => Buffer.concat([Buffer.of(1, 1), count(1), ...finding, ...facts])
}

test('clock-off is emitted again when its direction changes, and explains a timeout of spread', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  cluster.state.set('key', 1)
  const spread = () => cluster.state.spread('key', { others: 1, timeoutMs: 1 })
  for (const [aheadMs, message, advice] of [
    [60_000, /60 s ahead of/, /will keep replicating/],
    [-60_000, /60 s behind/, /may have lost to an earlier one, because the wall clock is 60 s behind/],
  ] as const) {
    const emitted = problemEvent(cluster, 'clock-off')
    reportFinding(cluster, 'clock-off', '', ['aheadMs', aheadMs])
    internalsOf(cluster).reachedLimits.onReached?.()
    t.regex((await emitted).message, message)
    await t.throwsAsync(spread(), { code: 'ERR_HEARSAY_TIMEOUT', message: advice })
  }
})

test('an overload with unused bandwidth advises more CPU, not more bandwidth', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  // A real overload takes 15 s of a starved CPU, so this is the addon's report of one.
  reportFinding(cluster, 'overload', 'cpu', ['dropped', 40])
  const { message, remedy } = await problem(cluster, 'overload')
  t.regex(message, /cannot keep up.* 40 messages/)
  t.regex(remedy, /CPU/)
  t.notRegex(remedy, /bytesPerSecondMax/)
})

test('updates-lost describes a risk', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  addProbe(cluster, () => ({ code: 'updates-lost', detail: '', facts: { agoMs: 0 } }))
  t.regex(
    (await problem(cluster, 'updates-lost')).message,
    /^this member may have missed .* cannot tell whether/,
  )
})
