import test, { type ExecutionContext } from 'ava'
import { MemberProcess } from '../support/member-process.mjs'
import { unix } from '../support/signals.js'
import { until } from '../support/until.js'

const instance = (t: ExecutionContext, env: NodeJS.ProcessEnv): Promise<MemberProcess> =>
  MemberProcess.forTest(t, new URL('./next.process.ts', import.meta.url), env)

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
  const configured = await instance(t, keyless)
  await t.notThrowsAsync(configured.call('configure', 'phase-production-build'))
  await t.throwsAsync(configured.call('configure', 'phase-production-server'), exited)
  const manual = await instance(t, keyless)
  await t.throwsAsync(manual.call('get', '/prices'), exited)
  const standalone = instance(t, { ...keyless, __NEXT_PRIVATE_STANDALONE_CONFIG: '{}' })
  await t.throwsAsync(
    standalone.then((started) => started.call('heard')),
    exited,
  )
  const trusting = await instance(t, {
    ...keyless,
    HEARSAY_KEYS: 'none',
    __NEXT_PRIVATE_STANDALONE_CONFIG: '{}',
  })
  await trusting.call('configure', 'phase-production-server')
  t.is(await trusting.call('get', '/prices'), 'as built')
})
