import { PassThrough } from 'node:stream'
import { text } from 'node:stream/consumers'
import test from 'ava'
import { pino } from 'pino'
import winston from 'winston'
import { nativeOf } from '../../ts/addon/natives.ts'
import { Log } from '../../ts/common/log.ts'
import { addProbe } from '../../ts/health/probes.ts'
import { Cluster, type Logger } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { child } from '../support/child.ts'
import { staggerTests } from '../support/stagger.ts'
import { extendLeases } from '../support/steady.ts'
import { until } from '../support/until.ts'

interface Line {
  level: string
  message: string
  fields: Record<string, unknown>
}

function collect(lines: Line[]): Logger {
  const write = (level: string) => (fields: object, message: string) =>
    void lines.push({ level, message, fields: fields as Record<string, unknown> })
  return { debug: write('debug'), info: write('info'), warn: write('warn'), error: write('error') }
}

extendLeases()
staggerTests()

test('the log names a dead member, its accusers and their evidence', async (t) => {
  const lines: Line[] = []
  const failureDetector = { lines: false }
  await using tc = await createTestCluster(4, () => ({ logger: collect(lines), failureDetector }))
  // Wait for heartbeats. Without them, an unanswered handshake would detect the crash instead of phi.
  await until(() => tc.clusters.slice(0, 3).every((cluster) => (cluster.phi('m3') ?? 0) > 0))
  await tc.kill(3)
  const of = (message: string) => lines.filter((line) => line.message === message)
  await until(() => of('memberDied').length >= 3)

  const [suspected] = of('memberSuspected')
  t.like(suspected, { level: 'info', fields: { member: 'm3' } })
  const accusers = suspected?.fields.accusers as { member: string; phi: number }[]
  t.true(accusers.length >= 1)
  for (const { member, phi } of accusers)
    t.true(/^m[0-2]$/.test(member) && phi >= 0, JSON.stringify(accusers))

  t.like(of('suspecting a member: direct and relayed pings got no reply')[0]?.fields, { member: 'm3' })

  // Each member logs the death, and whether a peer declared it first.
  t.is(of('memberDied').length, 3)
  const [first] = of('memberDied').filter((line) => line.fields.declaredDeadByOthers === false)
  t.like(first, { level: 'warn', fields: { member: 'm3' } })
  t.true((first?.fields.suspectedForMs as number) >= 1_000)
  t.true((first?.fields.questionsUnanswered as number) >= 1)
})

test('the log names the accuser that saw a process exit', async (t) => {
  const lines: Line[] = []
  // Silence must not raise the first suspicion.
  const failureDetector = { lines: true, minStdDevMs: 5_000 }
  await using tc = await createTestCluster(4, () => ({ logger: collect(lines), failureDetector }))
  await until(() => tc.clusters.every((cluster) => nativeOf(cluster).connectedPeerCount() === 3))
  await tc.kill(3)
  const suspected = () => lines.find((line) => line.message === 'memberSuspected')
  await until(() => suspected() !== undefined)
  const accusers = suspected()?.fields.accusers as { member: string; sawProcessEnd?: boolean }[]
  t.true(
    accusers.some(({ member, sawProcessEnd }) => /^m[0-2]$/.test(member) && sawProcessEnd === true),
    JSON.stringify(accusers),
  )
})

test('rejected entries are logged with their reason, at most once a minute', async (t) => {
  const lines: Line[] = []
  // Give the first member a smaller limit than its peer.
  await using tc = await createTestCluster(2, (i) =>
    i === 0 ? { logger: collect(lines), limits: { entriesMax: 10 } } : {},
  )
  const [a, b] = tc.clusters as [Cluster, Cluster]
  for (let n = 0; n < 30; n++) b.state.set(`k/${n}`, n)
  const refused = () => lines.filter((line) => line.message === 'rejected a replicated entry')
  await until(() => refused().length > 0)
  t.like(refused()[0], {
    level: 'warn',
    fields: { reason: 'the store is full', writer: 'm1', from: 'm1' },
  })
  t.regex(String(refused()[0]?.fields.key), /^k\/\d+$/)
  const full = () => a.health().problems.find((problem) => problem.code === 'store-full')
  await until(() => Number(full()?.evidence.refused) >= 20)
  // Events arrive in order, so those entries have been logged once this change arrives.
  const changes = a.state.watch()
  a.state.set(a.state.keys()[0] ?? '', 'last')
  await changes.next()
  t.is(refused().length, 1)
})

test('problems are logged with a fixed message and their description in a field', async (t) => {
  const lines: Line[] = []
  await using cluster = await Cluster.start({ logger: collect(lines) })
  let isDegraded = true
  addProbe(cluster, () => (isDegraded ? { code: 'degraded', detail: 'cache', facts: {} } : undefined))
  const [problem] = cluster.health().problems
  const logged = () => lines.filter(({ fields }) => fields.code === 'degraded')
  await until(() => logged().length >= 1)
  isDegraded = false
  await until(() => logged().length >= 2)
  const description = problem?.message
  t.like(logged(), [
    { level: 'warn', message: 'problem detected', fields: { description, remedy: problem?.remedy } },
    { level: 'info', message: 'problem resolved', fields: { description } },
  ])
})

test('without a logger, a fatal stop is reported on stderr', async (t) => {
  const { stderr } = await child(`
    const a = await Cluster.start({ name: 'twin' })
    const b = await Cluster.start({ name: 'twin' })
    b.join([a.self.address]).catch(() => {})
    await a.waitFor({ members: 2 }).catch(() => {})
    await b.stop()`)
  t.regex(
    stderr,
    /^hearsay: twin: the member has stopped: another live member already has the name twin, at \S+\. Its calls/m,
  )
})

test('log lines are printed only if NODE_DEBUG is set', async (t) => {
  const script = `
    const a = await Cluster.start({ name: 'a', profile: 'local' })
    const b = await Cluster.start({ name: 'b', profile: 'local', seeds: [a.self.address] })
    await b.leave()
    while (a.member('b')?.liveness !== 'left') await new Promise((resolve) => setTimeout(resolve, 10))
    await a.stop()`
  t.is((await child(script)).stderr, '')
  process.env.NODE_DEBUG = 'hearsay'
  try {
    const { stderr } = await child(script)
    t.regex(stderr, /^HEARSAY \d+: debug memberJoined \{"cluster":"","self":"a","member":"b"\}$/m)
    t.regex(stderr, /memberLeft/)
  } finally {
    delete process.env.NODE_DEBUG
  }
})

test('pino prints the error of a failed leader, and no duplicate name field', async (t) => {
  const lines: string[] = []
  const logger = pino({ name: 'shop', level: 'warn' }, { write: (line: string) => void lines.push(line) })
  await using cluster = await Cluster.start({ name: 'worker', cluster: 'shop', logger })
  const failure = new Error('the mail server refuses the login')
  const task = cluster.lead('digest', async () => {
    throw failure
  })
  await until(() => lines.length > 0)
  task.stop()
  t.deepEqual(lines[0]?.match(/"name":/g), ['"name":'])
  t.like(JSON.parse(lines[0] ?? ''), {
    name: 'shop',
    self: 'worker',
    cluster: 'shop',
    task: 'digest',
    err: { type: 'Error', message: failure.message, stack: failure.stack },
  })
})

test('a winston logger gets the message, the fields and the error in one object', async (t) => {
  const lines: string[] = []
  // Like winston, this logger ignores a second argument's text, and has no serializer for errors.
  const logger = {
    transports: [],
    warn(line: object): void {
      if (this === logger) lines.push(JSON.stringify(line))
    },
  }
  await using cluster = await Cluster.start({ name: 'worker', logger })
  const failure = new Error('the mail server refuses the login')
  const task = cluster.lead('digest', () => Promise.reject(failure))
  await until(() => lines.length > 0)
  task.stop()
  const line = JSON.parse(lines[0] ?? '')
  t.like(line, { self: 'worker', task: 'digest', err: { message: failure.message, stack: failure.stack } })
  t.regex(line.message, /lead/)
})

test('a winston logger with syslog levels gets warnings, with their fields and causes in the message', (t) => {
  const lines: string[] = []
  const logger = {
    transports: [],
    error: () => t.fail(),
    warning: (line: object) => lines.push(JSON.stringify(line)),
  }
  const log = new Log(logger, { name: 'api', cluster: '' })
  const error = new Error('fetch failed', { cause: new AggregateError([new Error('ECONNREFUSED')]) })
  log.write('warn', { topic: 'price\n\u202e', error }, 'a responder failed')
  t.like(JSON.parse(lines[0] ?? ''), {
    eventName: 'a responder failed',
    message: 'a responder failed topic="price\\n\\u202e" err="fetch failed: ECONNREFUSED"',
    err: { cause: { errors: [{ message: 'ECONNREFUSED' }] } },
  })
  error.cause = error
  log.write('warn', { error }, 'a responder failed')
  t.is(lines.length, 2)
})

test('a winston format can filter by eventName, and gets no field event, which ECS reserves', async (t) => {
  const stream = new PassThrough()
  const onlyDeaths = winston.format((info) => info.eventName === 'memberDied' && info)
  const format = winston.format.combine(onlyDeaths(), winston.format.json())
  const logger = winston.createLogger({ format, transports: [new winston.transports.Stream({ stream })] })
  const log = new Log(logger, { name: 'api', cluster: '' })
  for (const event of ['memberSuspected', 'memberDied']) log.write('warn', { member: 'b' }, event)
  logger.end(() => stream.end())
  t.deepEqual(JSON.parse(await text(stream)), {
    cluster: '',
    self: 'api',
    level: 'warn',
    eventName: 'memberDied',
    member: 'b',
    message: 'memberDied member="b"',
  })
})
