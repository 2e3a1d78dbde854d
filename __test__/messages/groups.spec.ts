import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import type { MemberEvent } from '../../ts/addon/packed.js'
import { HearsayError } from '../../ts/common/errors.js'
import { Semaphore } from '../../ts/common/semaphore.js'
import type { Cluster, Member } from '../../ts/index.js'
import { LoadBalancer, type SendRequest } from '../../ts/messages/balancer.js'
import { createTestCluster, type TestCluster } from '../../ts/testing.js'
import { createPatientCluster } from '../support/cluster.js'
import { seeded } from '../support/seeded.js'
import { until } from '../support/until.js'

const member = (name: string, tags: Record<string, string> = {}): Member => ({
  id: name,
  name,
  generation: 1,
  incarnation: 0,
  address: '127.0.0.1:1',
  tags,
  liveness: 'alive',
  zone: tags.zone ?? null,
})

/** Simulates members that take 1 to 2 ms per request. Up to `deaths` of them die while they handle one. */
function world(seed: number, count: number, options: { slots: number; deaths: number }) {
  const random = seeded(seed)
  const members = Array.from({ length: count }, (_, n) => member(`m${n}`, { zone: n % 2 === 0 ? 'a' : 'b' }))
  const slots = new Map(
    members.map(({ name }) => [name, new Semaphore({ concurrency: options.slots, queueMax: 0 })]),
  )
  const runs = new Map<number, string[]>()
  const counts = { asked: 0, refused: 0 }
  let deaths = options.deaths
  const balancer = new LoadBalancer({
    name: 'm0',
    members: () => members.map((one) => ({ ...one })),
    load: (name) => slots.get(name)?.load ?? 0,
    random,
  })
  const ask =
    (request: number): SendRequest =>
    async (name) => {
      counts.asked++
      await sleep(random())
      const slot = slots.get(name) as Semaphore
      if (members.every((one) => one.name !== name))
        throw new HearsayError('ERR_HEARSAY_UNKNOWN_MEMBER', 'dead')
      if ((await slot.acquire()) !== true) {
        counts.refused++
        throw new HearsayError('ERR_HEARSAY_BUSY', 'full')
      }
      runs.set(request, [...(runs.get(request) ?? []), name])
      await sleep(1 + random())
      slot.release()
      if (deaths > 0 && random() < 0.05) {
        deaths--
        members.splice(
          members.findIndex((one) => one.name === name),
          1,
        )
        balancer.handleMemberEvent({ type: 'memberDied' } as MemberEvent)
        throw new HearsayError('ERR_HEARSAY_UNKNOWN_MEMBER', 'died', { mayHaveRun: true })
      }
      return name
    }
  return { balancer, ask, runs, counts, members }
}

test('with 200 callers and 16 slots, every request runs once and few are rejected', async (t) => {
  for (const seed of [1, 2]) {
    const { balancer, ask, runs, counts } = world(seed, 4, { slots: 4, deaths: 0 })
    let next = 0
    const caller = async (): Promise<void> => {
      while (next < 1_500) {
        const request = next++
        await balancer.request({ tags: {} }, 't', { timeoutMs: 60_000 }, ask(request))
      }
    }
    await Promise.all(Array.from({ length: 200 }, caller))
    t.is(runs.size, 1_500)
    t.true([...runs.values()].every((by) => by.length === 1))
    t.true(counts.asked < 3_000, `seed ${seed}: ${counts.asked} asked, ${counts.refused} refused`)
  }
})

test('while all members are busy, requests run in call order regardless of the order of rejections', async (t) => {
  const members = [member('m0'), member('m1')]
  const slots = new Map(members.map(({ name }) => [name, new Semaphore({ concurrency: 1, queueMax: 0 })]))
  const runs: number[] = []
  const finish: (() => void)[] = []
  const refused = new Set<number>()
  const balancer = new LoadBalancer({
    name: 'm0',
    members: () => members,
    load: (name) => slots.get(name)?.load ?? 0,
    random: seeded(7),
  })
  const ask =
    (request: number): SendRequest =>
    async (name) => {
      const slot = slots.get(name) as Semaphore
      if ((await slot.acquire()) !== true) {
        // Reorder the first rejections: `m1` is much slower than `m0`, and rejects later requests sooner.
        if (!refused.has(request)) await sleep(name === 'm0' ? 1 : 2 * (40 - request))
        refused.add(request)
        throw new HearsayError('ERR_HEARSAY_BUSY', 'full')
      }
      runs.push(request)
      await new Promise<void>((resolve) => finish.push(resolve))
      slot.release()
      return name
    }
  const all = Array.from({ length: 40 }, (_, n) =>
    balancer.request({ tags: {} }, 't', { timeoutMs: 60_000 }, ask(n)),
  )
  await until(() => refused.size >= 38, { everyMs: 1 })
  for (let n = 0; n < all.length; n++) {
    await until(() => finish.length > n, { everyMs: 1 })
    finish[n]?.()
  }
  await Promise.all(all)
  t.deepEqual(runs.slice(2), [...runs].sort((x, y) => x - y).slice(2))
})

test('when members die, only idempotent requests are retried, and errors set mayHaveRun', async (t) => {
  for (const seed of [1, 2, 3]) {
    const { balancer, ask, runs } = world(seed, 8, { slots: 4, deaths: 6 })
    const outcomes = await Promise.all(
      Array.from({ length: 300 }, (_, request) => {
        const idempotent = request % 2 === 0
        const asked = balancer.request({ tags: {} }, 't', { timeoutMs: 60_000, idempotent }, ask(request))
        return asked.then(
          () => 'answered',
          (error: HearsayError) => `${error.code} ${error.mayHaveRun}`,
        )
      }),
    )
    for (const [request, outcome] of outcomes.entries()) {
      const ran = runs.get(request)?.length ?? 0
      if (request % 2 === 0) t.deepEqual([outcome, ran > 0], ['answered', true])
      else
        t.deepEqual([outcome === 'answered' || outcome === 'ERR_HEARSAY_UNKNOWN_MEMBER true', ran], [true, 1])
    }
  }
})

test('queued requests do not run after the member has stopped', async (t) => {
  await using tc = await createTestCluster(2)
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

test('a request rejected as busy during shutdown is not retried', async (t) => {
  const { balancer } = world(1, 1, { slots: 1, deaths: 0 })
  const stopped = new HearsayError('ERR_HEARSAY_STOPPED', 'the cluster has ended')
  const ask: SendRequest = async () => {
    balancer.end(stopped)
    throw new HearsayError('ERR_HEARSAY_BUSY', 'full')
  }
  await t.throwsAsync(balancer.request({ tags: {} }, 't', { timeoutMs: 60_000 }, ask), { is: stopped })
})

test("prefer: 'near' picks members in the same zone while one has capacity", async (t) => {
  const { balancer, ask } = world(5, 6, { slots: 2, deaths: 0 })
  const near = await Promise.all(
    Array.from({ length: 3 }, (_, n) => balancer.request({ tags: {} }, 't', { prefer: 'near' }, ask(n))),
  )
  t.true(near.every((name) => ['m0', 'm2', 'm4'].includes(name as string)))
  const many = await Promise.all(
    Array.from({ length: 60 }, (_, n) => balancer.request({ tags: {} }, 't', { prefer: 'near' }, ask(n))),
  )
  t.true(many.some((name) => ['m1', 'm3', 'm5'].includes(name as string)))
})

test('a request by tags goes to a matching member, waits while all are busy, and explains a timeout', async (t) => {
  await using tc = await createTestCluster(3)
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
  const busy = await t.throwsAsync(a.request(pdf, 'render', 2, { timeoutMs: 2_000 }))
  t.like(busy, { code: 'ERR_HEARSAY_BUSY', mayHaveRun: false })
  const second = a.request(pdf, 'render', 3, { timeoutMs: 60_000 })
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
  t.like(await t.throwsAsync(a.request(pdf, 'fails', 5)), { code: 'ERR_HEARSAY_RESPONDER', mayHaveRun: true })
  await t.throwsAsync(a.request('m1', 'render', 5, { idempotent: true }), { code: 'ERR_HEARSAY_OPTION' })
  await t.throwsAsync(a.request({ tag: {} } as never, 'render', 5), { code: 'ERR_HEARSAY_OPTION' })
  t.throws(() => c.respond('x', () => 1, { concurrency: 0 }), { code: 'ERR_HEARSAY_OPTION' })
  const waits = t.throwsAsync(a.request({ tags: { role: 'none' } }, 'render', 6, { timeoutMs: 60_000 }))
  await a.stop()
  t.like(await waits, { code: 'ERR_HEARSAY_STOPPED', mayHaveRun: false })
})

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
  const ask = (what: string, timeoutMs = 5_000) =>
    a.request({ tags: { role: 'worker' } }, 'work', what, { timeoutMs })
  /** Sends requests until the first worker answers one, for at most 20 s. */
  const first = () => until(async () => (await ask('short')) === 'b', { timeoutMs: 20_000 })
  return { a, ask, release, first }
}

test.serial('a member that was busy gets requests again once it has drained its queue', async (t) => {
  await using tc = await createPatientCluster(3)
  const { a, release, first } = await workers(tc, { concurrency: 4, queueMax: 4 })
  // Eight are accepted, and the two rejections report that load. The caller never learns that it has dropped.
  const given = Array.from({ length: 10 }, () => a.request('m1', 'work', 'long', { timeoutMs: 200 }))
  const codes = (await Promise.allSettled(given)).map((one) => one.status === 'rejected' && one.reason.code)
  t.is(codes.filter((code) => code === 'ERR_HEARSAY_BUSY').length, 2)
  release()
  await t.notThrowsAsync(first())
})

test.serial('a member that rejected a request gets requests again while its peer stays loaded', async (t) => {
  await using tc = await createPatientCluster(3)
  const { a, ask, release, first } = await workers(tc, { concurrency: 1, queueMax: 0 })
  const long = a.request('m1', 'work', 'long')
  const endless = ask('endless', 60_000)
  endless.catch(() => {})
  // Each worker has one request in flight, so about half of these go to the first, which rejects them.
  for (let n = 0; n < 100; n++) t.is(await ask('short'), 'c')
  release()
  await long
  await t.notThrowsAsync(first())
})

test.serial('a member whose requests time out is avoided until it answers again', async (t) => {
  const members = ['a', 'b', 'c'].map((name) => member(name))
  const groups = new LoadBalancer({ name: 'a', members: () => members, load: () => 0, random: seeded(1) })
  let isBlocked = true
  const ask: SendRequest = async (name, timeoutMs) => {
    if (name !== 'c' || !isBlocked) return name
    await sleep(timeoutMs)
    throw new HearsayError('ERR_HEARSAY_TIMEOUT', 'no answer', { mayHaveRun: true })
  }
  const request = (): Promise<unknown> =>
    groups.request({ tags: {} }, 'work', { timeoutMs: 20 }, ask).catch(() => 'late')
  const answers: unknown[] = []
  for (let n = 0; n < 500; n++) answers.push(await request())
  const late = answers.filter((answer) => answer === 'late').length
  t.true(late > 0 && late <= 10, `${late} of 500 were sent to the blocked member`)
  t.true(answers.filter((answer) => answer === 'a').length > 100)

  isBlocked = false
  await until(async () => (await request()) === 'c', { everyMs: 1 })
  const after = await Promise.all(Array.from({ length: 300 }, request))
  t.true(after.filter((answer) => answer === 'c').length > 50)

  // If all members time out, requests are still sent to them.
  members.splice(0, 2)
  groups.handleMemberEvent({ type: 'memberLeft' } as MemberEvent)
  isBlocked = true
  t.deepEqual([await request(), await request()], ['late', 'late'])
})
