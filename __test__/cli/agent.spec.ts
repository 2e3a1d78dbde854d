import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { Cluster } from '../../ts/index.ts'
import { scratch } from '../support/backups.ts'
import { hearsay, start, WITH_TOKEN } from '../support/cli.ts'
import { unix } from '../support/signals.ts'
import { staggerTests } from '../support/stagger.ts'
import { PATIENT, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'

staggerTests()

test('an agent keeps running after its stdout is closed, and does not warn about keys or tokens', async (t) => {
  const agent = start([
    'agent',
    '--bind',
    '0.0.0.0:0',
    '--set',
    'keys=none',
    '--http',
    '127.0.0.1:0',
    '--log-level',
    'debug',
  ])
  const [url = ''] = (await agent.printed(/\n/)).split(' ')
  agent.process.stdout?.destroy()
  const http = { HEARSAY_HTTP: url }
  // Each join makes the agent write a log line.
  const [, address] = (await hearsay(['members'], http)).stdout.match(/(\S+:\d+)/) ?? []
  for (let i = 0; i < 2; i++) {
    await using other = await startSteadyMember({ seeds: [String(address)] })
    await other.waitFor({ members: 2 })
  }
  const { stdout, code } = await hearsay(['health', '--json'], http)
  t.is(code, 0)
  t.notRegex(stdout, /no-keys/)
  t.is((await hearsay(['leave'], http)).code, 0)
  t.is((await agent.ended).code, 0)
})

unix('an agent that gets SIGTERM while it starts leaves the cluster', async (t) => {
  await using a = await Cluster.start()
  const joined = once(a, 'memberJoined')
  const agent = start(['agent', '--bind', '127.0.0.1:0', '--http', '127.0.0.1:0', '--join', a.self.address])
  const [{ name }] = await joined
  const gone = new Promise<string>((resolve) => {
    a.on('memberLeft', (member) => resolve(`${member.name} left`))
    a.on('memberDied', (member) => resolve(`${member.name} died`))
  })
  agent.process.kill('SIGTERM')
  t.is(await gone, `${name} left`)
  t.like(await agent.ended, { code: 0, stderr: '' })
})

test('the agent log has dated lines and records the request that made it leave', async (t) => {
  const agent = start(['agent', '--bind', '127.0.0.1:0', '--http', '127.0.0.1:0'])
  const [url = ''] = (await agent.printed(/ready/)).split(' ')
  t.is((await hearsay(['leave'], { HEARSAY_HTTP: url })).code, 0)
  const [, ready = '', asked = '', left = ''] = (await agent.ended).stdout.split('\n')
  const day = new Date().toISOString().slice(0, 8)
  t.true(ready.startsWith(day) && ready.endsWith('Z info  ready'), ready)
  t.regex(asked, /change requested over HTTP method=POST remoteAddress=127\.0\.0\.1 route=\/v1\/leave/)
  t.true(left.startsWith(day) && left.endsWith('Z info  left the cluster on an HTTP request'), left)
})

unix('SIGHUP does not stop an agent that has no keys file to reload', async (t) => {
  const tags = ['--tag', 'role=a', '--tag', 'zone=x', '--tag', 'role=b']
  const agent = start(['agent', '--bind', '127.0.0.1:0', '--http', '127.0.0.1:0', ...tags])
  const [url = ''] = (await agent.printed(/\n/)).split(' ')
  await agent.printed(/warn +this tag was given more than once: the last value is used tag=role\n/)
  agent.process.kill('SIGHUP')
  await agent.printed(/there is no --keys-file to reload signal=SIGHUP/)
  t.is((await hearsay(['leave'], { HEARSAY_HTTP: url })).code, 0)
  t.is((await agent.ended).code, 0)
})

test('an agent trims the line ending of both tokens, and warns about variables that it ignores', async (t) => {
  const tokens = {
    HEARSAY_TOKEN: 'token-that-may-change\n',
    HEARSAY_READ_TOKEN: 'token-that-may-only-read\r\n',
  }
  const ignored = {
    HEARSAY_KEYS: 'SECRET',
    HEARSAY_SEEDS: '127.0.0.1:1',
    HEARSAY_CLUSTER: 'shop',
    HEARSAY_NAME: 'a',
  }
  const args = ['agent', '--bind', '127.0.0.1:0', '--http', '127.0.0.1:0', '--name', 'a']
  const agent = start(args, { ...tokens, ...ignored })
  t.teardown(() => void agent.process.kill())
  const [url = ''] = (await agent.printed(/ready/)).split(' ')
  const reader = { HEARSAY_HTTP: `${url}\n`, HEARSAY_READ_TOKEN: tokens.HEARSAY_READ_TOKEN }
  t.is((await hearsay(['members'], reader)).code, 0)
  t.like(await hearsay(['leave'], reader), { code: 1, stderr: 'hearsay: this token is read-only\n' })
  t.is((await hearsay(['leave'], { ...reader, ...tokens })).code, 0)
  const { stdout } = await agent.ended
  t.deepEqual(stdout.match(/(?<=does not read this variable: use the flag ).*/g), [
    'variable=HEARSAY_KEYS flag=--keys-file',
    'variable=HEARSAY_SEEDS flag=--join',
    'variable=HEARSAY_CLUSTER flag=--cluster',
  ])
  t.false(stdout.includes('SECRET'))
  t.regex((await hearsay(args, { HEARSAY_TOKEN: ' \n' })).stderr, /^hearsay: HEARSAY_TOKEN must be/)
  t.notRegex((await hearsay(['members'], { ...reader, HEARSAY_TOKEN: 'SECRET\nx' })).stderr, /SECRET/)
})

test('an agent that cannot start still warns of the variables that it does not read', async (t) => {
  const args = ['agent', '--bind', '0.0.0.0:0', '--http', '127.0.0.1:0']
  const { stdout, stderr } = await hearsay(args, { HEARSAY_KEYS: 'SECRET' })
  t.regex(stdout, /^.* does not read this variable: use the flag variable=HEARSAY_KEYS flag=--keys-file\n$/)
  t.regex(stderr, /keys is needed.*--keys-file for an agent, which does not read that variable/)
  t.is((await hearsay(args)).stdout, '')
})

test('an agent prints joins, leaves and deaths at its default log level', async (t) => {
  const agent = start(['agent', '--bind', '127.0.0.1:0', '--http', '127.0.0.1:0'])
  t.teardown(() => void agent.process.kill())
  const [, seed = ''] = / at (\S+)/.exec(await agent.printed(/ready/)) ?? []
  await using leaves = await Cluster.start({ name: 'leaves', seeds: [seed] })
  await using dies = await Cluster.start({ name: 'dies', seeds: [seed] })
  await agent.printed(/info +memberJoined member=leaves/)
  await agent.printed(/info +memberJoined member=dies/)
  await leaves.leave()
  await agent.printed(/info +memberLeft member=leaves/)
  await dies.stop()
  t.notRegex(await agent.printed(/warn +memberDied member=dies/), /Z debug/)
})

test('an agent takes any option from --config and --set, and its other flags override them', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-agent-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  const file = join(directory, 'options.json')
  const options = { name: 'file', bind: '127.0.0.1:0', tags: { a: 'file', b: 'file', c: 'file' } }
  writeFileSync(
    file,
    `\ufeff${JSON.stringify({ ...options, gossip: { style: 'push', intervalMs: 50 } })}\r\n`,
  )
  const base = ['agent', '--http', '127.0.0.1:0', '--config', file]
  const settings = ['tags.b=2', 'tags.c=set', "gossip.style='lazy-push'", 'limits.valueBytesMax=1_000']
  const agent = start([...base, ...settings.flatMap((one) => ['--set', one]), '--tag', 'c=flag'])
  t.teardown(() => void agent.process.kill())
  const [, url = '', seed = ''] = /^(\S+) .* at (\S+)/.exec(await agent.printed(/ready/)) ?? []
  await using other = await startSteadyMember({ seeds: [seed] })
  await other.waitFor({ members: 2 })
  t.deepEqual({ ...other.member('file')?.tags }, { a: 'file', b: '2', c: 'flag', 'hearsay.command': 'agent' })
  const tooLong = await hearsay(['kv', 'set', 'k', 'x'.repeat(1_001)], { HEARSAY_HTTP: url })
  t.regex(tooLong.stderr, /at most 1000 bytes/)
  await hearsay(['kv', 'set', 'k', '1'], { HEARSAY_HTTP: url })
  // With lazy push, the agent announces a write, and its peer requests it.
  await until(() => other.state.has('k') && other.metrics().rumors.wantsSent > 0)

  const rejected = async (...args: string[]) => {
    const { code, stderr } = await hearsay([...base, ...args])
    t.is(code, 2)
    return stderr
  }
  t.regex(await rejected('--set', 'failureDetector.threshold=0'), /failureDetector\.threshold must be > 0/)
  t.regex(await rejected('--set', 'threshold=9'), /did you mean failureDetector\.threshold/)
  t.regex(await rejected('--set', '__proto__.name=x'), /unknown option __proto__/)
  writeFileSync(file, '{ "keys": [SECRET] }')
  t.regex(await rejected(), /^(?!.*SECRET).*not valid JSON/s)
  writeFileSync(file, '[]')
  t.regex(await rejected(), /must contain a JSON object/)
  writeFileSync(file, '{ "cluster": "café" }', 'latin1')
  t.regex(await rejected('--set', 'gossip.fanout=0'), /save it as UTF-8/)
})

test('an agent merges several --config files, and rejects a wrong value that a flag would hide', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-agent-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  let files = 0
  const config = (options: object) => {
    const file = join(directory, `${++files}.json`)
    writeFileSync(file, JSON.stringify(options))
    return ['--config', file]
  }
  const base = ['agent', '--http', '127.0.0.1:0', '--bind', '127.0.0.1:0']
  const keys = [Buffer.alloc(32, 7).toString('base64')]
  const first = config({ keys, name: 'first', limits: [], tags: { a: '1', b: '1' } })
  const agent = start([...base, ...first, ...config({ name: 'second', tags: { b: '2' } })], WITH_TOKEN)
  t.teardown(() => void agent.process.kill())
  const [, seed = ''] = /^\S+ .* at (\S+)/.exec(await agent.printed(/ready/)) ?? []
  await using other = await Cluster.start({ seeds: [seed], keys })
  await other.waitFor({ members: 2 })
  t.deepEqual({ ...other.member('second')?.tags }, { a: '1', b: '2', 'hearsay.command': 'agent' })

  for (const [args, message] of [
    [config({ tags: ['role=api'] }), /tags must be/],
    [config({ limits: 5 }), /limits must be/],
    [[...config({ limits: 5 }), '--limit', 'membersMax=9'], /limits is given both/],
    [[...config({ gossip: 'push' }), ...config({ gossip: { fanout: 2 } })], /gossip is given both/],
  ] as const) {
    const { code, stderr } = await hearsay([...base, ...args])
    t.is(code, 2)
    t.regex(stderr, message)
  }
})

test('an agent takes a name that looks like a number, and seeds without JSON, from --set', async (t) => {
  await using other = await Cluster.start({ bind: '127.0.0.1:0', cluster: '2027' })
  const { address } = other.self
  const forms = { '01': address, true: `${address}, ${address}`, 3: JSON.stringify([address]) }
  for (const [name, seeds] of Object.entries(forms)) {
    const settings = [`name=${name}`, 'cluster=2027', `seeds=${seeds}`].flatMap((one) => ['--set', one])
    const agent = start(['agent', '--bind', '127.0.0.1:0', '--http', '127.0.0.1:0', ...settings])
    t.teardown(() => void agent.process.kill())
    t.regex(await agent.printed(/ready/), new RegExp(` member ${name} at .*memberJoined`, 's'))
  }
})

test('an agent with keys needs a token, and does not join without one', async (t) => {
  const key = Buffer.alloc(32, 7).toString('base64')
  await using a = await startSteadyMember({ keys: [key] })
  const file = join(scratch(t), 'keys')
  writeFileSync(file, key, { mode: 0o600 })
  const base = ['agent', '--http', '127.0.0.1:0', '--bind', '127.0.0.1:0', '--join', a.self.address]
  for (const [flags, env, message] of [
    [['--keys-file', file], {}, /has keys.*set HEARSAY_TOKEN/],
    [['--set', `keys=${key}`], {}, /has keys.*set HEARSAY_TOKEN/],
    [['--keys-file', file], { HEARSAY_READ_TOKEN: 'short' }, /HEARSAY_READ_TOKEN must have at least 16/],
  ] as const) {
    const { code, stderr } = await hearsay([...base, ...flags], env)
    t.is(code, 2)
    t.regex(stderr, message)
  }
  t.is(a.members({ liveness: 'all' }).length, 1)
})

test('an agent whose HTTP port is taken says how to choose another', async (t) => {
  await using member = await Cluster.start()
  const { host } = new URL((await member.listen({ port: 0 })).url)
  const { code, stderr } = await hearsay(['agent', '--bind', '127.0.0.1:0', '--http', host])
  t.is(code, 1)
  t.regex(stderr, /EADDRINUSE.*; choose another port with --http/)
})

test("an agent shows the application's ring, and is on it only while no application is a member", async (t) => {
  const agent = start(['agent', '--name', 'agent', '--bind', '127.0.0.1:0', '--http', '127.0.0.1:0'])
  t.teardown(() => void agent.process.kill())
  const [, url = '', seed = ''] = /^(\S+) .* at (\S+)/.exec(await agent.printed(/ready/)) ?? []
  const ringOfCommand = async () =>
    JSON.parse((await hearsay(['ring', '--json'], { HEARSAY_HTTP: url })).stdout)
  t.deepEqual((await ringOfCommand()).shares, [{ name: 'agent', share: 1 }])

  await using application = await startSteadyMember({ name: 'application', seeds: [seed] })
  await application.ready(PATIENT)
  const { version } = application.ring()
  t.deepEqual(await ringOfCommand(), { shares: [{ name: 'application', share: 1 }], members: 1, version })

  // The live page draws the ring of this event.
  const { body } = await fetch(`${url}/v1/events?samples`)
  let received = ''
  let ring: string | undefined
  for await (const text of body?.pipeThrough(new TextDecoderStream()) ?? []) {
    received += text
    ring = /^event: ring\ndata: (.*)\n/m.exec(received)?.[1]
    if (ring !== undefined) break
  }
  t.deepEqual(JSON.parse(ring ?? 'null'), { version, shares: [['application', 1]] })
})
