// Runs the flags and variables that the manual and `--help` list, and that the tests in cli/ do not use.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { Cluster } from '../../ts/index.ts'
import { hearsay, start } from '../support/cli.ts'
import { until } from '../support/until.ts'

const timeoutMs = 100_000
const failureDetector = { patienceMs: 30_000 }
const directory = mkdtempSync(join(tmpdir(), 'hearsay-commands-'))
const [token, readToken] = ['the-token-for-full-access', 'the-token-for-reading']

const a = await Cluster.start({ name: 'a', tags: { role: 'db', zone: 'x', cores: '9' }, failureDetector })
const others = await Promise.all(
  Object.entries({ b: ['db', 'x'], c: ['db', 'y'], d: ['api', 'z'] } as const).map(([name, [role, zone]]) =>
    Cluster.start({ name, tags: { role, zone }, seeds: [a.self.address], failureDetector }),
  ),
)
await a.ready({ members: 4, timeoutMs })
const { url } = await a.listen({ port: 0, token, readToken })
test.after.always(async () => {
  await Promise.all([a, ...others].map((member) => member.stop()))
  rmSync(directory, { recursive: true, force: true })
})

/** The output of a command, which must succeed. */
async function output(args: string[], env: Record<string, string> = { HEARSAY_TOKEN: token }) {
  const { code, stdout, stderr } = await hearsay(args, { HEARSAY_HTTP: url, ...env })
  if (code !== 0) throw new Error(`hearsay ${args.join(' ')} exited with ${code}: ${stderr}`)
  return stdout
}

const jsonLines = (text: string) =>
  text
    .trim()
    .split('\n')
    .map((line) => JSON.parse(line))

async function agent(t: ExecutionContext, flags: string[]) {
  const env = { HEARSAY_TOKEN: token }
  const running = start(['agent', '--json', '--bind', '127.0.0.1:0', '--http', '127.0.0.1:0', ...flags], env)
  t.teardown(() => running.process.kill('SIGKILL'))
  const [first = ''] = (await running.printed(/\n/)).split('\n')
  const { url: http, address }: { url: string; address: string } = JSON.parse(first)
  const run = (...args: string[]) => output(args, { ...env, HEARSAY_HTTP: http })
  return { address, http, run, leave: () => run('leave').then(() => running.ended) }
}

test.serial('ring finds the owners that cluster.ring finds with the same options', async (t) => {
  const options = { filter: { tags: { role: 'db' } }, zoneAware: true, weightTag: 'cores', virtualNodes: 7 }
  const flags = ['--tag', 'role=db', '--zone-aware', '--weight-tag', 'cores', '--virtual-nodes', '7']
  const ring = a.ring(options)
  const withoutOne = Object.keys(options).map((name) => a.ring({ ...options, [name]: undefined }))
  const needsEachOption = (key: string) =>
    withoutOne.every((other) => `${other.owners(key, 2)}` !== `${ring.owners(key, 2)}`)
  const key = Array.from({ length: 10_000 }, (_, n) => `user:${n}`).find(needsEachOption) ?? ''
  t.true(needsEachOption(key))
  const { owners } = JSON.parse(await output(['ring', key, '--owners', '2', '--json', ...flags]))
  t.deepEqual(owners, ring.owners(key, 2))
})

test.serial('query takes --tag, --timeout and --string, and event takes --string', async (t) => {
  const events: unknown[] = []
  a.subscribe('news', (payload) => void events.push(payload))
  for (const member of [a, ...others]) member.respond('type', (payload) => typeof payload)
  const flags = ['--string', '--timeout', '1m', '--json']
  const answers = await output(['query', 'type', '7', '--tag', 'role=db', '--tag', 'zone=x', ...flags])
  t.deepEqual(
    jsonLines(answers)
      .filter((line) => 'value' in line)
      .map(({ from, value }) => `${from} ${value}`)
      .sort(),
    ['a string', 'b string'],
  )
  await output(['event', 'news', '7', ...flags])
  await until(() => events.length)
  t.deepEqual(events, ['7'])
})

test.serial('kv default, watch, export, import and delete take --namespace and --json', async (t) => {
  const { state } = a.namespace('flags', { expose: true })
  const flags = ['--namespace', 'flags', '--json']
  const file = join(directory, 'flags.jsonl')
  const watch = start(['kv', 'watch', 'beta/', ...flags], {
    HEARSAY_HTTP: url,
    HEARSAY_READ_TOKEN: readToken,
  })
  t.teardown(() => watch.process.kill())

  JSON.parse(await output(['kv', 'default', 'limit', '7', '--string', ...flags]))
  JSON.parse(await output(['kv', 'export', '--output', file, ...flags]))
  t.like(jsonLines(readFileSync(file, 'utf8')), [{ key: 'limit', value: '7' }])
  JSON.parse(await output(['kv', 'delete', 'limit', ...flags]))
  JSON.parse(await output(['kv', 'import', file, '--dry-run', ...flags]))
  t.false(state.has('limit'))

  // The command does not report when its stream is open.
  const writer = setInterval(() => state.set('beta/search', true), 50)
  const watched = await watch.printed(/beta\/search.*\n/).finally(() => clearInterval(writer))
  t.like(JSON.parse(watched.split('\n')[0] ?? ''), { key: 'beta/search', value: true })
})

test.serial('watch members takes the filters of members', async (t) => {
  const flags = ['--status', 'alive', '--status', 'dead', '--tag', 'role=d.', '--tag', 'zone=y', '--detailed']
  const watch = start(['watch', 'members', ...flags], { HEARSAY_HTTP: url, HEARSAY_READ_TOKEN: readToken })
  t.teardown(() => watch.process.kill())
  const table = await watch.printed(/zone=y.*\n/)
  t.true(table.includes(others[1]?.self.id ?? 'no such member'))
  t.notRegex(table, /zone=[xz]/)
})

test.serial(
  'an agent keeps its state in --storage, and takes --advertise, --profile and --tag',
  async (t) => {
    const flags = ['--name', 'stored', '--storage', join(directory, 'state'), '--profile', 'local']
    const first = await agent(t, flags)
    await first.run('kv', 'set', 'limit', '7')
    await first.leave()
    const second = await agent(t, [...flags, '--advertise', '127.0.0.1:1', '--tag', 'role=ops'])
    t.is(second.address, '127.0.0.1:1')
    t.like(JSON.parse(await second.run('kv', 'get', 'limit', '--json')), { value: 7 })
    await second.leave()
  },
)

test.serial('lock joins by DNS name with --cluster and --keys-file, after bootstrap-locks', async (t) => {
  const keys = join(directory, 'keys')
  writeFileSync(keys, await output(['keygen']))
  const flags = ['--cluster', 'billing', '--keys-file', keys]
  const { address, run, leave } = await agent(t, ['--manual-bootstrap', ...flags])
  t.like(JSON.parse(await run('bootstrap-locks', '--json')), { bootstrapped: true })
  const seed = address.replace('127.0.0.1', 'localhost')
  const command = [process.execPath, '-p', 'process.env.HEARSAY_LOCK_TOKEN']
  t.regex(await output(['lock', '--join', seed, ...flags, 'backup', '--', ...command]), /^\d+\r?\n$/)
  await leave()
})

test.serial('an agent with --bootstrap-expect is ready once that many members have met', async (t) => {
  const { address, http, leave } = await agent(t, ['--bootstrap-expect', '2', '--deployment-size', '2'])
  const isReady = async () => (await fetch(`${http}/readyz`)).ok
  const health = async () => (await hearsay(['health'], { HEARSAY_HTTP: http, HEARSAY_TOKEN: token })).stdout
  await until(async () => (await health()).includes('awaiting-members'), { everyMs: 1_000 })
  t.false(await isReady())
  await using second = await Cluster.start({ seeds: [address], failureDetector })
  await second.ready({ timeoutMs })
  await until(isReady, { everyMs: 100 })
  await leave()
})

test.serial('simulate takes --loss, --delay and --seed, and repeats its results', async (t) => {
  const simulate = (...flags: string[]) => output(['simulate', 'crash', '--members', '3', '--json', ...flags])
  const flags = ['--loss', '0.1', '--delay', '20', '--seed', '7']
  const results = await simulate(...flags)
  t.is(await simulate(...flags), results)
  for (const omitted of [0, 2, 4]) t.not(await simulate(...flags.toSpliced(omitted, 2)), results)
})
