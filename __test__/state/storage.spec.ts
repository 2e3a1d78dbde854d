import { cp, mkdtemp, readFile, rename, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import anyTest, { type TestFn } from 'ava'
import { reasonOf } from '../../ts/common/reasons.ts'
import { Cluster, type ClusterOptions, HearsayError } from '../../ts/index.ts'
import { retryAfterPortTakeOver } from '../../ts/members/port-sharing.ts'
import { checkClusterOptions } from '../../ts/options/check.ts'
import { child } from '../support/child.ts'
import { freeAddress, freePort } from '../support/ports.mjs'
import { staggerTests } from '../support/stagger.ts'
import { makeSteady } from '../support/steady.ts'
import { until } from '../support/until.ts'

const test = anyTest as TestFn<{ directory: string; clusters: Cluster[] }>

staggerTests()

test.beforeEach(async (t) => {
  t.context = { directory: await mkdtemp(join(tmpdir(), 'hearsay-test-')), clusters: [] }
})

test.afterEach.always(async (t) => {
  await Promise.all(t.context.clusters.map((cluster) => cluster.stop()))
  await rm(t.context.directory, { recursive: true, force: true })
})

type Context = { context: { directory: string; clusters: Cluster[] } }

async function start(t: Context, name: string, options: ClusterOptions = {}): Promise<Cluster> {
  const storage = { path: join(t.context.directory, name) }
  const cluster = makeSteady(await Cluster.start({ name, storage, ...options }))
  t.context.clusters.push(cluster)
  return cluster
}

function refused(path: string): { instanceOf: typeof HearsayError; code: string; message: RegExp } {
  const escaped = path.replaceAll(/[.*+?^${}()|[\]\\]/g, '\\$&')
  return { instanceOf: HearsayError, code: 'ERR_HEARSAY_STORAGE', message: new RegExp(escaped) }
}

test('a member restarts with its state and a higher generation', async (t) => {
  const first = await start(t, 'a')
  first.state.set('kept', { n: 1 })
  first.state.set('gone', 'x')
  first.state.delete('gone')
  first.state.set('short', 'x', { ttlMs: 50 })
  const expiresAt = Date.now() + 50
  await first.state.flush()
  t.true(first.metrics().storage.batches > 0)
  const { generation, id } = first.self
  const version = first.state.set('kept', { n: 2 }).version
  // stop() also saves writes that were not flushed.
  await first.stop()
  await until(() => Date.now() > expiresAt + 1)
  const second = await start(t, 'a')
  t.deepEqual(second.state.entries(), [['kept', { n: 2 }]])
  t.true(second.self.generation > generation)
  t.not(second.self.id, id)
  t.true(second.state.set('kept', { n: 3 }).version > version)
  await second.leave()
  const third = await start(t, 'a')
  t.deepEqual(third.state.get('kept'), { n: 3 })
  t.true(third.self.generation > second.self.generation)
})

test('a fully restarted cluster recovers its state and its members without seeds', async (t) => {
  const names = ['member-a', 'member-b', 'member-c', 'member-d']
  const binds = await Promise.all(names.map(async () => `127.0.0.1:${await freePort()}`))
  const each = (make: (name: string, i: number) => ClusterOptions): Promise<Cluster[]> =>
    Promise.all(names.map((name, i) => start(t, name, { bind: binds[i], ...make(name, i) })))
  const first = await each((_, i) => (i === 0 ? {} : { seeds: [binds[0] as string] }))
  await Promise.all(first.map((cluster) => cluster.waitFor({ members: 4 })))
  // Members are saved periodically, not by flush(). Wait before writing keys, which also carry member names.
  for (const name of names) {
    const file = join(t.context.directory, name, 'hearsay.log')
    await until(async () => {
      const saved = await readFile(file)
      return names.every((peer) => peer === name || saved.includes(peer))
    })
  }
  for (const [i, cluster] of first.entries()) cluster.state.set(`of/${i}`, 'x'.repeat(i * 1_000))
  await until(() => first.every((cluster) => cluster.state.size === 4))
  await Promise.all(first.map((cluster) => cluster.state.flush()))
  await Promise.all(first.map((cluster) => cluster.stop()))
  const second = await each(() => ({}))
  await Promise.all(second.map((cluster) => cluster.waitFor({ members: 4 })))
  await until(() => second.every((cluster) => cluster.root() === second[0]?.root()))
  for (const cluster of second) {
    t.deepEqual(cluster.state.keys(), ['of/0', 'of/1', 'of/2', 'of/3'])
    t.is((cluster.state.get('of/3') as string).length, 3_000)
  }
})

test('a copy of a directory joins a cluster only through its seeds', async (t) => {
  const { directory } = t.context
  const original = await start(t, 'original')
  const b = await start(t, 'b', { seeds: [original.self.address] })
  await until(async () => (await readFile(join(directory, 'b', 'hearsay.log'))).includes('original'))
  original.state.set('key', 1)
  await until(() => b.state.has('key'))
  await b.leave()
  for (const name of ['copy', 'moved'])
    await cp(join(directory, 'b'), join(directory, name), { recursive: true })
  original.state.set('key', 2)
  const seeded = { seeds: [original.self.address] }
  const starts = [
    ['copy', {}, 1],
    ['copy', {}, 1],
    ['moved', seeded, 2],
    ['b', {}, 2],
  ] as const
  for (const [name, options, expected] of starts) {
    const member = await start(t, name, options)
    await member.ready({ timeoutMs: 60_000 })
    t.is(member.state.get('key'), expected, name)
    await member.leave()
  }
})

test('a restarted member receives the writes and deletes that it missed', async (t) => {
  const a = await start(t, 'a')
  const b = await start(t, 'b', { seeds: [a.self.address] })
  for (let i = 0; i < 50; i++) a.state.set(`k${i}`, i)
  await until(() => b.state.size === 50)
  await b.state.flush()
  await b.leave()
  a.state.delete('k7')
  a.state.set('k8', 'changed')
  const again = await start(t, 'b', { seeds: [a.self.address] })
  await until(() => again.state.get('k8') === 'changed' && !again.state.has('k7'))
  t.is(again.state.size, 49)
  await until(() => again.root() === a.root())
  t.false(a.state.has('k7'), 'the delete stays')
})

test('writes of a process that overlapped with its predecessor on one path survive the next restart', async (t) => {
  const bind = `127.0.0.1:${await freePort()}`
  const options = { bind, seeds: [bind], storage: { path: join(t.context.directory, 'api') } }
  const old = await start(t, 'api', options)
  old.state.set('version', 1)
  await old.state.flush()
  const next = await start(t, 'api', options)
  await old.leave()
  next.state.set('version', 2)
  await next.state.flush()
  await next.leave()
  const last = await start(t, 'api', options)
  t.is(last.state.get('version'), 2)
})

test('a replacement starts although it gets the port before the process that has its directory', async (t) => {
  // Without liveness connections, a process notices the free port only after up to 2 s.
  const options = { bind: await freeAddress(), failureDetector: { lines: false } }
  const path = join(t.context.directory, 'api', '2')
  const owner = await start(t, 'owner', { ...options, storage: { path } })
  const running = await start(t, 'api', options)
  running.state.set('kept', true)
  await owner.stop()
  const replacement = await start(t, 'api', options)
  await until(() => replacement.state.has('kept'))
  t.regex(replacement.self.name, /^api-[0-9a-f]{8}$/)
})

test('start() rejects a directory that a member with another fixed port uses', async (t) => {
  await start(t, 'api', { bind: await freeAddress() })
  await t.throwsAsync(start(t, 'api', { bind: await freeAddress() }), { message: /in use/ })
})

test('a start is not repeated for a locked directory that processes with one port have never shared', async (t) => {
  await start(t, 'api')
  const options = { bind: await freeAddress(), storage: { path: join(t.context.directory, 'api') } }
  let attempts = 0
  const started = retryAfterPortTakeOver(checkClusterOptions(options), () => {
    attempts++
    return start(t, 'api')
  })
  t.deepEqual(reasonOf(await t.throwsAsync(started, { message: /in use/ })), { is: 'directory-locked' })
  t.is(attempts, 1)
})

test('start() rejects a store that is in use, damaged or from another cluster, and leaves it intact', async (t) => {
  const a = await start(t, 'a')
  a.state.set('k', 'v')
  await a.state.flush()
  const path = join(t.context.directory, 'a')
  await t.throwsAsync(start(t, 'b', { storage: { path } }), refused(path))
  await t.throwsAsync(start(t, 'b', { storage: { path } }), { message: /in use/ })
  t.is(a.state.get('k'), 'v')
  const other = await child(
    `await Cluster.start({ storage: { path: ${JSON.stringify(path)} } }).catch((e) => console.log(e.code, e.message))`,
  )
  t.regex(other.stdout, /^ERR_HEARSAY_STORAGE .*in use by another member or process/)
  await a.stop()
  await t.throwsAsync(start(t, 'a', { cluster: 'other' }), { message: /belongs to cluster '', not 'other'/ })
  const file = join(path, 'hearsay.log')
  const whole = await readFile(file)
  await writeFile(file, 'not a store')
  await t.throwsAsync(start(t, 'a'), refused(file))
  t.is(String(await readFile(file)), 'not a store')
  await writeFile(file, whole.subarray(0, whole.length / 2))
  await t.throwsAsync(start(t, 'a'), refused(file))
  await writeFile(file, whole)
  const again = await start(t, 'a')
  t.is(again.state.get('k'), 'v')
})

test('start() rejects a storage path that cannot be a directory', async (t) => {
  const file = join(t.context.directory, 'file')
  await writeFile(file, '')
  await t.throwsAsync(start(t, 'a', { storage: { path: join(file, 'below') } }), refused(file))
})

test('flush() rejects without storage, on abort and after stop', async (t) => {
  const plain = await Cluster.start()
  t.context.clusters.push(plain)
  await t.throwsAsync(plain.state.flush(), { code: 'ERR_HEARSAY_STORAGE', message: /without it/ })
  const a = await start(t, 'a')
  await t.throwsAsync(a.state.flush({ signal: AbortSignal.abort() }), { name: 'AbortError' })
  await t.throwsAsync(a.state.flush({ timeoutMs: -1 }), { code: 'ERR_HEARSAY_OPTION' })
  await a.state.flush({ timeoutMs: 30_000, signal: new AbortController().signal })
  await a.stop()
  await t.throwsAsync(a.state.flush(), { code: 'ERR_HEARSAY_STOPPED' })
})

const withUlimit = process.platform === 'linux' ? test : test.skip
withUlimit(
  'a full disk causes one error event, keeps the member running and loses no saved data',
  async (t) => {
    const path = join(t.context.directory, 'full')
    const script = `
    const c = await Cluster.start({ name: 'full', storage: { path: ${JSON.stringify(path)} } })
    const errors = []
    c.on('error', (error) => errors.push(error.code))
    let saved = -1
    let code
    for (let n = 0; n < 400 && code === undefined; n++) {
      c.state.set('k' + n, String(n).padEnd(20_000, 'x'))
      try { await c.state.flush({ timeoutMs: 30_000 }); saved = n } catch (e) { code = e.code }
    }
    c.state.set('after', 1)
    // Retries of the failed save must not emit further errors.
    while (code !== undefined && c.metrics().storage.failures < 3) await new Promise((resolve) => setTimeout(resolve, 50))
    const { healthy, problems: found } = c.health()
    const problems = found.map((problem) => problem.code)
    const held = c.state.size
    await c.stop()
    console.log(JSON.stringify({ code, errors, saved, healthy, problems, held }))
  `
    const ended = await child(script, { fileBlocksMax: 8_192 })
    t.is(ended.code, 0, ended.stderr)
    const { code, errors, saved, healthy, problems, held } = JSON.parse(ended.stdout)
    t.is(code, 'ERR_HEARSAY_STORAGE')
    t.deepEqual(errors, ['ERR_HEARSAY_STORAGE'])
    t.true(saved > 5, `${saved}`)
    t.false(healthy)
    t.deepEqual(problems, ['storage-failing'])
    t.is(held, saved + 3)
    const again = await start(t, 'full')
    for (let n = 0; n <= saved; n++) t.is((again.state.get(`k${n}`) as string | undefined)?.length, 20_000)
  },
)

// On Windows, chmod does not protect a directory.
const withModes = process.platform === 'win32' ? test.skip : test
withModes('start() rejects a storage directory that is not writable', async (t) => {
  if (process.getuid?.() !== 0 || process.platform !== 'linux') {
    const { chmod, mkdir } = await import('node:fs/promises')
    const path = join(t.context.directory, 'locked')
    await mkdir(path)
    await chmod(path, 0o500)
    await t.throwsAsync(start(t, 'a', { storage: { path } }), refused(path))
    return
  }
  // Root ignores permissions, so use a directory that the kernel does not let it create.
  await t.throwsAsync(start(t, 'a', { storage: { path: '/proc/hearsay' } }), refused('/proc/hearsay'))
})

// Windows cannot rename an open file.
const renamingOpenFiles = process.platform === 'win32' ? test.skip : test
renamingOpenFiles('leave() saves writes that failed earlier, if the disk has recovered', async (t) => {
  const first = await start(t, 'a', { logger: {} })
  const [file, away] = [join(t.context.directory, 'a', 'hearsay.log'), join(t.context.directory, 'away')]
  await rename(file, away)
  first.state.set('kept', 1)
  await t.throwsAsync(first.state.flush(), refused(file))
  await rename(away, file)
  first.state.set('later', 2)
  await first.leave()
  const second = await start(t, 'a')
  t.deepEqual(second.state.entries(), [
    ['kept', 1],
    ['later', 2],
  ])
})

renamingOpenFiles('a member that stops with unsaved writes logs the number of affected keys', async (t) => {
  const warnings: object[] = []
  const warn = (fields: object, message: string): void => {
    if (message === 'stopped before all writes were saved') warnings.push(fields)
  }
  const a = await start(t, 'a', { logger: { warn } })
  const file = join(t.context.directory, 'a', 'hearsay.log')
  a.state.set('saved', 1)
  await a.state.flush()
  await rename(file, join(t.context.directory, 'away'))
  for (const key of ['x', 'y', 'x', 'z']) a.state.set(key, 1)
  await t.throwsAsync(a.state.flush(), refused(file))
  await t.throwsAsync(a.leave(), { code: 'ERR_HEARSAY_STORAGE' })
  t.like(warnings, [{ changes: 3 }])
})

/** A script that writes `count` keys to the directory of the member `a`, and exits without a call of `leave`. */
const importScript = (t: Context, count: number, last = ''): string => `
  const storage = { path: ${JSON.stringify(join(t.context.directory, 'a'))} }
  const cluster = (await Cluster.start({ name: 'a', storage })).unref()
  for (let i = 0; i < ${count}; i++) cluster.state.set('product/' + i, 'x'.repeat(900_000))
  ${last}`

for (const last of ['', 'void cluster.stop(); process.exit(0)']) {
  test(`a script with unref() saves all its writes at exit${last && ', also during a stop'}`, async (t) => {
    // Node.js takes a while to exit, so the last listener ends the process.
    const script = importScript(t, 10, `process.on('exit', (code) => process.reallyExit(code)); ${last}`)
    const { code, stderr } = await child(script)
    t.deepEqual({ code, stderr }, { code: 0, stderr: '' })
    t.is((await start(t, 'a')).state.size, 10)
  })
}

renamingOpenFiles('a script with unref() fails if the disk rejects its last writes', async (t) => {
  const { code, stderr } = await child(
    importScript(
      t,
      1,
      `;(await import('node:fs')).renameSync(storage.path + '/hearsay.log', storage.path + '/away')
    cluster.state.set('last', 1)`,
    ),
  )
  t.regex(stderr, /stopped before all writes were saved: \d+ are not on disk/)
  t.is(code, 1)
})

renamingOpenFiles('leave() rejects if writes were not saved, but shutdown() does not', async (t) => {
  const { code, stdout, stderr } = await child(`
    import { renameSync, rmSync } from 'node:fs'
    const breakDisk = (path) => renameSync(path + '/hearsay.log', path + '/away')
    const remove = (path) => rmSync(path, { recursive: true, maxRetries: 5 })
    async function run(name, beforeWrite, finish = (cluster) => cluster.leave()) {
      const path = ${JSON.stringify(t.context.directory)} + '/' + name
      const cluster = await Cluster.start({ storage: { path } })
      beforeWrite(path)
      cluster.state.set('last', 1)
      await finish(cluster).catch(({ code }) => console.log(name, code))
      await cluster.leave()
    }
    await run('healthy', () => {})
    await run('script', breakDisk)
    await run('removed', remove)
    await run('shutdown', breakDisk, (cluster) => cluster.shutdown({ delayMs: 0 }))
    process.once('SIGTERM', () => {})
    await run('service', breakDisk)`)
  t.deepEqual(
    { code, stdout },
    { code: 0, stdout: 'script ERR_HEARSAY_STORAGE\nservice ERR_HEARSAY_STORAGE\n' },
    stderr,
  )
})

renamingOpenFiles('a script with unref() that has removed its directory exits with 0', async (t) => {
  const remove = `(await import('node:fs')).rmSync(storage.path, { recursive: true, maxRetries: 5 })`
  const { code, stderr } = await child(importScript(t, 1, `;${remove}; cluster.state.set('last', 1)`))
  t.is(code, 0, stderr)
})
