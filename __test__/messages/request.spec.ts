import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { Status } from '../../ts/addon/codes.ts'
import type { MemberEvent } from '../../ts/addon/packed.ts'
import { cache } from '../../ts/cache/index.ts'
import { afterPendingReads } from '../../ts/common/timers.ts'
import { Cluster, type HearsayError } from '../../ts/index.ts'
import { Cancellations } from '../../ts/messages/cancellation.ts'
import { Requests } from '../../ts/messages/requests.ts'
import type { NativeCluster } from '../../ts/native.ts'
import { createTestCluster, faults } from '../../ts/testing.ts'
import { freeAddress } from '../support/ports.mjs'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION, PATIENT, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'

staggerTests()

test.serial('request() reaches only the named member, which may be the caller', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  b.respond('double', (n, { from }) => [from, (n as number) * 2])
  c.respond('double', () => t.fail())
  t.deepEqual(await a.request('m1', 'double', 21), ['m0', 42])
  t.deepEqual(await b.request('m1', 'double', 4), ['m1', 8])
  const many = await Promise.all(Array.from({ length: 2_000 }, (_, n) => a.request('m1', 'double', n)))
  t.deepEqual(many.at(-1), ['m0', 3_998])
  const long = 'x'.repeat(900_000)
  b.respond('echo', (payload) => payload)
  t.is(await a.request('m1', 'echo', long), long)
})

test('request() rejects with a specific code for each kind of failure', async (t) => {
  // The fourth member confirms the death of the second. Without it, the first would wait a minute.
  await using tc = await createSteadyCluster(4, DEFAULT_DETECTION)
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  b.respond('fails', () => {
    throw new TypeError('no disk')
  })
  b.respond('no text', () => Promise.reject(Object.create(null)))
  b.respond('never', () => new Promise(() => {}))
  c.respond('never', () => new Promise(() => {}))
  b.respond('long', () => 'x'.repeat(2 << 20))
  const rejects = (member: string, topic: string, options = {}) =>
    t.throwsAsync(a.request(member, topic, 1, options))
  t.like(await rejects('m1', 'fails'), { code: 'ERR_HEARSAY_RESPONDER', message: 'no disk' })
  t.like(await rejects('m1', 'no text'), { code: 'ERR_HEARSAY_RESPONDER' })
  t.like(await rejects('m1', 'long'), { code: 'ERR_HEARSAY_RESPONDER' })
  t.like(await rejects('m1', 'nobody'), { code: 'ERR_HEARSAY_NO_ANSWER' })
  t.like(await rejects('m0', 'nobody'), { code: 'ERR_HEARSAY_NO_ANSWER' })
  t.like(await rejects('m9', 'never'), { code: 'ERR_HEARSAY_UNKNOWN_MEMBER' })
  t.like(await rejects('m1', 'never', { timeoutMs: 20 }), { code: 'ERR_HEARSAY_TIMEOUT' })
  t.like(await rejects('m1', 'never', { timeoutMs: 700 }), { code: 'ERR_HEARSAY_TIMEOUT' })
  t.like(await rejects('m1', ''), { code: 'ERR_HEARSAY_TOPIC' })
  t.like(await rejects('m1', 'never', { signal: AbortSignal.abort() }), { name: 'AbortError' })
  t.like(await rejects('m1', 'never', { signal: AbortSignal.timeout(20) }), { name: 'AbortError' })
  t.like(await rejects(7 as never, 'never'), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.like(await rejects('m1', 'never', { timeout: 1 }), { code: 'ERR_HEARSAY_OPTION' })
  const died = rejects('m1', 'never', { timeoutMs: 60_000 })
  const left = rejects('m2', 'never', { timeoutMs: 60_000 })
  await Promise.all([tc.kill(1), c.leave({ timeoutMs: 100 })])
  t.like(await left, { code: 'ERR_HEARSAY_UNKNOWN_MEMBER' })
  t.like(await died, { code: 'ERR_HEARSAY_UNKNOWN_MEMBER' })
  t.like(await rejects('m1', 'never'), { code: 'ERR_HEARSAY_UNKNOWN_MEMBER' })
})

test('an oversized reply counts as a responder failure', async (t) => {
  const failed: unknown[] = []
  const warn = ({ topic }: { topic?: string }, text: string): void => {
    if (text === 'a responder failed') failed.push(topic)
  }
  const logger = { debug: () => {}, info: () => {}, warn, error: () => {} }
  await using tc = await createSteadyCluster(2, { logger })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  b.respond('long', () => 'x'.repeat(2 << 20))
  const refused = await t.throwsAsync(a.request('m1', 'long'))
  t.like(refused, { code: 'ERR_HEARSAY_RESPONDER', mayHaveRun: true })
  t.regex(refused.message, /^the answer to 'long' cannot be sent: payload must have at most/)
  for await (const { error } of a.query('long'))
    t.like(error, { code: 'ERR_HEARSAY_RESPONDER', message: refused.message })
  t.deepEqual(failed, ['long', 'long'])
})

test('a responder that returns undefined replies with null, or with empty bytes', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  let charged = 0
  b.respond('charge', async () => {
    charged++
  })
  a.respond('charge', () => {})
  t.is(await a.request('m1', 'charge', 42), null)
  t.is(await a.request('m0', 'charge', 42), null)
  t.is(await a.request({ tags: {} }, 'charge', 42, PATIENT), null)
  const answers: unknown[] = []
  for await (const { value, error } of a.query('charge', 42)) answers.push(error ?? value)
  t.deepEqual(answers, [null, null])
  t.true(charged >= 2)
  const [mine, theirs] = [a, b].map((cluster) => cluster.namespace('raw', { codec: 'bytes' }))
  theirs?.respond('charge', () => undefined as never)
  t.deepEqual(await mine?.request('m1', 'charge', Buffer.from('x')), new Uint8Array(0))
})

test('a leaving member answers the requests it has accepted, and rejects new ones', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  let finish = (): void => {}
  const begun = new Promise<void>((resolve) => {
    b.respond('slow', async (payload) => {
      resolve()
      await new Promise<void>((done) => {
        finish = done
      })
      b.state.set('done', payload)
      return payload
    })
  })
  const answer = a.request('m1', 'slow', 7, { timeoutMs: 60_000 })
  await begun
  const left = new Promise((resolve) => a.once('memberLeft', resolve))
  const leaving = b.leave({ timeoutMs: 60_000 })
  await t.throwsAsync(a.request('m1', 'slow', 8), { code: 'ERR_HEARSAY_UNKNOWN_MEMBER' })
  await left
  finish()
  t.is(await answer, 7)
  await leaving
  t.is(a.state.get('done'), 7)
})

test.serial('every request runs once and is answered while the connection breaks repeatedly', async (t) => {
  await using tc = await createTestCluster(2, { profile: 'lan' })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const runs = new Map<number, number>()
  b.respond('count', async (n) => {
    runs.set(n as number, (runs.get(n as number) ?? 0) + 1)
    return n
  })
  const asked: Promise<unknown>[] = []
  let answered = 0
  const ask = (n: number) => a.request('m1', 'count', n, { timeoutMs: 60_000 }).finally(() => answered++)
  for (let round = 0; round < 5; round++) {
    for (let n = 0; n < 100; n++) asked.push(ask(round * 100 + n))
    if (round % 2 === 0) {
      const before = a.metrics().talk.requestsRepeated
      tc.cut(0, 1)
      await until(() => a.metrics().talk.requestsRepeated > before || answered === asked.length)
    } else {
      tc.heal()
      await until(() => runs.has(round * 100))
    }
  }
  tc.heal()
  t.deepEqual(
    await Promise.all(asked),
    Array.from({ length: 500 }, (_, n) => n),
  )
  t.is(runs.size, 500)
  t.not(a.metrics().talk.requestsRepeated, 0)
  t.true([...runs.values()].every((count) => count === 1))
})

test('a slow reply at the size limit arrives, and a late oversized reply does not crash the process', async (t) => {
  const valueBytesMax = 1_000
  await using tc = await createSteadyCluster(3, { limits: { valueBytesMax } })
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  for (const [topic, length] of [
    ['fits', valueBytesMax - 2],
    ['long', valueBytesMax],
  ] as const) {
    // The reply comes after the caller's first retry, at 500 ms.
    b.respond(topic, () => sleep(700).then(() => 'x'.repeat(length)))
  }
  const finish: (() => void)[] = []
  b.respond('later', () => new Promise((resolve) => finish.push(() => resolve('x'.repeat(valueBytesMax)))))
  const left = t.throwsAsync(c.request('m1', 'later', 0))
  const [fits] = await Promise.all([
    a.request('m1', 'fits', 0),
    t.throwsAsync(a.request('m1', 'long', 0), { code: 'ERR_HEARSAY_RESPONDER' }),
  ])
  t.is((fits as string).length, valueBytesMax - 2)
  await until(() => finish.length > 0)
  await c.leave({ timeoutMs: 2_000 })
  await left
  await until(() => b.members().length <= 2)
  for (const act of finish) act()
  t.is(finish.length, 1)
  // An unhandled rejection would fail the whole file.
  await new Promise(setImmediate)
})

test('a request never runs again on a restarted member with the same name and address', async (t) => {
  const runs = new Map<number, string[]>()
  const start = async (run: string, bind: string, seeds: string[]): Promise<Cluster> => {
    const cluster = await Cluster.start({ name: 'b', bind, seeds })
    const ran = (n: unknown): void => void runs.set(n as number, [...(runs.get(n as number) ?? []), run])
    cluster.subscribe('mail', ran)
    cluster.respond('pay', async (n) => {
      ran(n)
      await new Promise(() => {})
    })
    return cluster
  }
  await using a = await Cluster.start({ name: 'a' })
  await using c = await Cluster.start({ name: 'c', seeds: [a.self.address] })
  let b = await start('0', await freeAddress(), [c.self.address])
  const { address } = b.self
  await a.ready({ members: 3 })
  // Delay the caller's network, so that it learns of each restart late.
  faults(a).delay(100)
  const failed: unknown[] = []
  const asked: Promise<unknown>[] = []
  for (let round = 1; round <= 3; round++) {
    for (let n = 0; n < 50; n++) {
      const number = round * 1_000 + n * 2
      asked.push(a.request('b', 'pay', number, { timeoutMs: 60_000 }).catch((error) => failed.push(error)))
      asked.push(a.send('b', 'mail', number + 1, { timeoutMs: 60_000 }).catch((error) => failed.push(error)))
    }
    // Stop `b` around the time at which requests are retransmitted, after 500 ms.
    await Promise.all([sleep(400 + 30 * round), until(() => runs.size > 0)])
    await b.stop()
    b = await start(`${round}`, address, [c.self.address])
    await until(() => a.member('b')?.id === b.self.id)
  }
  await Promise.all(asked)
  t.true(runs.size > 0 && failed.length > 0)
  t.deepEqual(
    [...runs].filter(([, by]) => by.length > 1),
    [],
  )
  t.true(failed.every((error) => (error as HearsayError).code === 'ERR_HEARSAY_UNKNOWN_MEMBER'))
  await b.stop()
})

test('the load of the local member includes the requests of other callers', async (t) => {
  const native = { request: () => 7, endRequest: () => {} } as unknown as NativeCluster
  const requests = new Requests({
    native: () => native,
    name: 'a',
    flushBatched: () => {},
    afterReads: afterPendingReads,
    respond: () => t.fail() as never,
    cancellations: new Cancellations(() => native),
    respondLocally: async () => ({ status: Status.ok, bytes: Buffer.alloc(0), load: 5 }),
    unsendableReply: () => t.fail() as never,
  })
  await requests.send('a', 't', Buffer.alloc(0), 60_000, undefined)
  t.is(requests.load('a'), 5)
  requests.end()
})

test('the load of a member that has left is dropped when its last request settles', async (t) => {
  const native = { request: () => 7 } as unknown as NativeCluster
  const requests = new Requests({
    native: () => native,
    name: 'a',
    flushBatched: () => {},
    afterReads: afterPendingReads,
    respond: () => t.fail() as never,
    cancellations: new Cancellations(() => native),
    respondLocally: () => t.fail() as never,
    unsendableReply: () => t.fail() as never,
  })
  const asked = requests.send('b', 't', Buffer.alloc(0), 60_000, undefined)
  requests.handleMemberEvent({ type: 'memberLeft', member: { name: 'b' } } as MemberEvent)
  t.is(requests.load('b'), 1)
  requests.handleAnswer({ id: 7, status: Status.ok, load: 5, bytes: Buffer.from('x') })
  t.is((await asked).status, Status.ok)
  t.is(requests.load('b'), 0)
  requests.end()
})

const wait = { timeoutMs: 60_000 }
const tags = { role: 'worker' }
const options = { tags }

/**
 * Starts the member `new` and waits until `old` sees it. Its `Cluster.start` stays pending until the returned
 * function is called.
 */
async function starting(old: Cluster): Promise<() => Promise<Cluster>> {
  const bind = await freeAddress()
  const seeds = Promise.withResolvers<string[]>()
  const isBound = Promise.withResolvers<void>()
  // The seed function is called once the port is bound.
  const later = (): Promise<string[]> => {
    isBound.resolve()
    return seeds.promise
  }
  const started = Cluster.start({ ...options, name: 'new', bind, seeds: later, joinTimeoutMs: 60_000 })
  await Promise.race([isBound.promise, started])
  while (old.member('new') === undefined) await old.join([bind]).catch(() => sleep(10))
  return () => {
    seeds.resolve([old.self.address])
    return started
  }
}

test.serial(
  'requests and cache deletes do not wait for a starting member, but sent messages are queued for it',
  async (t) => {
    await using old = await startSteadyMember({ ...options, name: 'old' })
    old.respond('name', () => 'old')
    const values = cache(old, 'values')
    await values.set('k', 1, wait)
    const finish = await starting(old)

    const refusal = await t.throwsAsync(old.request('new', 'name', null, wait))
    t.like(refusal, { code: 'ERR_HEARSAY_NO_ANSWER', mayHaveRun: false })
    await values.delete('k', wait)
    const asked = Array.from({ length: 10 }, () => old.request({ tags }, 'name', null, wait))
    t.deepEqual(await Promise.all(asked), Array(10).fill('old'))
    await old.send('new', 'greeting', 'hello', wait)

    await using member = await finish()
    t.is(await new Promise((resolve) => member.subscribe('greeting', resolve)), 'hello')
  },
)

test('an error after the abort of its signal is no failure of a responder, unless it has no signal', async (t) => {
  await using tc = await createSteadyCluster(2, { logger: {} })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const cancelled = Promise.withResolvers<void>()
  let started = 0
  b.respond('unaware', async () => {
    started++
    await cancelled.promise
    throw new Error('no database')
  })
  b.respond('aware', async (_, { signal }) => {
    started++
    await until(() => signal.aborted)
    setImmediate(cancelled.resolve)
    throw Object.assign(new Error('canceled'), { name: 'CanceledError' })
  })
  const caller = new AbortController()
  const calls = ['unaware', 'aware'].map((topic) => a.request('m1', topic, null, { signal: caller.signal }))
  await until(() => started === 2)
  caller.abort()
  await Promise.allSettled(calls)
  await until(() => b.metrics().failures.responder.unaware)
  t.deepEqual(b.metrics().failures.responder, { unaware: 1 })
})
