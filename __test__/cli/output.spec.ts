import { stripVTControlCharacters } from 'node:util'
import test from 'ava'
import { statusCell } from '../../ts/cli/members.ts'
import { Cluster } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { child } from '../support/child.ts'
import { hearsay, start } from '../support/cli.ts'
import { onTerminal, startOnTerminal } from '../support/terminal.ts'
import { until } from '../support/until.ts'

const ODD = '\x1b]0;t\x07\x9b31m\nforged\u202e\u{e0001}'
/** One line without control characters. */
const PLAIN_LINE = /^[^\p{Cc}\p{Cf}]*\n$/u

test('control characters in values and errors never reach the terminal', async (t) => {
  await using a = await Cluster.start({ logger: {} })
  await using raw = await Cluster.start({ seeds: [a.self.address], codec: 'bytes' })
  const env = { HEARSAY_HTTP: (await a.listen({ port: 0 })).url }
  a.state.set('k', ODD)
  raw.state.set('foreign', Buffer.from(ODD))
  await until(() => a.state.has('foreign'))
  const [got, json] = [
    await hearsay(['kv', 'get', 'k'], env),
    await hearsay(['kv', 'get', 'k', '--json'], env),
  ]
  for (const { stdout } of [got, json]) t.regex(stdout, PLAIN_LINE)
  t.deepEqual([JSON.parse(got.stdout), JSON.parse(json.stdout).value], [ODD, ODD])
  t.is((await hearsay(['kv', 'get', 'k', '--raw'], env)).stdout, `${ODD}\n`, 'a pipe gets the exact text')
  for (const flags of [[], ['--json']])
    t.regex((await hearsay(['kv', 'get', 'foreign', ...flags], env)).stderr, PLAIN_LINE)

  const watch = start(['kv', 'watch', 'k'], env)
  const writing = setInterval(() => a.state.set('k', ODD), 50)
  const printed = await watch.printed(/\n/).finally(() => clearInterval(writing))
  watch.process.kill()
  t.regex(printed.slice(0, printed.indexOf('\n') + 1), PLAIN_LINE)
})

test('control characters in a payload never reach the log', async (t) => {
  const { stdout, stderr } = await child(`
    import { spawnSync } from 'node:child_process'
    if (!process.env.NODE_DEBUG) {
      spawnSync(process.execPath, process.execArgv, { stdio: 'inherit', env: { ...process.env, NODE_DEBUG: 'hearsay' } })
      process.exit()
    }
    const a = await Cluster.start({ name: 'a', logger: { error: (_, message) => process.stdout.write(message + '\\n', () => process.exit()) } })
    a.subscribe('t', () => {})
    const raw = await Cluster.start({ seeds: [a.self.address], codec: 'bytes' })
    await raw.waitFor({ members: 2 })
    await raw.send('a', 't', Buffer.from(${JSON.stringify(ODD)}))`)
  t.regex(stdout, PLAIN_LINE)
  t.regex(stderr, /error the payload of 't'/)
  for (const line of stderr.trimEnd().split('\n')) t.regex(line, /^HEARSAY \d+: [^\p{Cc}\p{Cf}]*$/u)
})

test('members marks a dead member as replaced once a successor has started', async (t) => {
  await using a = await Cluster.start({ name: 'web-a', profile: 'local', logger: {} })
  const join = (name: string) =>
    Cluster.start({ name, seeds: [a.self.address], profile: 'local', logger: {} })
  await using _b = await join('web-b')
  const c = await join('web-c')
  await a.waitFor({ members: 3 })
  const env = { HEARSAY_HTTP: (await a.listen({ port: 0 })).url }
  await c.stop()
  await until(() => a.member('web-c')?.liveness === 'dead')
  t.regex((await hearsay(['members'], env)).stderr, /web-c has been dead.*\n.*restart it/)
  await using _d = await join('web-d')
  await a.waitFor({ members: 3 })
  const { stdout, stderr } = await hearsay(['members'], env)
  t.regex(stdout, /^web-c .* dead \(replaced\) /m)
  t.is(stderr, '')
  t.notRegex((await hearsay(['members', '--tag', 'constructor=.+'], env)).stdout, /web/)
})

onTerminal('watch members fits a short terminal and lists dead members first', async (t) => {
  await using tc = await createTestCluster(12)
  await tc.clusters[1]?.updateTags({ note: 'x'.repeat(200) })
  const { url = '' } = (await tc.clusters[0]?.listen({ port: 0 })) ?? {}
  const terminal = startOnTerminal(['watch', 'members'], { HEARSAY_HTTP: url }, 10)
  await terminal.shows('Ctrl-C ends')
  await tc.clusters[9]?.stop()
  await terminal.shows('dead')
  terminal.type('\x03')
  await terminal.ended
  t.is(terminal.printed().split('\x1b[2J').length, 2, 'each clearing can add a screen to the scrollback')
  const screens = terminal.printed().split('\x1b[H')
  const screen = screens.find((one) => one.includes('dead')) ?? ''
  const lines = stripVTControlCharacters(screen).split('Ctrl-C ends')[0]?.split('\r\n') ?? []
  t.is(lines.length, 9, 'and the line of the cursor')
  t.true(screen.startsWith('\x1b[2K\x1b[?7l') && screen.includes('\x1b[?7h'), 'long lines are cut off')
  t.regex(lines[0] ?? '', /^NAME +ADDRESS/)
  t.regex(lines[1] ?? '', /^m9 .* dead /)
  t.is(lines[6], 'and 7 more')
})

onTerminal('watch members shows phi as it grows, without an event', async (t) => {
  // The threshold is so high that the silent member is never suspected.
  await using tc = await createTestCluster(2, { failureDetector: { threshold: 1e9, lines: false } })
  const { url = '' } = (await tc.clusters[0]?.listen({ port: 0 })) ?? {}
  const terminal = startOnTerminal(['watch', 'members'], { HEARSAY_HTTP: url }, 10)
  await terminal.shows('Ctrl-C ends')
  await tc.clusters[1]?.stop()
  const phis = () =>
    new Set(stripVTControlCharacters(terminal.printed()).match(/(?<=^m1 .* alive +)[\d.]+/gm))
  await until(() => phis().size >= 3)
  terminal.type('\x03')
  await terminal.ended
  t.false(terminal.printed().includes('hearsay:'))
})

onTerminal('watch members outlasts failed redraws, and exits when the member leaves', async (t) => {
  await using tc = await createTestCluster(1)
  const [member] = tc.clusters
  let requests = 0
  const authorize = ({ url = '' }) => !url.startsWith('/v1/members') || ++requests !== 2
  const { url = '' } = (await member?.listen({ port: 0, authorize })) ?? {}
  const terminal = startOnTerminal(['watch', 'members'], { HEARSAY_HTTP: url }, 10)
  await until(() => requests >= 4 || terminal.printed().includes('hearsay:'))
  await member?.leave()
  t.is(await terminal.ended, 1)
  t.regex(
    terminal.printed(),
    /not current: not authorized.*Ctrl-C ends.*hearsay: the member has stopped\r\n$/s,
  )
})

test('a live member with an overdue heartbeat is not green', (t) => {
  const tones = [null, 1, 15_000].map((phi) => statusCell({ liveness: 'alive', phi } as never)[1])
  t.deepEqual(tones, ['good', 'good', 'warn'])
})
