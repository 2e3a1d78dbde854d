import { once } from 'node:events'
import { readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import test from 'ava'
import { Progress } from '../../ts/cli/progress.ts'
import { counters } from '../../ts/counters/index.ts'
import { Cluster } from '../../ts/index.ts'
import { commandsOn, scratch } from '../support/backups.ts'
import { hearsay, start } from '../support/cli.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { staggerTests } from '../support/stagger.ts'
import { until } from '../support/until.ts'

const HOUR_MS = 3_600_000

staggerTests()

test('a new cluster is restored from a backup, with namespaces, counters, claims and expiry times', async (t) => {
  const file = join(scratch(t), 'state.backup')
  const bytes = Uint8Array.of(0, 255, 10)
  await using old = await createPatientCluster(2)
  const [a, b] = old.clusters as [Cluster, Cluster]
  for (let i = 0; i < 2_500; i++) a.state.set(`k/${i}`, { i })
  a.state.set('large \u202e😀', 'x'.repeat(1_000_000))
  a.state.set('hour', 1, { ttlMs: HOUR_MS })
  a.state.set('deleted', 1)
  a.state.delete('deleted')
  const entries = a.state.entries()
  a.state.set('ephemeral', 1, { ephemeral: true })
  b.namespace('hidden', { codec: 'bytes' }).state.set('\0key', bytes)
  await b.namespace('hidden').state.spread('\0key')
  await b.namespace('orders').state.update('last', () => 41)
  t.true(await b.claim('job'))
  counters(a, 'views').add('page', 2)
  counters(b, 'views').add('page', 3)
  await until(() => [a, b].every((one) => counters(one, 'views').get('page') === 5))
  const saved = await (await commandsOn(a))(['backup', file])
  t.is(saved.code, 0, saved.stderr)
  t.regex(saved.stdout, /^backed up 2,50\d keys from m0 as of 2/)
  if (process.platform !== 'win32') t.is(statSync(file).mode & 0o777, 0o600)
  await old.stopAll()

  const agent = start(['agent', '--allow-backup', '--json', '--bind', '127.0.0.1:0', '--http', '127.0.0.1:0'])
  t.teardown(() => agent.process.kill())
  const { url, address } = JSON.parse((await agent.printed(/\n/)).split('\n')[0] ?? '')
  t.like(await hearsay(['restore', file, '--http', url]), { code: 0 })
  await using c = await Cluster.start({ seeds: [address] })
  await using d = await Cluster.start({ seeds: [address] })
  await Promise.all([c.ready(), d.ready()])
  await hearsay(['leave', '--http', url])
  await agent.ended
  for (const member of [c, d]) {
    t.deepEqual(member.state.entries(), entries)
    t.deepEqual(member.namespace('hidden', { codec: 'bytes' }).state.entries(), [['\0key', bytes]])
    t.is(counters(member, 'views').get('page'), 5)
    t.true((member.state.ttlMs('hour') ?? Infinity) < HOUR_MS)
  }
  t.is(await c.namespace('orders').state.update('last', (n) => n + 1), 42)
  t.false(await d.claim('job'))
  counters(c, 'views').add('page')
  await until(() => counters(d, 'views').get('page') === 6)
})

test('restore writes nothing from a damaged backup, and overwrites keys only on request', async (t) => {
  await using a = await Cluster.start()
  const run = await commandsOn(a)
  const { state } = a.namespace('n')
  for (const key of ['changed', 'deleted']) state.set(key, 'old')
  const { stdout: backup } = await run(['backup', '-'])
  state.set('changed', 'new')
  state.set('created', 'new')
  state.delete('deleted')
  a.namespace('n', { quota: { entriesMax: 1 } })
  const root = a.root()
  const lines = backup.split('\n')
  for (const [flags, content, message] of [
    [[], backup, /already has 2 keys.*--overwrite/],
    [['--overwrite'], lines.slice(0, 3).join('\n'), /incomplete.*Nothing was written/],
    [['--overwrite'], backup.replace('deleted', 'Deleted'), /line 4: the checksum does not match/],
    [['--overwrite'], '{"key":"a","value":1}', /line 1: .*use hearsay kv import/],
  ] as const) {
    const { code, stderr } = await run(['restore', '-', ...flags], content)
    t.is(code, 1)
    t.regex(stderr, message)
  }
  t.regex((await run(['restore', '-', '--dry-run'], backup)).stdout, /valid and has 2 keys/)
  t.is(a.root(), root)
  t.like(await run(['restore', '-', '--overwrite'], lines.join('\r\n')), { stdout: 'restored 2 keys\n' })
  t.deepEqual(Object.fromEntries(state.entries()), { changed: 'old', created: 'new', deleted: 'old' })
})

test('a member with a small valueBytesMax restores its own backup', async (t) => {
  const options = { limits: { valueBytesMax: 1_024 } }
  await using a = await Cluster.start(options)
  await using b = await Cluster.start(options)
  for (let i = 0; i < 1_500; i++) a.state.set(`k/${i}`, 'x'.repeat(i < 1_000 ? 24 : 500))
  const { stdout: backup } = await (await commandsOn(a))(['backup', '-'])
  const { code, stderr } = await (await commandsOn(b))(['restore', '-'], backup)
  t.is(code, 0, stderr)
  t.deepEqual(b.state.entries(), a.state.entries())
})

test('a backup includes buffered counter additions, and warns about those that cannot be written', async (t) => {
  await using a = await Cluster.start({ logger: {} })
  const run = await commandsOn(a)
  a.namespace('counters/full', { quota: { entriesMax: 1 } })
  for (const key of ['fits', 'too many']) counters(a, 'full').add(key)
  // A backup calls `health()` just before its snapshot, so no timer can flush this addition first.
  const health = a.health.bind(a)
  a.health = () => {
    counters(a, 'views').add('page')
    return health()
  }
  const { code, stdout, stderr } = await run(['backup', '-'])
  t.is(code, 0)
  t.regex(stdout, /"namespace":"counters\/views","key":"page/)
  t.regex(stderr, /counter additions that this member cannot write are missing/)
})

test('leaders are neither backed up nor listed as keys', async (t) => {
  await using a = await Cluster.start()
  const run = await commandsOn(a)
  a.state.set('own', 1)
  a.lead('job', ({ signal }) => once(signal, 'abort'))
  await until(() => a.leader('job') !== undefined)
  const { stdout: backup } = await run(['backup', '-'])
  t.deepEqual(backup.match(/"(key|namespace)":"[^"]*"/g), ['"key":"own"'])
  t.is((await run(['kv', 'list'])).stdout, 'own\n')
  t.is((await run(['kv', 'export'])).stdout, '{"key":"own","value":1}\n')
  t.like(await run(['kv', 'list', '--namespace', 'hearsay/leaders']), { code: 1, stdout: '' })
})

test('a failed backup keeps the previous file', async (t) => {
  const directory = scratch(t)
  const file = join(directory, 'state.backup')
  writeFileSync(file, 'previous')
  await using a = await Cluster.start()
  const { url } = await a.listen({ port: 0 })
  const { code, stderr } = await hearsay(['backup', file, '--http', url])
  t.is(code, 1)
  t.regex(stderr, /allowBackup/)
  t.deepEqual([readdirSync(directory), readFileSync(file, 'utf8')], [['state.backup'], 'previous'])
})

const testWithSignals = process.platform === 'win32' ? test.skip : test.serial

testWithSignals('a terminated backup fails and leaves no file', async (t) => {
  const directory = scratch(t)
  const stalled = createServer((_, response) => response.flushHeaders()).listen(0, '127.0.0.1')
  t.teardown(() => stalled.close())
  await once(stalled, 'listening')
  const http = `127.0.0.1:${(stalled.address() as AddressInfo).port}`
  for (const signal of ['SIGTERM', 'SIGHUP', 'SIGINT'] as const) {
    const job = start(['backup', join(directory, 'state.backup'), '--http', http])
    await until(() => readdirSync(directory).length === 1)
    job.process.kill(signal)
    t.not((await job.ended).code, 0)
    t.deepEqual(readdirSync(directory), [], signal)
  }
})

test('a backup or an export into a broken pipe fails', async (t) => {
  await using a = await Cluster.start()
  a.state.set('k', 1)
  const { url } = await a.listen({ port: 0, allowBackup: true })
  for (const command of ['backup -', 'kv export']) {
    const job = start([...command.split(' '), '--http', url])
    job.process.stdout?.destroy()
    const { code, stderr } = await job.ended
    t.is(code, 1)
    t.regex(stderr, /^hearsay: the output cannot be written: .*\n$/)
  }
})

test('export and import move keys with their TTLs', async (t) => {
  const file = join(scratch(t), 'keys.jsonl')
  await using a = await Cluster.start()
  await using b = await Cluster.start()
  for (let i = 0; i < 2_100; i++) a.state.set(`k/${i}`, i)
  a.state.set('k/odd \n\u202e', { large: 2 ** 60, none: null })
  a.state.set('k/hour', 1, { ttlMs: HOUR_MS })
  const entries = a.state.entries()
  a.state.set('k/ephemeral', 1, { ephemeral: true })
  a.state.set('other', 1)
  const { state } = b.namespace('n', { expose: true })
  const [onA, onB] = [await commandsOn(a), await commandsOn(b)]
  t.deepEqual(JSON.parse((await onA(['kv', 'export', 'k/', '-o', file, '--json'])).stdout), {
    keys: 2_102,
    ephemeral: 1,
  })
  const more = [
    '{"key":"z","value":1,"expiresAt":"2001-01-01T00:00Z"}',
    '{"key":"ttl","value":1,"ttlMs":3600000}',
  ]
  writeFileSync(file, more.join('\n'), { flag: 'a' })
  t.like(await onB(['kv', 'import', file, '--namespace', 'n']), {
    stdout: 'imported 2,103 keys; skipped 1 key that had expired\n',
  })
  t.deepEqual(state.entries(), [...entries, ['ttl', 1]])
  t.deepEqual(
    state.keys().filter((key) => (state.ttlMs(key) ?? 0) <= HOUR_MS),
    ['k/hour', 'ttl'],
  )
  t.is(b.state.size, 0)

  const bytes = Uint8Array.of(0, 255)
  a.namespace('raw', { codec: 'bytes', expose: true }).state.set('k', bytes)
  const raw = b.namespace('raw', { codec: 'bytes', expose: true })
  await onB(
    ['kv', 'import', '-', '--namespace', 'raw'],
    (await onA(['kv', 'export', '--namespace', 'raw'])).stdout,
  )
  t.deepEqual(raw.state.entries(), [['k', bytes]])
})

test('import validates the whole file first, and names the line of an error', async (t) => {
  await using a = await Cluster.start({ limits: { valueBytesMax: 100 }, logger: {} })
  const run = await commandsOn(a)
  // More lines than fit into one request.
  const valid = Array.from({ length: 1_200 }, (_, i) => `{"key":"k${i}","value":1}\n`).join('')
  for (const [line, message] of [
    ['{"key":"a","value":1,"ttl":5}', /unknown field 'ttl'; did you mean 'ttlMs'/],
    ['{"key":"a","value":12345678901234567891}', /write it as a string/],
    ['{"key":"a","value":1,"expiresAt":"2030-02-30T00:00Z"}', /expiresAt must be/],
    ['{"key":"a","value":1,"expiresAt":"2030-01-01T00:00"}', /with a zone/],
    ['{"key":"a","value":1,"ttlMs":"5"}', /ttlMs must be an integer/],
    [`{"key":"a","value":"${'x'.repeat(100)}"}`, /100/],
    [`{"key":"${'k'.repeat(513)}","value":1}`, /512/],
  ] as const) {
    const { code, stderr } = await run(['kv', 'import', '-'], valid + line)
    t.is(code, 1)
    t.regex(stderr, /^hearsay: line 1201: .* Nothing was written\.$/m)
    t.regex(stderr, message)
  }
  t.is(a.state.size, 0)
  t.regex((await run(['kv', 'import', '-'])).stderr, /warning: the file has no keys/)

  const { state } = a.namespace('n', { expose: true, quota: { entriesMax: 1_100 } })
  const { stderr } = await run(['kv', 'import', '-', '--namespace', 'n'], valid)
  t.regex(stderr, /line 1101: .*quota.* The keys before this line were written/)
  t.is(state.size, 1_100)
})

test('commands show TTLs, values, and exposed namespaces and counters', async (t) => {
  await using a = await Cluster.start()
  const run = await commandsOn(a)
  const kv = async (...args: string[]) => (await run(['kv', ...args, '--namespace', 'a/b'])).stdout
  a.namespace('a/b', { expose: true }).state.set('text\t', 'x\n')
  counters(a, 'views', { expose: true }).add('page', 3)
  await kv('set', 'hour', '1', '--ttl', '1h')
  const { ttlMs, ...entry } = JSON.parse(await kv('get', 'hour', '--json'))
  t.true(ttlMs > 0 && ttlMs <= HOUR_MS)
  t.deepEqual(entry, { key: 'hour', value: 1 })
  t.is(await kv('list', '--values'), 'hour\t1\ntext\\u0009\t"x\\n"\n')
  t.deepEqual(JSON.parse(await kv('list', 't', '--values', '--json')), [{ key: 'text\t', value: 'x\n' }])
  t.is(await kv('delete', 'hour'), 'deleted hour\n')
  t.is((await run(['namespaces'])).stdout, 'a/b\n')
  t.is((await run(['counters', 'views'])).stdout, 'page\t3\n')
  t.is((await run(['kv', 'set', 'k', '1', '--namespace', '..'])).code, 2)
  t.is(a.state.size, 0)
})

test('progress is printed every 5 s, except with --json', (t) => {
  const [{ now }, { write, isTTY }] = [performance, process.stderr]
  const written: string[] = []
  let clock = 0
  try {
    performance.now = () => clock
    Object.assign(process.stderr, { isTTY: false, write: (text: string) => written.push(text) })
    const [plain, json] = [new Progress(false), new Progress(true)]
    for (; clock <= 12_000; clock += 1_000) for (const progress of [plain, json]) progress.show(`at ${clock}`)
  } finally {
    performance.now = now
    Object.assign(process.stderr, { isTTY, write })
  }
  t.deepEqual(written, ['at 5000\n', 'at 10000\n'])
})
