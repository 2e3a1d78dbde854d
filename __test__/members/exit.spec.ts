import { once } from 'node:events'
import test from 'ava'
import { Cluster, type ClusterOptions } from '../../ts/index.ts'
import { faults } from '../../ts/testing.ts'
import { type ChildOptions, child } from '../support/child.ts'
import { staggerTests } from '../support/stagger.ts'
import { PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'

const ends = test.macro(async (t, script: string, stdout: string) => {
  const ended = await child(script)
  t.is(ended.stderr, '')
  t.is(ended.code, 0)
  t.is(ended.stdout, stdout)
})

staggerTests()

test(
  'the process exits after stop()',
  ends,
  `const c = await Cluster.start(); await c.stop(); console.log('stopped')`,
  'stopped\n',
)
test(
  'the process exits after leave()',
  ends,
  `const c = await Cluster.start(); await c.leave(); console.log('left')`,
  'left\n',
)
test(
  'the process exits after unref()',
  ends,
  `const c = await Cluster.start(); c.unref(); console.log('up')`,
  'up\n',
)
test(
  'process.exit() is clean while a member runs',
  ends,
  `await Cluster.start(); console.log('up'); process.exit(0)`,
  'up\n',
)
test(
  'process.exit() is clean while a member starts',
  ends,
  `Cluster.start({ seeds: ['127.0.0.1:9'] }); setTimeout(() => process.exit(0), 20)`,
  '',
)
test(
  'the process exits after a failed start',
  ends,
  `await Cluster.start({ bind: '192.0.2.1:0', keys: ['none'] }).catch((e) => console.log(e.code))`,
  'ERR_HEARSAY_BIND\n',
)
test(
  'the process exits after an aborted start',
  ends,
  `const s = new AbortController(); const p = Cluster.start({ seeds: ['127.0.0.1:9'], signal: s.signal }); s.abort(); await p.catch((e) => console.log(e.name))`,
  'AbortError\n',
)
test(
  'the process exits after twenty members stop concurrently',
  ends,
  `const all = await Promise.all(Array.from({ length: 20 }, () => Cluster.start())); await Promise.all(all.map((c) => c.stop())); console.log('stopped')`,
  'stopped\n',
)

/** Runs `script` in a child whose member `c` has joined `server`. */
const beside = (server: Cluster, script: string, options: ClusterOptions = {}, childOptions?: ChildOptions) =>
  child(
    `const c = await Cluster.start(${JSON.stringify({ seeds: [server.self.address], ...options })})
    await c.ready({ members: 2, timeoutMs: 60_000 })
    ${script}`,
    childOptions,
  )

test('process.exit(0) leaves after the exit listeners, which run once', async (t) => {
  await using server = await Cluster.start()
  const left = once(server, 'memberLeft')
  const { code, stdout, stderr } = await beside(
    server,
    `process.on('exit', () => { c.state.set('last', c.state.get('first')); console.log('listener') })
    c.state.set('first', 1)
    process.exit(0)`,
  )
  t.deepEqual({ code, stdout }, { code: 0, stdout: 'listener\n' }, stderr)
  await left
  t.is(server.state.get('last'), 1)
})

/** Starts a member `c` whose confirmed write no seed has, so that its leave is visible as a warning and an exit code. */
const STRANDED = `const c = await Cluster.start({ seeds: ['127.0.0.1:9'], joinTimeoutMs: 100 })
  await c.state.setAndSpread('row', 1)`
const onExit = (action: string, add = 'on') =>
  `process.${add}('exit', () => { console.log('listener'); ${action} })`

for (const [title, lines, expected] of [
  ['an earlier listener exits', [onExit('process.exit()'), STRANDED], 1],
  ['a later listener exits', [STRANDED, onExit('process.exit()')], 1],
  ['a listener throws', [STRANDED, onExit('throw new Error()', 'prependListener')], 1],
  ['a listener exits before that of unref()', [onExit('process.exit()'), STRANDED, 'c.unref()'], 1],
  ['a listener exits with 0 after that of unref()', [STRANDED, 'c.unref()', onExit('process.exit(0)')], 1],
  ['a listener exits with 3 after unref()', [onExit('process.exit(3)'), STRANDED, 'c.unref()'], 3],
] as const) {
  test(`process.exit(0) leaves and reports lost writes if ${title}`, async (t) => {
    const { code, stdout, stderr } = await child([...lines, 'process.exit(0)'].join('\n'))
    t.deepEqual({ code, stdout }, { code: expected, stdout: 'listener\n' }, stderr)
    t.is(stderr.match(/exiting with confirmed writes/g)?.length, 1)
  })
}

test('an exit listener that exits with another code counts as a crash', async (t) => {
  const { code, stderr } = await child([STRANDED, onExit('process.exit(3)'), 'process.exit(0)'].join('\n'))
  t.is(code, 3)
  t.notRegex(stderr, /exiting with confirmed writes/)
})

for (const listener of ['', `process.on('exit', () => process.exit())`]) {
  test(`signal-exit's callbacks run once before the leave${listener && ', also if a listener exits'}`, async (t) => {
    await using server = await Cluster.start()
    const left = once(server, 'memberLeft')
    // signal-exit replaces `process.reallyExit` at its first callback and after its last.
    const { code, stdout, stderr } = await beside(
      server,
      `import { onExit } from 'signal-exit'
      onExit(() => {})()
      onExit(() => { c.state.set('last', 1); console.log('callback') })
      ${listener}
      process.exit(0)`,
    )
    t.deepEqual({ code, stdout }, { code: 0, stdout: 'callback\n' }, stderr)
    await left
    t.is(server.state.get('last'), 1)
  })
}

test('process.exit(0) waits while a peer keeps acknowledging a bulk write', async (t) => {
  await using server = await Cluster.start()
  // At this rate, the values take 2 s.
  const { code, stderr } = await beside(
    server,
    `for (let row = 0; row < 20; row++) c.state.set('row/' + row, 'x'.repeat(20_000))
    process.exit(0)`,
    { bandwidth: { bytesPerSecondMax: 200_000 } },
  )
  t.deepEqual({ code, stderr, keys: server.state.size }, { code: 0, stderr: '', keys: 20 })
})

test('process.exit(0) reports the writes that an unreachable peer has not acknowledged', async (t) => {
  await using server = await Cluster.start({ profile: 'local', logger: {} })
  server.respond('cut', (address) => faults(server).cut([String(address)]))
  const { code, stderr } = await beside(
    server,
    `await c.request('${server.self.name}', 'cut', c.self.address, { timeoutMs: 2_500 }).catch(() => {})
    c.state.set('late', 1)
    process.exit(0)`,
    { profile: 'local' },
  )
  t.is(code, 0)
  t.regex(stderr, /acknowledged all writes: 1 may be lost/)
})

test('process.exit(0) leaves without waiting for a responder, which can no longer finish', async (t) => {
  await using server = await Cluster.start({ logger: {} })
  server.subscribe('ready', (name) => server.request(String(name), 'exit', null, PATIENT).catch(() => {}))
  const { code } = await beside(
    server,
    `c.respond('exit', () => new Promise(() => process.stdout.write('exiting', () => process.exit(0))))
    c.broadcast('ready', c.self.name)`,
    { name: 'script' },
    // Less than the leave's limit.
    { aliveMs: 15_000 },
  )
  t.is(code, 0)
  await until(() => server.member('script')?.liveness === 'left')
})

test('another exit code counts as a crash', async (t) => {
  await using server = await Cluster.start({ logger: {} })
  const died = once(server, 'memberDied')
  const { code } = await beside(server, 'process.exit(3)')
  t.is(code, 3)
  await died
})

test('a running member keeps the process alive', async (t) => {
  const ended = await child(`await Cluster.start(); console.log('up')`, { aliveMs: 2_000 })
  t.is(ended.signal, 'SIGKILL')
  t.is(ended.stdout, 'up\n')
})

test('an error thrown by a listener is rethrown after the rest of the event batch', async (t) => {
  const ended = await child(`
    const a = await Cluster.start({ name: 'a' })
    const b = await Cluster.start({ name: 'b', seeds: [a.self.address] })
    const c = await Cluster.start({ name: 'c', seeds: [a.self.address] })
    await c.waitFor({ members: 3 })
    const seen = []
    process.on('uncaughtException', (error) => {
      seen.push(error.message)
      if (seen.filter((text) => text.startsWith('boom')).length < 2) return
      console.log(seen.join())
      console.log(c.size)
      Promise.all([a, b, c].map((x) => x.stop()))
    })
    c.on('memberJoined', ({ name }) => { if (name !== 'c') { seen.push(name); throw new Error('boom ' + name) } })
  `)
  t.is(ended.code, 0, ended.stderr)
  const [seen = '', size] = ended.stdout.trim().split('\n')
  t.deepEqual(seen.split(',').sort(), ['a', 'b', 'boom a', 'boom b'])
  t.is(size, '3', 'the cluster stays whole')
})

test('an error event without a listener is logged instead of thrown', async (t) => {
  const ended = await child(`
    const logger = { error: (_, message) => { console.log('logged:', message); setImmediate(() => c.stop()) } }
    const codec = { encode: (v) => Buffer.from(v), decode: () => { throw new Error('broken') } }
    const c = await Cluster.start({ codec, logger })
    await new Promise(setImmediate)
    const changes = c.state.watch()
    c.state.set('k', 'v')
    changes.next()
  `)
  t.is(ended.stderr, '')
  t.is(ended.stdout, "logged: the value of 'k' cannot be decoded: broken\n")
})

const isUnix = process.platform !== 'win32'

;(isUnix ? test : test.skip)(
  'running out of file descriptors is reported as ERR_HEARSAY_SYSTEM',
  async (t) => {
    const { code, stdout, stderr } = await child(
      `import { closeSync, openSync } from 'node:fs'
    const member = await Cluster.start({ logger: {} })
    // Load the lazy modules first, because loading them needs file descriptors.
    await (await member.listen({ port: 0 })).close()
    const files = []
    for (;;) {
      try {
        files.push(openSync('/dev/null'))
      } catch {
        break
      }
    }
    const codes = new Set()
    const attempt = (call) => call.then((started) => started.close?.() ?? started.stop(), (error) => codes.add(error.code))
    await attempt(member.listen({ port: 0 }))
    for (let free = 1; free <= 12; free++) {
      await attempt(Cluster.start({ logger: {}, cluster: 'other' }))
      closeSync(files.pop())
    }
    for (const file of files) closeSync(file)
    console.log([...codes].join())
    await member.stop()`,
      { filesMax: 256 },
    )
    t.is(stderr, '')
    t.is(stdout.trim(), 'ERR_HEARSAY_SYSTEM')
    t.is(code, 0)
  },
)

test('stopped members leave no process-wide listener, which would keep a Jest test file in memory', async (t) => {
  const { stdout, stderr } = await child(`
    import { hasSubscribers } from 'node:diagnostics_channel'
    import { lazyCluster } from './ts/index.ts'
    import { cache, nextUseCacheHandler } from './ts/cache/index.ts'
    const listeners = () => process.eventNames().flatMap((name) => process.listeners(name)).length
    const channels = () => ['net.server.socket', 'http.server.request.start'].filter(hasSubscribers).length
    const lazy = lazyCluster()
    const before = listeners()
    const { reallyExit } = process
    const cluster = await Cluster.start()
    await nextUseCacheHandler(async () => ({ cluster, pages: cache(cluster, 'pages') })).getExpiration([])
    await Cluster.start({ bind: 'invalid' }).catch(() => {})
    await Cluster.start({ signal: AbortSignal.abort() }).catch(() => {})
    await lazy()
    await cluster.stop()
    console.log(channels())
    await lazy.leave()
    console.log(channels(), listeners() - before, process.reallyExit === reallyExit)`)
  t.is(stdout, '2\n0 0 true\n', stderr)
})
