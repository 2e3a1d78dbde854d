import '../support/virtual-time.ts'
import test, { type ExecutionContext } from 'ava'
import type { MemberEvent } from '../../ts/addon/packed.ts'
import { HearsayError } from '../../ts/common/errors.ts'
import type { Member } from '../../ts/common/member.ts'
import { NO_DELAY } from '../../ts/common/round-trips.ts'
import { Semaphore } from '../../ts/common/semaphore.ts'
import { sleep } from '../../ts/common/timers.ts'
import { LoadBalancer, type SendRequest } from '../../ts/messages/balancer.ts'
import { viewWithoutReports } from '../support/peer-view.ts'
import { seeded } from '../support/seeded.ts'
import { Loop } from '../support/virtual-time.ts'

/** Declares a test that must finish within a virtual minute. Serial, because the library has one clock. */
function inVirtualTime(title: string, body: (t: ExecutionContext) => Promise<void>): void {
  test.serial(title, async (t) => {
    const loop = new Loop(1)
    const finished = body(t).then(() => true)
    t.true(await Promise.race([finished, loop.run(60_000)]), 'the test did not finish in time')
  })
}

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
  const blocked = new Map<string, true>()
  let deaths = options.deaths
  const balancer = new LoadBalancer({
    name: 'm0',
    limitReached: () => {},
    roundTrips: NO_DELAY,
    view: Object.assign(viewWithoutReports(), { reports: () => blocked }),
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
  return { balancer, ask, runs, counts, members, blocked }
}

inVirtualTime('with 200 callers and 16 slots, every request runs once and few are rejected', async (t) => {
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

inVirtualTime(
  'while all members are busy, requests run in call order regardless of the order of rejections',
  async (t) => {
    const members = [member('m0'), member('m1')]
    const slots = new Map(members.map(({ name }) => [name, new Semaphore({ concurrency: 1, queueMax: 0 })]))
    const runs: number[] = []
    const finish: (() => void)[] = []
    const refused = new Set<number>()
    const balancer = new LoadBalancer({
      name: 'm0',
      limitReached: () => {},
      roundTrips: NO_DELAY,
      view: viewWithoutReports(),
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
    while (refused.size < 38) await sleep(1)
    for (let n = 0; n < all.length; n++) {
      while (finish.length <= n) await sleep(1)
      finish[n]?.()
    }
    await Promise.all(all)
    t.deepEqual(runs.slice(2), [...runs].sort((x, y) => x - y).slice(2))
  },
)

inVirtualTime(
  'when members die, only idempotent requests are retried, and errors set mayHaveRun',
  async (t) => {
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
          t.deepEqual(
            [outcome === 'answered' || outcome === 'ERR_HEARSAY_UNKNOWN_MEMBER true', ran],
            [true, 1],
          )
      }
    }
  },
)

inVirtualTime('a request that every member keeps rejecting times out as busy, and has not run', async (t) => {
  const { balancer, ask, runs } = world(1, 2, { slots: 0, deaths: 0 })
  const error = await t.throwsAsync(balancer.request({ tags: {} }, 't', { timeoutMs: 2_000 }, ask(0)))
  t.like(error, { code: 'ERR_HEARSAY_BUSY', mayHaveRun: false })
  t.is(runs.size, 0)
})

inVirtualTime('a request rejected as busy during shutdown is not retried', async (t) => {
  const { balancer } = world(1, 1, { slots: 1, deaths: 0 })
  const stopped = new HearsayError('ERR_HEARSAY_STOPPED', 'the cluster has ended')
  const ask: SendRequest = async () => {
    balancer.end(stopped)
    throw new HearsayError('ERR_HEARSAY_BUSY', 'full')
  }
  await t.throwsAsync(balancer.request({ tags: {} }, 't', { timeoutMs: 60_000 }, ask), { is: stopped })
})

inVirtualTime("prefer: 'near' picks members in the same zone while one has capacity", async (t) => {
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

inVirtualTime('a member whose requests time out is avoided until it answers again', async (t) => {
  const members = ['a', 'b', 'c'].map((name) => member(name))
  const groups = new LoadBalancer({
    name: 'a',
    limitReached: () => {},
    roundTrips: NO_DELAY,
    view: viewWithoutReports(),
    members: () => members,
    load: () => 0,
    random: seeded(1),
  })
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
  while ((await request()) !== 'c') await sleep(1)
  const after = await Promise.all(Array.from({ length: 300 }, request))
  t.true(after.filter((answer) => answer === 'c').length > 50)

  // If all members time out, requests are still sent to them.
  members.splice(0, 2)
  groups.handleMemberEvent({ type: 'memberLeft' } as MemberEvent)
  isBlocked = true
  t.deepEqual([await request(), await request()], ['late', 'late'])
})

inVirtualTime('a blocked member gets requests only if all members are blocked', async (t) => {
  const { balancer, ask, blocked } = world(1, 2, { slots: 1, deaths: 0 })
  const answering = async () =>
    new Set(
      await Promise.all(
        Array.from({ length: 20 }, (_, n) => balancer.request({ tags: {} }, 't', {}, ask(n))),
      ),
    )
  blocked.set('m1', true)
  t.deepEqual(await answering(), new Set(['m0']))
  blocked.set('m0', true)
  t.is((await answering()).size, 2)
})

inVirtualTime('a large burst goes to the only worker that is not blocked', async (t) => {
  const { balancer, ask, blocked } = world(1, 3, { slots: 1_000, deaths: 0 })
  blocked.set('m1', true).set('m2', true)
  const burst = Array.from({ length: 150 }, (_, n) => balancer.request({ tags: {} }, 't', {}, ask(n)))
  t.deepEqual(new Set(await Promise.all(burst)), new Set(['m0']))
})

for (const [title, answersProbes, expected] of [
  ['a member that answers no probe gets no further requests', false, 0],
  ['a member whose handler hangs gets one request at a time', true, 1],
] as const) {
  inVirtualTime(`after a timeout, ${title}`, async (t) => {
    const balancer = new LoadBalancer({
      name: 'a',
      limitReached: () => {},
      roundTrips: NO_DELAY,
      view: viewWithoutReports(async () => answersProbes || sleep(5_000).then(() => false)),
      members: () => [member('a'), member('b')],
      load: () => 0,
      random: seeded(1),
    })
    const ask: SendRequest = async (name, timeoutMs) => {
      if (name === 'a') return name
      await sleep(timeoutMs)
      throw new HearsayError('ERR_HEARSAY_TIMEOUT', 'no answer', { mayHaveRun: true })
    }
    const failuresOfBurst = async (): Promise<number> => {
      const calls = Array.from({ length: 40 }, () =>
        balancer.request({ tags: {} }, 't', { timeoutMs: 20 }, ask),
      )
      return (await Promise.allSettled(calls)).filter(({ status }) => status === 'rejected').length
    }
    t.true((await failuresOfBurst()) > 1)
    for (let burst = 0; burst < 5; burst++) {
      await sleep(2_000)
      t.is(await failuresOfBurst(), expected)
    }
  })
}

inVirtualTime(
  'discover lists healthy, draining, blocked and suspected members in turn, each shuffled',
  async (t) => {
    const { balancer, members, blocked } = world(1, 0, { slots: 1, deaths: 0 })
    const [api, draining] = [{ role: 'api' }, { role: 'api', 'hearsay.draining': 'true' }]
    members.push(
      { ...member('suspect', draining), liveness: 'suspect' },
      member('blocked-1', api),
      member('blocked-2', draining),
      ...[1, 2].map((n) => member(`draining-${n}`, draining)),
      ...[1, 2, 3].map((n) => member(`healthy-${n}`, api)),
      member('other', { role: 'db' }),
      // A member lists itself while it leaves.
      { ...member('left', api), liveness: 'left' },
    )
    for (const name of ['suspect', 'blocked-1', 'blocked-2']) blocked.set(name, true)
    const orders = Array.from(
      { length: 2_400 },
      () => `${balancer.discover({ tags: api }).map(({ name }) => name)}`,
    )
    t.deepEqual(
      new Set(orders.map((order) => order.replace(/-\d/g, ''))),
      new Set(['healthy,healthy,healthy,draining,draining,blocked,blocked,suspect']),
    )
    // Each of the 6 x 2 x 2 orders is expected 100 times, with a standard deviation of 10.
    const counts = [...Map.groupBy(orders, String).values()].map(({ length }) => length)
    t.is(counts.length, 24)
    t.true(Math.min(...counts) > 50 && Math.max(...counts) < 150, `${counts}`)

    blocked.delete('blocked-1')
    const firstFour = balancer.discover({ tags: api }).slice(0, 4)
    t.true(firstFour.some(({ name }) => name === 'blocked-1'))
  },
)
