import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { MemberProcess } from '../support/member-process.mjs'
import { unix } from '../support/signals.ts'
import { until } from '../support/until.ts'

const instance = (t: ExecutionContext, env: NodeJS.ProcessEnv): Promise<MemberProcess> =>
  MemberProcess.forTest(t, new URL('./next.process.ts', import.meta.url), env)

/** Returns the configuration of a build that has these files. */
function build(t: ExecutionContext, ...files: string[]): { distDir: string } {
  const distDir = mkdtempSync(join(tmpdir(), 'hearsay-next-'))
  t.teardown(() => rmSync(distDir, { recursive: true }))
  mkdirSync(join(distDir, 'server'))
  for (const file of ['BUILD_ID', ...files]) writeFileSync(join(distDir, file), '')
  return { distDir }
}

test('a revalidation reaches every instance, including one that starts after its origin was killed', async (t) => {
  const a = await instance(t, { HEARSAY_BIND: '127.0.0.1:0' })
  t.is(await a.call('get', '/prices'), 'as built')
  const HEARSAY_SEEDS = await a.call<string>('address')
  const near = { HEARSAY_BIND: '127.0.0.1:0', HEARSAY_SEEDS }
  const b = await instance(t, near)
  t.is(await b.call('get', '/prices'), 'as built')
  await until(async () => (await a.call('members')) === 2)

  await a.call('revalidate', ['prices'])
  t.is(await a.call('get', '/prices'), null)
  await until(async () => (await b.call('get', '/prices')) === null)
  await b.call('set', '/prices', 'rendered anew', ['prices'])
  await b.call('revalidate', ['news', `long ${'ü'.repeat(300)}`], { expire: 60 })
  const heard = (): Promise<unknown[]> => a.call('heard')
  await until(async () => (await heard()).length === 3)
  t.deepEqual((await heard()).slice(1), [
    [['news'], { expire: 60 }],
    [[`long ${'ü'.repeat(300)}`], { expire: 60 }],
  ])

  t.deepEqual(await a.kill(), [null, 'SIGKILL'])
  const c = await instance(t, { ...near, HEARSAY_SEEDS: `${HEARSAY_SEEDS},${await b.call('address')}` })
  t.is(await c.call('get', '/prices'), null, 'the built page is older than the revalidation')
  t.is(await b.call('get', '/prices'), 'rendered anew')
  const built = { ...near, HEARSAY_SEEDS: await b.call<string>('address'), BUILT_AT: `${Date.now()}` }
  const newer = await instance(t, built)
  t.is(await newer.call('get', '/prices'), 'as built', 'a build that is newer than the revalidation stays')
  t.is((await newer.call<unknown[]>('heard')).length, 3)
  t.deepEqual(await c.kill('SIGTERM'), [null, 'SIGTERM'], 'it exits like a process without a cluster')
})

test("'use cache' receives a tag before any instance re-renders its static pages", async (t) => {
  const a = await instance(t, { HEARSAY_BIND: '127.0.0.1:0' })
  await a.call('get', '/')
  const b = await instance(t, {
    HEARSAY_BIND: '127.0.0.1:0',
    HEARSAY_SEEDS: await a.call<string>('address'),
  })
  await b.call('get', '/')
  await until(async () => (await a.call('members')) === 2)
  const count = 20
  for (let n = 0; n < count; n++) await a.call('revalidateAll', [`tag ${n}`])
  const known = (): Promise<boolean[]> => b.call('known')
  await until(async () => (await known()).length === count)
  t.deepEqual(await known(), Array(count).fill(true))
})

unix(
  'a member stays while Next.js drains requests after SIGTERM, and leaves when the process exits',
  async (t) => {
    const a = await instance(t, { HEARSAY_BIND: '127.0.0.1:0' })
    await a.call('get', '/')
    const HEARSAY_SEEDS = await a.call<string>('address')
    const b = await instance(t, {
      HEARSAY_BIND: '127.0.0.1:0',
      HEARSAY_NAME: 'b',
      HEARSAY_SEEDS,
      HANDLES_SIGTERM: '1',
    })
    await b.call('get', '/')
    const members = (): Promise<number> => a.call('members')
    await until(async () => (await members()) === 2)
    const asked = b.call('asked')
    const ended = b.kill('SIGTERM')
    await asked
    await b.call('revalidate', ['prices'])
    await until(async () => (await a.call('get', '/prices')) === null)
    t.is(await members(), 2)
    await b.call('exit')
    t.deepEqual(await ended, [0, null])
    await until(async () => (await members()) === 1)
    t.is(await a.call('liveness', 'b'), 'left')
  },
)

test('tags are shared over a cluster passed to setCluster(), and stay local without a cluster', async (t) => {
  const a = await instance(t, { HEARSAY_BIND: '127.0.0.1:0' })
  await a.call('get', '/')
  const b = await instance(t, { OWN_CLUSTER: await a.call<string>('address') })
  await b.call('revalidate', 'prices')
  await until(async () => (await a.call('get', '/prices')) === null)
  const later = await instance(t, { OWN_CLUSTER: await a.call<string>('address') })
  t.is(await later.call('get', '/prices'), null)
  const alone = await instance(t, {})
  await alone.call('revalidate', ['prices'])
  t.is(await alone.call('get', '/prices'), null)
  t.is(await alone.call('address'), undefined)
  const building = await instance(t, { HEARSAY_BIND: '127.0.0.1:0', NEXT_PHASE: 'phase-production-build' })
  await building.call('get', '/prices')
  t.is(await building.call('address'), undefined)
})

test('an instance without keys exits when it starts or gets a request, but not during a build', async (t) => {
  const keyless = { HEARSAY_BIND: '0.0.0.0:0' }
  const exited = { message: /ended with 1$/ }
  const config = build(t)
  const configured = await instance(t, keyless)
  await t.notThrowsAsync(configured.call('configure', 'phase-production-build', config))
  await t.throwsAsync(configured.call('configure', 'phase-production-server', config), exited)
  const manual = await instance(t, keyless)
  await t.throwsAsync(manual.call('get', '/prices'), exited)
  const standalone = instance(t, { ...keyless, __NEXT_PRIVATE_STANDALONE_CONFIG: JSON.stringify(config) })
  await t.throwsAsync(
    standalone.then((started) => started.call('heard')),
    exited,
  )
  const trusting = await instance(t, {
    ...keyless,
    HEARSAY_KEYS: 'none',
    __NEXT_PRIVATE_STANDALONE_CONFIG: JSON.stringify(config),
  })
  await trusting.call('configure', 'phase-production-server', config)
  t.is(await trusting.call('get', '/prices'), 'as built')
})

test('an instance with a misspelled variable or a size without seeds exits, unless it has its own cluster', async (t) => {
  for (const env of [{ HEARSAY_SEED: '127.0.0.1:1' }, { HEARSAY_BOOTSTRAP_EXPECT: '3' }]) {
    const lone = await instance(t, env)
    await t.throwsAsync(lone.call('get', '/prices'), { message: /ended with 1$/ })
  }
  const env = { HEARSAY_SEED: '127.0.0.1:1', __NEXT_PRIVATE_STANDALONE_CONFIG: '{}' }
  const own = await instance(t, { ...env, OWN_CLUSTER: env.HEARSAY_SEED })
  await own.call('configure', 'phase-production-server')
  t.is(await own.call('get', '/prices'), 'as built')
})

test('an instance with seeds in its environment can get its key from instrumentation.js or its own handler', async (t) => {
  const config = build(t, 'server/instrumentation.js')
  const env = { HEARSAY_SEEDS: '127.0.0.1:1', __NEXT_PRIVATE_STANDALONE_CONFIG: JSON.stringify(config) }
  const own = await instance(t, env)
  await own.call('configure', 'phase-production-server', config)
  await own.call('configure', 'phase-production-server', {
    ...build(t),
    cacheHandlers: { default: 'own.js' },
  })
  await own.call('register', { keys: [Buffer.alloc(32, 7).toString('base64')] })
  t.is(await own.call('get', '/prices'), 'as built')
  const keyless = await instance(t, env)
  await t.throwsAsync(keyless.call('get', '/prices'), { message: /ended with 1$/ })
})

const pm2Worker = (number: number): NodeJS.ProcessEnv => ({ instance_var: 'NUMBER', NUMBER: `${number}` })

test("PM2's second instance exits at its first request if nothing configures its member", async (t) => {
  for (const call of ['get', 'refreshTags']) {
    const worker = await instance(t, pm2Worker(1))
    await t.throwsAsync(worker.call(call, '/prices'), { message: /ended with 1$/ })
  }
})

test("PM2's first instance, a build, and a worker with a port or its own cluster do not exit", async (t) => {
  for (const [env, ...setUp] of [
    [pm2Worker(0)],
    [{ NEXT_PHASE: 'phase-production-build' }],
    [{ HEARSAY_BIND: '127.0.0.1:0' }],
    [{}, 'register', { bind: '127.0.0.1:0' }],
    [{}, 'createHandler'],
  ] as const) {
    const worker = await instance(t, { ...pm2Worker(1), ...env })
    if (setUp[0] !== undefined) await worker.call(setUp[0], setUp[1])
    t.is(await worker.call('get', '/prices'), 'as built')
  }
})
