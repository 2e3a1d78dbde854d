import { spawnSync } from 'node:child_process'
import { mkdtempSync, openSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { Args } from '../../ts/cli/args.ts'
import { readConfigFile } from '../../ts/cli/config-file.ts'
import { COMMAND_GROUPS } from '../../ts/cli/groups.ts'
import { readKeys } from '../../ts/cli/keys-file.ts'
import { readValue } from '../../ts/cli/state.ts'
import { counters } from '../../ts/counters/index.ts'
import { Cluster } from '../../ts/index.ts'
import { commandsOn } from '../support/backups.ts'
import { hearsay, main, start } from '../support/cli.ts'
import { freeAddress } from '../support/ports.mjs'
import { staggerTests } from '../support/stagger.ts'

staggerTests()

test('JSON with quotes stripped by the shell is rejected unless --string is given', async (t) => {
  await using a = await Cluster.start()
  const { url } = await a.listen({ port: 0 })
  const at = (...args: string[]) => hearsay(args, { HEARSAY_HTTP: url })
  // The first three are what bash passes for unquoted {"on":true}, ["a"] and {"on": true}.
  const broken = ['{on:true}', '[a]', '{on: true}', '{"a":1', '[{"a":1},', '{}x}']
  for (const text of broken) t.throws(() => readValue(text, new Args({})), { message: /single quotes/ }, text)
  for (const text of ['[maintenance] back at noon', '{draft', 'a {b}', '', '"a'])
    t.is(readValue(text, new Args({})), text)
  const refused = await at('kv', 'set', 'flag', '{on:true}')
  t.is(refused.code, 2)
  t.regex(refused.stderr, /the value is not valid JSON: \{on:true\}\n.*'\{"on":true\}'.*--string/)
  t.is((await at('event', 'flags', '{on:true}')).code, 2)
  t.false(a.state.has('flag'))
  t.is((await at('kv', 'set', 'flag', '{on:true}', '--string')).code, 0)
  t.is(a.state.get('flag'), '{on:true}')
})

test('kv default writes a key only if it has no value', async (t) => {
  await using a = await Cluster.start()
  const { url } = await a.listen({ port: 0 })
  const at = (...args: string[]) => hearsay(['kv', 'default', ...args], { HEARSAY_HTTP: url })
  t.like(await at('limits', '{"perSecond":5}'), { code: 0, stdout: 'set limits\n' })
  t.like(await at('limits', '{"perSecond":9}'), { code: 0, stdout: 'limits keeps its value\n' })
  t.deepEqual(JSON.parse((await at('limits', '1', '--json')).stdout), { key: 'limits', written: false })
  t.deepEqual(a.state.get('limits'), { perSecond: 5 })
})

test('--http and --json may precede the command', async (t) => {
  await using a = await Cluster.start({ name: 'a' })
  const { url } = await a.listen({ port: 0 })
  for (const before of [
    ['--http', url, '--json'],
    ['--json', `--http=${url}`],
  ]) {
    const { code, stdout } = await hearsay([...before, 'kv', 'set', 'k', '5'])
    t.deepEqual([code, JSON.parse(stdout).key], [0, 'k'])
  }
  t.is(
    (await hearsay(['--http', url, 'lock', 'job', '--', process.execPath, '-e', 'process.exit(3)'])).code,
    3,
  )
  t.regex((await hearsay(['--json'])).stdout, /Usage: hearsay COMMAND/)
})

test('join reports an unreachable seed on every attempt', async (t) => {
  await using a = await Cluster.start()
  await using b = await Cluster.start({ seeds: [a.self.address] })
  await a.waitFor({ members: 2 })
  const gone = await Cluster.start()
  const { address } = gone.self
  await gone.stop()
  const { url } = await a.listen({ port: 0 })
  const join = (...seeds: string[]) => hearsay(['join', ...seeds], { HEARSAY_HTTP: url })
  const silent = `${address} did not answer; the member keeps retrying\n`
  for (let turn = 0; turn < 3; turn++)
    t.like(await join(address), { code: 1, stderr: `hearsay: ${silent}` }, `turn ${turn}`)
  t.like(await join(b.self.address), { code: 0, stdout: '2 members\n' })
})

test('stdin that is not valid text is rejected', async (t) => {
  await using a = await Cluster.start()
  const { url } = await a.listen({ port: 0 })
  const set = start(['kv', 'set', 'a', '-'], { HEARSAY_HTTP: url }, Buffer.from([0xc3, 0x28]))
  const { code, stderr } = await set.ended
  t.is(code, 2)
  t.regex(stderr, /stdin is neither UTF-8 nor UTF-16/)
  t.false(a.state.has('a'))
})

const linux = process.platform === 'linux' ? test : test.skip
linux('a full disk on stdout causes a one-line error', (t) => {
  const stdio = ['ignore', openSync('/dev/full', 'w'), 'pipe'] as const
  const { status, stderr } = spawnSync(process.execPath, [main, 'keygen'], {
    encoding: 'utf8',
    stdio: [...stdio],
  })
  t.is(status, 1)
  t.regex(stderr, /^hearsay: the output cannot be written: ENOSPC.*\n$/)
})

test('--http rejects a bare port, which a URL parser would read as an IP address', async (t) => {
  const refused = /must be HOST:PORT or a URL, got '7947': the host is missing, as in '127\.0\.0\.1:7947'/
  const { code, stderr } = await hearsay(['members', '--http', '7947'])
  t.is(code, 2)
  t.regex(stderr, refused)
  t.regex((await hearsay(['members'], { HEARSAY_HTTP: '7947' })).stderr, refused)
})

test('durations accept a unit in every command, and an out-of-range duration is a usage error', async (t) => {
  await using a = await Cluster.start()
  const { url } = await a.listen({ port: 0 })
  const at = (...args: string[]) => hearsay(args, { HEARSAY_HTTP: url })
  t.like(await at('lock', 'job', '--wait', '30s', '--', 'node', '-p', '5'), { code: 0, stdout: '5\n' })
  for (const [args, range] of [
    [['kv', 'set', 'k', 'v', '--ttl', '0'], '--ttl must be a duration in 1ms..365000d'],
    [['event', 'news', '--timeout', '1h'], '--timeout must be a duration in 1ms..10m'],
    [['lock', 'job', 'true', '--wait', '5x'], '--wait must be a duration such as 500ms, 30s'],
  ] as const) {
    const { code, stderr } = await at(...args)
    t.is(code, 2, stderr)
    t.true(stderr.includes(range), stderr)
  }
})

test('files with a byte order mark or in UTF-16 are read', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-text-'))
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  const file = join(directory, 'file')
  writeFileSync(file, '\uFEFF{"profile":"local"}\r\n')
  const simulated = await hearsay(['simulate', '--members', '2', '--config', file, '--json'])
  t.is(simulated.code, 0, simulated.stderr)
  const key = Buffer.alloc(32, 7).toString('base64')
  writeFileSync(file, `\uFEFF${key}\r\n`, 'utf16le')
  t.deepEqual(readKeys(file), [key])
  t.throws(() => readKeys(join(directory, 'none')), { message: /the keys file cannot be read: ENOENT.*none/ })
})

test('a syntax error in --config names the usual causes, and does not quote the file', (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-text-'))
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  const file = join(directory, 'file')
  for (const [text, message] of [
    ['{\r\n"name": "a",\r\n}', /: line 3: the file is not valid JSON.*trailing commas/],
    [Buffer.from('{\n"name": "café"\n}', 'latin1'), /: line 2: .*save it as UTF-8/],
    ['{ "keys": [SECRET] }', /^(?!.*SECRET).*not valid JSON.*double quotes/],
    ['{ "storage": { "path": "C:\\data" } }', /not valid JSON.*write each backslash twice/],
    ['{ "storage": { "path": "C:\\temp" } }', /control character; write each backslash twice/],
    [Buffer.from('{}', 'utf16le'), /save it as UTF-8/],
  ] as const) {
    writeFileSync(file, text)
    t.throws(() => readConfigFile(file), { message }, String(text))
  }
})

test('a flag or setting that is given with different values causes a warning', async (t) => {
  const flags = ['--members', '9', '--members=2', '--seed', '1', '--seed', '1', '--json']
  const settings = ['gossip.fanout=2', 'gossip.fanout=3', 'profile=local'].flatMap((one) => ['--set', one])
  const { code, stdout, stderr } = await hearsay(['simulate', 'join', ...flags, ...settings])
  t.is(code, 0)
  t.is(JSON.parse(stdout)[0].members, 2)
  t.deepEqual(stderr.trimEnd().split('\n'), [
    'hearsay: warning: --members was given more than once: the last value is used',
    'hearsay: warning: --set gossip.fanout was given more than once: the last value is used',
  ])
})

test('stdin may be UTF-16, and text that looks like malformed JSON is rejected', async (t) => {
  await using a = await Cluster.start()
  const { url } = await a.listen({ port: 0 })
  const set = async (input: string | Buffer, ...flags: string[]) => {
    const { code, stderr } = await start(['kv', 'set', 'k', '-', ...flags], { HEARSAY_HTTP: url }, input)
      .ended
    return [code, stderr.includes('Pass --string'), a.state.get('k')]
  }
  t.deepEqual(await set(Buffer.from('\uFEFF{"on":"é"}\r\n', 'utf16le')), [0, false, { on: 'é' }])
  t.deepEqual(await set(Buffer.from('\uFEFF[1]', 'utf16le').swap16()), [0, false, [1]])
  for (const text of [
    '',
    '// flags\n{"on":true}',
    '/* a\n b */\n[1]',
    '```json\n{"on":true}\n```',
    '# on\ntrue',
    '1\0',
  ])
    t.deepEqual(await set(text), [2, true, [1]], text)
  t.deepEqual(await set('', '--string'), [0, false, ''])
  t.deepEqual(await set('# Notes\n[ ] one'), [0, false, '# Notes\n[ ] one'])
})

test('a keys file may have trailing comments, and an error names the line without printing the key', (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-text-'))
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  const file = join(directory, 'keys')
  const key = Buffer.alloc(32, 7).toString('base64')
  writeFileSync(file, `# keys\n${key}  # since März\n`, 'latin1')
  t.deepEqual(readKeys(file), [key])
  writeFileSync(file, `${key}\r\n\r\n"${key}"\r\n`)
  const message = `${file}, line 3: a key must be 32 bytes or their base64, got a string in quotes: remove them`
  t.throws(() => readKeys(file), { code: 'ERR_HEARSAY_OPTION', message })
})

test('JSON wrapped in single quotes, as cmd.exe passes it, is rejected', async (t) => {
  await using a = await Cluster.start()
  const { url } = await a.listen({ port: 0 })
  const stderrOf = async (...args: string[]) =>
    (await hearsay(['kv', 'set', 'k', ...args, '--http', url])).stderr
  for (const typed of ["'{on:true}'", `'{"on":true}'`, "'42'"])
    t.regex(await stderrOf(typed), /cmd\.exe.*--string/)
  t.false(a.state.has('k'))
  t.is(await stderrOf("'quoted words'"), '')
  t.is(await stderrOf("'{on:true}'", '--string'), '')
})

test('help states the unit of every duration', async (t) => {
  const commands = (await Promise.all(COMMAND_GROUPS.map(([, load]) => load()))).flat()
  const timed = commands.filter(({ options = {} }) => /"(TIME|MS)"/.test(JSON.stringify(options)))
  t.deepEqual(
    timed.map(({ name }) => name),
    ['topics', 'kv set', 'event', 'query', 'lock', 'simulate'],
  )
  for (const { name } of timed)
    t.regex(
      (await hearsay([...name.split(' '), '--help'])).stdout,
      /without a unit means seconds|in milliseconds/,
    )
})

test('a misspelled JSON literal is rejected, unless it is meant as text', async (t) => {
  await using a = await Cluster.start()
  const run = await commandsOn(a)
  for (const command of ['kv set flag False', 'kv default flag None', 'event flag TRUE'])
    t.regex((await run(command.split(' '))).stderr, /^hearsay: the value .* is truthy.*--string/)
  t.false(a.state.has('flag'))
  t.like(await run(['kv', 'set', 'compression', 'none']), { code: 0, stderr: '' })
  t.like(await run(['kv', 'set', 'flag', 'False', '--string']), { code: 0, stderr: '' })
})

test('a prefix that looks like a pattern gets a hint, and an empty --prefix is rejected', async (t) => {
  await using a = await Cluster.start()
  const run = await commandsOn(a)
  a.state.set('flags/beta', true)
  a.state.set('stars/*', 5)
  counters(a, 'views', { expose: true })
  const { stdout: backup } = await run(['backup', '-'])
  const hint = /warning: 'flags\/\*' is a prefix, not a pattern.*Try 'flags\/'/
  for (const command of ['kv list', 'kv export', 'counters views', 'restore - --prefix']) {
    const { stdout, stderr } = await run([...command.split(' '), 'flags/*'], backup)
    t.is(stdout, '')
    t.regex(stderr, hint, command)
  }
  t.like(await run(['kv', 'list', 'stars/*']), { stdout: 'stars/*\n', stderr: '' })

  a.state.set('flags/beta', false)
  const restored = await run(['restore', '-', '--prefix', 'stars/', '--prefix', '', '--overwrite'], backup)
  t.is(restored.code, 2)
  t.regex(restored.stderr, /--prefix is empty.*Omit it/)
  t.false(a.state.get('flags/beta'))
  t.is((await run(['restore', '-', '--overwrite'], backup)).code, 0)
  t.true(a.state.get('flags/beta'))

  const { url } = await a.listen({ port: 0 })
  const watching = start(['kv', 'watch', 'flags/*'], { HEARSAY_HTTP: url })
  await a.stop()
  t.regex((await watching.ended).stderr, hint)
})

test('a value that is nested too deeply is named as such, with its line in an import', async (t) => {
  await using a = await Cluster.start()
  const run = await commandsOn(a)
  const nested = (depth: number) => '['.repeat(depth) + ']'.repeat(depth)
  const file = (depth: number) => `{"key":"a","value":1}\n{"key":"b","value":${nested(depth)}}\n`
  // On a busy machine, a progress line precedes the error.
  t.regex(
    (await run(['kv', 'import', '-'], file(600_000))).stderr,
    /^hearsay: line 2: .*Nothing was written/m,
  )
  t.regex((await run(['kv', 'set', 'b', '-'], nested(600_000))).stderr, /nested too deeply/)
  t.is(a.state.size, 0)
  t.like(await run(['kv', 'import', '-'], file(100)), { code: 0, stdout: 'imported 2 keys\n' })
})

test('a member that is not ready is exported only with --force', async (t) => {
  await using a = await Cluster.start({
    bootstrapExpect: 2,
    seeds: [await freeAddress()],
    joinTimeoutMs: 100,
    logger: {},
  })
  const run = await commandsOn(a)
  a.state.set('k', 1)
  const refused = await run(['kv', 'export'])
  t.like(refused, { code: 1, stdout: '' })
  t.regex(refused.stderr, /not ready.*--force/)
  t.like(await run(['kv', 'export', '--force']), { code: 0, stdout: '{"key":"k","value":1}\n' })
})
