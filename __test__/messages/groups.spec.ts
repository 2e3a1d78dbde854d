import test from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { internalsOf } from '../../ts/internals.ts'
import type { TestCluster } from '../../ts/testing.ts'
import { gate } from '../support/gate.ts'
import { slowClock } from '../support/slow-clock.ts'
import { createSteadyCluster, DEFAULT_DETECTION, PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'

test('queued requests do not run after the member has stopped', async (t) => {
  await using tc = await createSteadyCluster(2, DEFAULT_DETECTION)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const runs: string[] = []
  let finish = (): void => {}
  const respond = (payload: unknown): Promise<void> => {
    runs.push(String(payload))
    return new Promise((resolve) => {
      finish = resolve
    })
  }
  b.respond('job', respond, { concurrency: 1 })
  const ask = (payload: string) =>
    t.throwsAsync(a.request(b.self.name, 'job', payload, { timeoutMs: 60_000 }))
  const first = ask('first')
  await until(() => runs.length >= 1)
  const second = ask('second')
  // A third request is rejected, which shows that the second one is queued.
  await t.throwsAsync(a.request(b.self.name, 'job', 'third'), { code: 'ERR_HEARSAY_BUSY' })
  await b.stop()
  finish()
  await Promise.all([first, second])
  await new Promise(setImmediate)
  t.deepEqual(runs, ['first'])
})

test('a request by tags goes to a matching member, waits while all are busy, and explains a timeout', async (t) => {
  await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  await Promise.all([b.updateTags({ role: 'pdf' }), c.updateTags({ role: 'pdf' })])
  await tc.converged()
  const finish: (() => void)[] = []
  const begun: unknown[] = []
  const slow = (from: string) => (n: unknown) => {
    begun.push(n)
    return new Promise((resolve) => finish.push(() => resolve([from, n])))
  }
  b.respond('render', slow('m1'), { concurrency: 1, queueMax: 0 })
  const pdf = { tags: { role: 'pdf' } }
  // m2 has no responder yet, so both requests go to m1 in turn.
  const first = a.request(pdf, 'render', 1, { timeoutMs: 60_000 })
  await until(() => begun.length >= 1)
  const received = (): number => b.metrics().talk.requestsReceived
  const before = received()
  const second = a.request(pdf, 'render', 3, { timeoutMs: 60_000 })
  // A second attempt shows that the first was rejected.
  await until(() => received() >= before + 2)
  finish[0]?.()
  t.deepEqual(await first, ['m1', 1])
  await until(() => begun.length >= 2)
  c.respond('render', (n) => ['m2', n])
  t.deepEqual(await a.request(pdf, 'render', 4, { timeoutMs: 60_000 }), ['m2', 4])
  finish[1]?.()
  t.deepEqual(await second, ['m1', 3])
  t.deepEqual(begun, [1, 3])
  t.like(await t.throwsAsync(a.request({ tags: { role: 'none' } }, 'render', 5, { timeoutMs: 20 })), {
    code: 'ERR_HEARSAY_BUSY',
    message: 'no member accepted the request within 20 ms: no member has the tags role=none',
  })
  c.respond('fails', () => Promise.reject(new Error('no paper')))
  t.like(await t.throwsAsync(a.request(pdf, 'fails', 5, PATIENT)), {
    code: 'ERR_HEARSAY_RESPONDER',
    mayHaveRun: true,
  })
  await t.throwsAsync(a.request('m1', 'render', 5, { idempotent: true }), { code: 'ERR_HEARSAY_OPTION' })
  await t.throwsAsync(a.request({ tag: {} } as never, 'render', 5), { code: 'ERR_HEARSAY_OPTION' })
  t.throws(() => c.respond('x', () => 1, { concurrency: 0 }), { code: 'ERR_HEARSAY_OPTION' })
  const waits = t.throwsAsync(a.request({ tags: { role: 'none' } }, 'render', 6, { timeoutMs: 60_000 }))
  await a.stop()
  t.like(await waits, { code: 'ERR_HEARSAY_STOPPED', mayHaveRun: false })
})

test.serial(
  'a request that busy members reject until its timeout fails as busy, and has not run',
  async (t) => {
    await using tc = await createSteadyCluster(2)
    const [a, b] = tc.clusters as [Cluster, Cluster]
    await b.updateTags({ role: 'pdf' })
    await tc.converged()
    const runs: unknown[] = []
    const finish = gate()
    const render = (n: unknown): Promise<void> => {
      runs.push(n)
      return finish.opened
    }
    b.respond('render', render, { concurrency: 1, queueMax: 0 })
    const pdf = { tags: { role: 'pdf' } }
    const first = a.request(pdf, 'render', 1, PATIENT)
    await until(() => runs.length >= 1)
    const skipMinute = slowClock(t)
    const received = (): number => b.metrics().talk.requestsReceived
    const before = received()
    const second = t.throwsAsync(a.request(pdf, 'render', 2, PATIENT))
    await until(() => received() >= before + 2)
    skipMinute()
    const busy = { code: 'ERR_HEARSAY_BUSY', mayHaveRun: false }
    t.like(await second, { ...busy, cause: busy })
    finish.open()
    await first
    t.deepEqual(runs, [1])
  },
)

/**
 * Sets up a caller and two members tagged `role=worker`. The first worker blocks `long` requests until
 * `release` is called.
 */
async function workers(tc: TestCluster, slots: { concurrency: number; queueMax: number }) {
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  let release = (): void => {}
  const released = new Promise<void>((resolve) => {
    release = resolve
  })
  await Promise.all([b, c].map((worker) => worker.updateTags({ role: 'worker' })))
  b.respond('work', (what) => (what === 'long' ? released : 'b'), slots)
  c.respond('work', (what) => (what === 'endless' ? new Promise(() => {}) : 'c'))
  await until(() => a.members({ tags: { role: 'worker' } }).length >= 2)
  const ask = (what: string) => a.request({ tags: { role: 'worker' } }, 'work', what, PATIENT)
  /** Sends requests until the first worker answers one. */
  const first = () => until(async () => (await ask('short')) === 'b')
  return { a, ask, release, first }
}

test.serial('a member that was busy gets requests again once it has drained its queue', async (t) => {
  await using tc = await createSteadyCluster(3)
  const { a, release, first } = await workers(tc, { concurrency: 4, queueMax: 4 })
  // Eight are accepted, and the two rejections report that load. The caller never learns that it has dropped.
  const control = new AbortController()
  const options = { timeoutMs: 60_000, signal: control.signal }
  const codes: string[] = []
  const given = Array.from({ length: 10 }, () =>
    a.request('m1', 'work', 'long', options).catch(({ code }) => codes.push(code)),
  )
  await until(() => codes.length >= 2)
  t.deepEqual(codes, ['ERR_HEARSAY_BUSY', 'ERR_HEARSAY_BUSY'])
  control.abort()
  await Promise.all(given)
  release()
  await t.notThrowsAsync(first())
})

test.serial('a member that rejected a request gets requests again while its peer stays loaded', async (t) => {
  await using tc = await createSteadyCluster(3)
  const { a, ask, release, first } = await workers(tc, { concurrency: 1, queueMax: 0 })
  const long = a.request('m1', 'work', 'long', { timeoutMs: 60_000 })
  const endless = ask('endless')
  endless.catch(() => {})
  // Each worker has one request in flight, so about half of these go to the first, which rejects them.
  for (let n = 0; n < 100; n++) t.is(await ask('short'), 'c')
  release()
  await long
  await t.notThrowsAsync(first())
})

test('discover follows tags, a shutdown and a leave, and still lists a last member that drains', async (t) => {
  const api = { tags: { role: 'api' } }
  await using tc = await createSteadyCluster(2, (index) => (index === 0 ? {} : api))
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const names = (): string[] => a.discover(api).map(({ name }) => name)
  t.deepEqual(names(), ['m1'])
  t.deepEqual(a.discover({ tags: { role: 'api', zone: 'x' } }), [])
  t.is(a.discover({ tags: {} }).length, 2)

  const drained = gate()
  const stopped = b.shutdown({
    delayMs: 0,
    ...PATIENT,
    server: { close: (done) => drained.opened.then(() => done()) },
  })
  await until(() => a.member('m1')?.tags['hearsay.draining'] !== undefined)
  t.deepEqual(names(), ['m1'])
  void a.updateTags(api.tags)
  for (let call = 0; call < 20; call++) t.deepEqual(names(), ['m0', 'm1'])

  const seenByListener = new Promise((resolve) => a.once('memberLeft', () => resolve(names())))
  drained.open()
  t.deepEqual(await seenByListener, ['m0'])
  await stopped
  t.throws(() => b.discover(api), { code: 'ERR_HEARSAY_STOPPED' })
})

test('discover rejects a wrong selector, and no caller can change what the next one gets', async (t) => {
  await using tc = await createSteadyCluster(1, { tags: { role: 'api' } })
  const [a] = tc.clusters as [Cluster]
  for (const selector of [
    undefined,
    'api',
    { role: 'api' },
    { tags: { role: undefined } },
    { tags: { port: 80 } },
  ])
    t.throws(() => a.discover(selector as never), { code: 'ERR_HEARSAY_OPTION' })
  const found = a.discover({ tags: {} }).pop()
  t.throws(() => Object.assign(found?.tags ?? {}, { role: 'db' }), { instanceOf: TypeError })
  t.deepEqual(a.discover({ tags: { role: 'api' } }), [a.self])
  internalsOf(a).refreshMembers?.()
  t.is(a.discover({ tags: {} })[0], found, 'an unchanged list is not decoded again')
})
