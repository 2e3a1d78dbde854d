import { chmodSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { Args } from '../../ts/cli/args.ts'
import { COMMAND_GROUPS } from '../../ts/cli/groups.ts'
import { readValue } from '../../ts/cli/state.ts'
import { Cluster } from '../../ts/index.ts'
import type { TestCluster } from '../../ts/testing.ts'
import { hearsay, type Running, start, type Told, WITH_TOKEN } from '../support/cli.ts'
import { afterSignal, hasSignals } from '../support/signals.ts'
import { staggerTests } from '../support/stagger.ts'
import {
  createSteadyCluster,
  DEFAULT_DETECTION,
  OUTLASTS_STALL_MS,
  startSteadyMember,
} from '../support/steady.ts'
import { until } from '../support/until.ts'

/** Concurrent tests count its members, so a test that adds or removes one starts its own cluster. */
let cluster: TestCluster
let http: string
const directory = mkdtempSync(join(tmpdir(), 'hearsay-cli-'))

staggerTests()

test.before(async () => {
  cluster = await createSteadyCluster(3, (i) => ({
    name: `api-${i}`,
    tags: { role: i === 2 ? 'db' : 'api', note: 'a\u001b[31mb' },
  }))
  http = (await (cluster.clusters[0] as Cluster).listen({ port: 0 })).url
})
test.after.always(async () => {
  await cluster?.stopAll()
  rmSync(directory, { recursive: true, force: true })
})

const at = (...args: string[]): Promise<Told> => hearsay(args, { HEARSAY_HTTP: http })
const json = async (...args: string[]) => {
  const { stdout, stderr } = await at(...args, '--json')
  const lines = stdout.trim().split('\n')
  if (stdout === '') throw new Error(stderr)
  return lines.length === 1 ? JSON.parse(stdout) : lines.map((line) => JSON.parse(line))
}

/** Makes an agent leave, with SIGTERM on platforms that support it, and resolves with its exit code. */
async function leaving(agent: Running, http: Record<string, string>): Promise<number | null> {
  if (hasSignals) agent.process.kill('SIGTERM')
  else await hearsay(['leave'], http)
  return (await agent.ended).code
}

test('--help lists every command, and each command has its own help', async (t) => {
  const { code, stdout } = await hearsay(['--help'])
  t.is(code, 0)
  const names = [...stdout.matchAll(/^ {2}([a-z][a-z-]*(?: [a-z]+)?) {2,}/gm)].map(
    ([, name]) => name as string,
  )
  const wanted =
    'playground agent members jobs rosters info health monitor event query ring join leave force-leave recover bootstrap-locks lock locks keygen version doctor simulate'.split(
      ' ',
    )
  const pairs = ['watch members', 'kv default', 'kv get', 'kv set', 'kv delete', 'kv list', 'kv watch']
  const keys = ['keys list', 'keys install', 'keys use', 'keys remove']
  const data = ['namespaces', 'counters', 'kv export', 'kv import', 'backup', 'restore']
  const incident = ['memory', 'topics', 'follow', 'slow']
  t.deepEqual([...names].sort(), [...wanted, ...pairs, ...keys, ...data, ...incident].sort())
  const family = await hearsay(['keys', '--help'])
  t.is(family.code, 0)
  for (const name of ['list', 'install KEY', 'use ID', 'remove ID'])
    t.regex(family.stdout, new RegExp(`hearsay keys ${name}\n`))
  const own = await hearsay(['help', 'members'])
  t.is(own.code, 0)
  t.regex(own.stdout, /^Usage: hearsay members .*\n[\s\S]*--status STATE[\s\S]*--http URL[\s\S]*--json/)
})

test('the table of commands in the manual is that of the help; HEARSAY_UPDATE=1 writes it', async (t) => {
  const page = new URL('../../docs/reference/cli.md', import.meta.url)
  const commands = (await Promise.all(COMMAND_GROUPS.map(([, load]) => load()))).flat()
  const rows = commands.map(({ name, summary }) => `| \`${name}\` | ${summary} |\n`)
  const table = `\n| command | what it does |\n|---|---|\n${rows.join('')}\n`
  const current = readFileSync(page, 'utf8').replace(/(?<=<!-- commands -->\n).*?(?=<!--)/s, () => table)
  if (process.env.HEARSAY_UPDATE) writeFileSync(page, current)
  t.true(readFileSync(page, 'utf8').includes(table))
})

test('the help texts use the terms of the documentation and mention only existing options', async (t) => {
  for (const [, load] of COMMAND_GROUPS) {
    for (const { name, summary, details = '', options = {}, usage = '' } of await load()) {
      const text = [summary, details, ...Object.values(options).map(({ help }) => help)].join('\n')
      t.notRegex(text, /\bseals?\b|\bface\b|\bsteer/, name)
      t.notRegex(summary, /^the same\b/, name)
      t.regex(summary, /^[a-z]+s /, name)
      for (const [, option = ''] of usage.matchAll(/--([a-z-]+)/g))
        t.true(option in options, `${name} --${option}`)
    }
  }
})

test('a usage error is explained and exits with code 2', async (t) => {
  const wrong: [string[], RegExp][] = [
    [['mebmers'], /there is no command 'mebmers'; did you mean 'members'\?\n'hearsay --help'/],
    [['status'], /did you mean 'members'\?/],
    [['xyzzy'], /there is no command 'xyzzy'\n/],
    [['kv', 'st', 'a', '1'], /there is no command 'kv st'; did you mean 'kv set'\?/],
    [['kv'], /needs one of: kv get, kv set/],
    [['kv', 'get'], /kv get needs KEY/],
    [['kv', 'set', 'k', '1', '--ttl', '1h', '--ephemeral'], /--ephemeral and --ttl cannot be given together/],
    [['members', 'x'], /members does not take 'x'/],
    [
      ['members', '--stats'],
      /Unknown option '--stats'; did you mean '--status'\?\n'hearsay members --help' shows its usage/,
    ],
    [['kv', 'set', 'k', '-5'], /Unknown option '-5'; write -- before an argument that begins with -\n/],
    [['members', '--status', 'gone'], /--status must be one of alive/],
    [['members', '--tag', 'role'], /--tag must be KEY=VALUE/],
    [['keys', 'use', 'zzz'], /an id has 16 hex digits, as hearsay keys list prints them, got 'zzz'/],
    [['join', 'nowhere'], /HOST:PORT, got 'nowhere'/],
    [['agent', '--profile', 'lam'], /profile must be 'local' or 'lan' or 'wan', got 'lam'/],
    [['agent', '--http', '0.0.0.0:0'], /set HEARSAY_TOKEN/],
    [['simulate', 'storm'], /scenario must be one of/],
    [['agent', '--log-level', 'loud'], /--log-level must be one of/],
  ]
  for (const [args, message] of wrong) {
    const { code, stdout, stderr } = await hearsay(args, { HEARSAY_HTTP: http })
    t.is(code, 2, args.join(' '))
    t.is(stdout, '')
    t.regex(stderr, message)
  }
  t.is((await hearsay([])).code, 2)
})

test('a connection error names the URL and suggests a fix', async (t) => {
  const { code, stderr } = await hearsay(['members', '--http', '127.0.0.1:1'])
  t.is(code, 1)
  t.regex(stderr, /no member answers at http:\/\/127\.0\.0\.1:1\/ .*'hearsay agent'/)
  const machine = await hearsay(['members', '--http', '127.0.0.1:1', '--json'])
  t.regex(JSON.parse(machine.stderr).error.message, /no member answers/)
})

test('members prints a table, supports filters and details, and escapes control characters in tags', async (t) => {
  const { code, stdout } = await at('members')
  t.is(code, 0)
  const [head, ...rows] = stdout.trimEnd().split('\n')
  t.regex(head ?? '', /^NAME +ADDRESS +STATUS +PHI +TAGS$/)
  t.is(rows.length, 3)
  t.regex(rows[0] ?? '', /^api-0 +127\.0\.0\.1:\d+ +alive +\S+ +note=a\\u001b\[31mb role=api$/)
  t.is((await json('members', '--tag', 'role=a.*')).length, 2)
  t.is((await json('members', '--status', 'dead')).length, 0)
  t.regex((await at('members', '--detailed')).stdout, /GENERATION +INCARNATION +VERSION/)
})

test('members --detailed shows the version of each live member, and none for a dead one', async (t) => {
  await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
  const { url } = await (tc.clusters[0] as Cluster).listen({ port: 0 })
  await tc.kill(2)
  await tc.converged()
  const { version } = JSON.parse(readFileSync(new URL('../../package.json', import.meta.url), 'utf8'))
  let shown: { name: string; version?: string }[] = []
  // A member that is slow to report has no version in that listing.
  await until(async () => {
    shown = JSON.parse((await hearsay(['members', '--detailed', '--json'], { HEARSAY_HTTP: url })).stdout)
    return shown.filter((member) => member.version !== undefined).length >= 2
  })
  t.deepEqual(
    shown.map((member) => `${member.name} ${member.version}`),
    [`m0 ${version}`, `m1 ${version}`, 'm2 undefined'],
  )
})

test('info and health report the state of the member', async (t) => {
  t.regex((await at('info')).stdout, /^members +3 alive, 0 suspect/m)
  t.is((await json('info')).name, 'api-0')
  t.like(await at('health'), { code: 0, stdout: 'healthy\n' })
  t.is((await json('health')).healthy, true)
})

test('kv set, get, list, watch and delete work on the shared state', async (t) => {
  const watching = start(['kv', 'watch', 'cfg/'], { HEARSAY_HTTP: http })
  t.is((await at('kv', 'set', 'cfg/a b', '{"on": true}', '--ttl', '1h')).code, 0)
  t.deepEqual(cluster.clusters[0]?.state.get('cfg/a b'), { on: true })
  t.is((await at('kv', 'get', 'cfg/a b')).stdout, '{"on":true}\n')
  t.is((await at('kv', 'set', 'cfg/n', '1', '--string')).code, 0)
  t.is((await json('kv', 'get', 'cfg/n')).value, '1')
  t.is((await hearsay(['kv', 'set', 'cfg/in', '-'], { HEARSAY_HTTP: http }, 'from stdin\n')).code, 0)
  t.is((await at('kv', 'set', 'cfg/n', '--', '-5')).code, 0)
  t.is((await json('kv', 'get', 'cfg/n')).value, -5)
  t.is((await at('kv', 'list', 'cfg/')).stdout, 'cfg/a b\ncfg/in\ncfg/n\n')
  t.deepEqual(await json('kv', 'list', 'cfg/'), ['cfg/a b', 'cfg/in', 'cfg/n'])
  await until(
    async () => (await at('kv', 'set', 'cfg/w', '1')).code || /cfg\/w/.test(await watching.printed(/^/)),
  )
  t.is((await at('kv', 'delete', 'cfg/n')).code, 0)
  t.like(await at('kv', 'delete', 'cfg/n'), { code: 1, stderr: 'hearsay: cfg/n did not exist\n' })
  t.like(await at('kv', 'get', 'cfg/n'), { code: 1, stderr: 'hearsay: the key has no value\n' })
  t.regex(await watching.printed(/^delete cfg\/n$/m), /^set +cfg\/w 1$/m)
  watching.process.kill('SIGINT')
  t.is((await watching.ended).code, afterSignal(130))
})

test('input that would not round-trip as a number is stored as a string', async (t) => {
  const given = new Args({})
  for (const text of ['1a2b3c4', '12345e6', '9007199254740993', '1.10', '-0', '007', '1e999'])
    t.is(readValue(text, given), text)
  const same = { '42': 42, '-1.5': -1.5, '"7"': '7', '{"id":"9007199254740993"}': { id: '9007199254740993' } }
  for (const [text, value] of Object.entries(same)) t.deepEqual(readValue(text, given), value)
  t.throws(() => readValue('{"id":9007199254740993}', given), {
    message: /9007199254740993 would be stored as 9007199254740992: write it as a string/,
  })
  t.is((await at('kv', 'set', 'release', '12345e6')).code, 0)
  t.is(cluster.clusters[0]?.state.get('release'), '12345e6')
  t.is((await at('kv', 'get', 'release', '--raw')).stdout, '12345e6\n')
})

test('kv set --ephemeral writes a value that expires when the contacted member leaves', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const { url } = await a.listen({ port: 0 })
  const set = ['kv', 'set', 'online/1', '{"room":7}', '--ephemeral']
  t.like(await hearsay(set, { HEARSAY_HTTP: url }), { code: 0, stdout: 'set online/1\n' })
  await tc.converged()
  t.deepEqual(b.state.get('online/1'), { room: 7 })
  const changes = b.state.watch('online/')
  await a.leave()
  t.like((await changes.next()).value, { type: 'expire', key: 'online/1' })
  t.false(b.state.has('online/1'))
})

test('event, query and ring reach the cluster and print their results', async (t) => {
  const [a, b, c] = cluster.clusters as [Cluster, Cluster, Cluster]
  const heard = new Promise((resolve) => c.subscribe('deploy', resolve))
  t.like(await at('event', 'deploy', '{"version": 2}'), { code: 0, stdout: '3 of 3 members received it\n' })
  t.deepEqual(await heard, { version: 2 })
  for (const one of [a, b]) one.respond('load', () => ({ of: one.self.name }))
  t.regex((await at('query', 'load')).stdout, /^api-1: \{"of":"api-1"\}$/m)
  t.is((await json('query', 'load')).length, 2)
  t.deepEqual(await json('query', 'load', '--member', 'api-1'), { from: 'api-1', value: { of: 'api-1' } })
  t.like(await at('query', 'silence', '--member', 'api-1'), { code: 1 })
  t.like(await at('query', 'silence'), { code: 1, stderr: "hearsay: no member responds to 'silence'\n" })
  t.deepEqual((await json('ring', 'user:1')).owners, a.ring().owners('user:1', 3))
  const { shares } = await json('ring')
  const ring = a.ring()
  const sampled = Array.from({ length: 20_000 }, (_, i) => ring.owner(`user:${i}`))
  t.is(shares.length, ring.size)
  for (const { name, share } of shares)
    t.true(Math.abs(sampled.filter((owner) => owner === name).length / sampled.length - share) < 0.02)
  const { stdout: table } = await at('ring', '--owners', '3')
  t.regex(table, /^MEMBER +PRIMARY SHARE *$/m)
  t.regex(table, /^api-1 +\d+\.\d% +█+$/m)
  t.regex((await at('ring', 'user:1', '--owners', '1')).stdout, /^1 +api-\d$/m)
})

test('an agent prints its URL first, joins, appears in monitor and watch, and leaves on SIGTERM', async (t) => {
  await using tc = await createSteadyCluster(3, (i) => ({ name: `api-${i}` }))
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const seed = b.self.address
  const { url } = await a.listen({ port: 0 })
  const watching = start(['watch', 'members'], { HEARSAY_HTTP: url })
  const monitoring = start(['monitor', '--json'], { HEARSAY_HTTP: url })
  await watching.printed(/api-2/)
  // The monitor prints nothing when it connects, so only an event shows that it is listening.
  const updates = setInterval(() => b.updateTags({ at: String(Date.now()) }), 50)
  await monitoring.printed(/memberUpdated/).finally(() => clearInterval(updates))
  const args = ['agent', '--name', 'ops-1', '--bind', '127.0.0.1:0', '--http', '127.0.0.1:0', '--join', seed]
  const agent = start([...args, '--tag', 'role=ops', '--profile', 'local'], { HEARSAY_TOKEN: 'secret' })
  const first = (await agent.printed(/\n/)).split('\n')[0] ?? ''
  t.regex(first, /^http:\/\/127\.0\.0\.1:\d+ member ops-1 at 127\.0\.0\.1:\d+$/)
  const own = { HEARSAY_HTTP: first.split(' ')[0] as string }
  const denied = await hearsay(['members'], own)
  t.is(denied.code, 1)
  t.regex(denied.stderr, /token is needed.*HEARSAY_TOKEN/)
  t.is(
    JSON.parse((await hearsay(['members', '--json'], { ...own, HEARSAY_TOKEN: 'secret' })).stdout).length,
    4,
  )
  await watching.printed(/memberJoined ops-1/)
  t.is(await leaving(agent, { ...own, HEARSAY_TOKEN: 'secret' }), 0)
  await watching.printed(/memberLeft ops-1/)
  t.regex(await monitoring.printed(/memberLeft/), /"message":"memberJoined","fields":\{"member":"ops-1"\}/)
  for (const { process, ended } of [watching, monitoring]) {
    process.kill('SIGINT')
    t.is((await ended).code, afterSignal(130))
  }
})

test('join and leave change the membership, and force-leave rejects a live member', async (t) => {
  await using a = await Cluster.start({ name: 'a', profile: 'local' })
  const b = await Cluster.start({ name: 'b', profile: 'local', joinTimeoutMs: OUTLASTS_STALL_MS })
  const { url } = await b.listen({ port: 0 })
  const to = { HEARSAY_HTTP: url }
  t.like(await hearsay(['join', a.self.address], to), { code: 0, stdout: '2 members\n' })
  t.regex((await hearsay(['force-leave', 'a'], to)).stderr, /not dead/)
  const silent = await hearsay(['join', '127.0.0.1:9'], to)
  t.like(silent, { code: 1, stdout: '' })
  t.regex(silent.stderr, /127\.0\.0\.1:9 did not answer; the member keeps retrying/)
  t.like(await hearsay(['join', '127.0.0.1:9', a.self.address], to), { code: 0 })
  t.like(await hearsay(['leave'], to), { code: 0, stdout: 'b leaves\n' })
  await until(() => a.member('b')?.liveness === 'left')
  await b.stop()
  t.is(a.size, 1)
})

test('keygen, version and doctor work without a member', async (t) => {
  const { stdout: key } = await hearsay(['keygen'])
  t.is(Buffer.from(key, 'base64').length, 32)
  const { version } = JSON.parse(readFileSync(new URL('../../package.json', import.meta.url), 'utf8'))
  t.regex((await hearsay(['version'])).stdout, new RegExp(`^hearsay ${version}, Node.js v`))
  t.is(JSON.parse((await hearsay(['--version', '--json'])).stdout).version, version)

  const taken = createServer().listen(0, '127.0.0.1')
  await new Promise((resolve) => taken.once('listening', resolve))
  const { port } = taken.address() as { port: number }
  const none = { HEARSAY_HTTP: '127.0.0.1:1' }
  const bad = await hearsay(['doctor', '--bind', `127.0.0.1:${port}`, '--join', `127.0.0.1:${port}`], none)
  t.is(bad.code, 1)
  t.regex(bad.stdout, /^FAIL {2}port: cannot bind .*EADDRINUSE\n +the port is in use/m)
  t.regex(bad.stdout, /^ok {4}seed 127\.0\.0\.1:\d+: .*accepts TCP connections$/m)
  t.regex(bad.stdout, /^ok {4}native binary: /m)
  taken.close()
  const good = await hearsay(['doctor', '--bind', '127.0.0.1:0', '--json'], none)
  t.is(good.code, 0, good.stdout + good.stderr)
  const checks = JSON.parse(good.stdout).map(({ check }: { check: string }) => check)
  t.deepEqual(checks, [
    'native binary',
    'port',
    'address',
    'host name',
    'packet size',
    'UDP buffers',
    'clock',
  ])
})

test('simulate prints a table and a plot, and reads --config', async (t) => {
  const config = join(directory, 'options.json')
  writeFileSync(config, JSON.stringify({ profile: 'local' }))
  const args = ['simulate', 'crash', '--members', '2,3', '--config', config]
  const { code, stdout, stderr } = await hearsay(args)
  t.is(code, 0, stderr)
  t.regex(stdout, /^crash, members: +2 +3$/m)
  t.regex(stdout, /^3 members +█+.* ms$/m)
  const runs = JSON.parse((await hearsay([...args, '--json'])).stdout)
  t.deepEqual(
    runs.map((run: { members: number }) => run.members),
    [2, 3],
  )
  const others = ['rumor', 'partition'].map((kind) =>
    hearsay(['simulate', kind, '--members', '3', '--set', 'gossip.style=push']),
  )
  const printed = stdout + (await Promise.all(others)).map((run) => run.stdout).join('')
  t.regex(printed, /^lost host: until the first suspicion .*^until 99% .*^members split off +\d$/ms)
  t.notRegex(printed, /undefined|^(?:cut|buried|late|most)\b(?! bytes)/m)
  writeFileSync(config, JSON.stringify({ profle: 'local' }))
  t.regex((await hearsay(args)).stderr, /unknown option config\.profle; did you mean config\.profile\?/)
})

test('keys install, use and remove update the keys file of an agent', async (t) => {
  const file = join(directory, 'keys')
  const old = (await hearsay(['keygen'])).stdout
  writeFileSync(file, `# of the test\n${old}`)
  chmodSync(file, 0o600)
  const begun = [
    'agent',
    '--profile',
    'local',
    '--bind',
    '127.0.0.1:0',
    '--http',
    '127.0.0.1:0',
    '--keys-file',
    file,
  ]
  const agent = start([...begun, '--name', 'k1'], WITH_TOKEN)
  const [url = '', , , , address = ''] = (await agent.printed(/\n/)).split(/\s/)
  const to = { ...WITH_TOKEN, HEARSAY_HTTP: url }
  await using b = await startSteadyMember({
    name: 'k2',
    profile: 'local',
    keys: [old.trim()],
    seeds: [address],
  })
  const fresh = (await hearsay(['keygen'])).stdout
  const [before] = JSON.parse((await hearsay(['keys', 'list', '--json'], to)).stdout).keys
  t.like(before, { members: 2, sealing: 2 })
  const early = await hearsay(['keys', 'use', fresh.trim()], to)
  t.is(early.code, 1)
  t.regex(early.stderr, /install it first/)
  const installed = await hearsay(['keys', 'install', '-'], to, fresh)
  t.is(installed.code, 0, installed.stderr)
  const [, id = ''] = /next: hearsay keys use ([0-9a-f]{16})/.exec(installed.stdout) ?? []
  t.is((await hearsay(['keys', 'remove', before.id], to)).code, 1)
  t.is((await hearsay(['keys', 'use', id], to)).code, 0)
  t.is((await hearsay(['keys', 'remove', before.id], to)).code, 0)
  t.is(readFileSync(file, 'utf8'), fresh)
  if (process.platform !== 'win32') t.is(statSync(file).mode & 0o777, 0o600)
  b.state.set('k', 1)
  await b.state.spread('k', { others: 1 })
  t.is(await leaving(agent, to), 0)
})
