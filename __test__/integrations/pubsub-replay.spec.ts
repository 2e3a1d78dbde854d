import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { createPubSub } from 'graphql-yoga'
import { createResumableStreamContext } from 'resumable-stream/generic'
import { installedVersion } from '../../ts/common/supported.ts'
import { Cluster, lazyCluster } from '../../ts/index.ts'
import { HearsayEvents } from '../../ts/integrations/pubsub/events.ts'
import { resumableStream } from '../../ts/integrations/pubsub/resumable-stream.ts'
import { eventTarget } from '../../ts/integrations/pubsub.ts'
import { currentMember } from '../../ts/lazy-cluster.ts'
import { createTestCluster, type TestCluster } from '../../ts/testing.ts'
import { catchUpAfterFallback, createPatientCluster } from '../support/cluster.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION } from '../support/steady.ts'
import { until } from '../support/until.ts'

interface Posts {
  posts: number
}
type Events = AsyncIterableIterator<[string, number]>

/** Reads the next `count` events with their IDs. */
async function take(events: Events, count: number): Promise<[string, number][]> {
  const taken: [string, number][] = []
  while (taken.length < count) {
    const { value, done } = await events.next()
    if (done) break
    taken.push(value)
  }
  return taken
}

const numbers = (events: [string, number][]): number[] => events.map(([, n]) => n)

/** Creates resumable-stream contexts for three servers, and a source stream that `text.write` feeds. */
function streams({ clusters }: TestCluster, options: { doneWatchdogIntervalMs?: number } = {}) {
  const text: { write?: ReadableStreamDefaultController<string> } = {}
  const make = (): ReadableStream<string> =>
    new ReadableStream({
      start(controller) {
        text.write = controller
      },
    })
  const [a, b, c] = clusters.map((cluster) =>
    createResumableStreamContext({
      waitUntil: null,
      ...options,
      ...resumableStream(cluster),
    }),
  ) as [Context, Context, Context]
  return { a, b, c, text, make }
}
type Context = ReturnType<typeof createResumableStreamContext>

/**
 * Resumes a stream, and retries as a browser would. resumable-stream gives the writer one second to respond,
 * which is too short on a busy machine.
 */
async function resume(from: () => Promise<Text>): Promise<Text> {
  for (;;) {
    try {
      return await from()
    } catch (error) {
      if (!String(error).includes('Timeout waiting for ack')) throw error
    }
  }
}
type Text = ReadableStream<string> | null | undefined

async function read(stream: Text): Promise<string> {
  let text = ''
  for await (const part of stream ?? []) text += part
  return text
}

staggerTests()

test('createPubSub() of GraphQL Yoga receives events from all servers', async (t) => {
  await using tc = await createTestCluster(2)
  const [a, b] = tc.clusters.map((cluster) =>
    createPubSub<{ said: [to: string, text: string]; ended: [] }>({ eventTarget: eventTarget(cluster) }),
  ) as [ReturnType<typeof createPubSub>, ReturnType<typeof createPubSub>]
  const reader = a.subscribe('said', '1')
  const first = reader.next()
  const ended = b.subscribe('ended').next()
  b.publish('said', '2', 'not to 1')
  b.publish('said', '1', 'by b')
  t.like(await first, { value: 'by b' })
  a.publish('said', '1', 'by a')
  t.like(await reader.next(), { value: 'by a' })
  await reader.return()
  a.publish('ended')
  t.like(await ended, { value: null })
})

test('Yoga throws for an event that cannot be sent, unless the member has stopped', async (t) => {
  await using cluster = await Cluster.start({ limits: { valueBytesMax: 1_000 } })
  const pubSub = createPubSub({ eventTarget: eventTarget(cluster) })
  t.throws(() => pubSub.publish('said', 'x'.repeat(2_000)), { code: 'ERR_HEARSAY_VALUE' })
  await cluster.leave()
  t.notThrows(() => pubSub.publish('said', 'x'))
  await t.throwsAsync(pubSub.subscribe('said').next(), { code: 'ERR_HEARSAY_STOPPED' })
})

test('eventTarget() supports once, signal and listener objects', async (t) => {
  await using tc = await createTestCluster(1)
  const target = eventTarget(tc.clusters[0] as Cluster)
  const ending = new AbortController()
  const reader: string[] = []
  const twice = { handleEvent: ({ detail }: { detail: number }) => reader.push(`object ${detail}`) }
  target.addEventListener('t', twice)
  target.addEventListener('t', twice)
  target.addEventListener('t', () => reader.push('once'), { once: true })
  target.addEventListener('t', () => t.fail(), { signal: ending.signal })
  ending.abort()
  const dispatch = async (detail: number): Promise<void> => {
    const done = new Promise((resolve) => target.addEventListener('t', resolve, { once: true }))
    target.dispatchEvent({ type: 't', detail })
    await done
  }
  await dispatch(1)
  await dispatch(2)
  target.removeEventListener('t', twice)
  await dispatch(3)
  t.deepEqual(reader, ['object 1', 'once', 'object 2'])
})

test('an event target calls no listener after its removal, also during a dispatch', async (t) => {
  await using tc = await createTestCluster(1)
  const calls: string[] = []
  const target = eventTarget(tc.clusters[0] as Cluster)
  const removed = (): void => void calls.push('removed')
  const first = (): void => {
    calls.push('first')
    target.removeEventListener('t', removed)
    target.dispatchEvent({ type: 't', detail: 2 })
  }
  target.addEventListener('t', first, { once: true })
  target.addEventListener('t', () => calls.push('once'), { once: true })
  target.addEventListener('t', removed)
  target.dispatchEvent({ type: 't', detail: 1 })
  t.deepEqual(calls, ['first', 'once'])
})

test.serial('a client resumes after its last event, on any server, once and in order', async (t) => {
  await using tc = await createTestCluster(4)
  const servers = tc.clusters.map((cluster) => new HearsayEvents<Posts>(cluster))
  // A second instance on the same server shares the log of the first.
  new HearsayEvents<Posts>(tc.clusters[0] as Cluster)
  const [a, b, c] = servers as [HearsayEvents<Posts>, HearsayEvents<Posts>, HearsayEvents<Posts>]
  await a.publish('posts', -1)
  const first = a.subscribe('posts')
  const before = take(first, 40)
  for (let n = 0; n < 40; n++) await (n % 2 ? a : b).publish('posts', n)
  const had = await before
  const sorted = numbers(had).sort((x, y) => x - y)
  t.deepEqual(sorted, [...Array(40).keys()])
  await first.return?.()

  // While the client is away, one publisher is killed. Another server has received its events.
  const other = take(c.subscribe('posts'), 20)
  for (let n = 40; n < 60; n++) await (n % 2 ? a : b).publish('posts', n)
  await other
  await tc.clusters[1]?.stop()
  const lastEventId = had[24]?.[0] ?? ''
  const again = (servers[3] as HearsayEvents<Posts>).subscribe('posts', { lastEventId })
  const missed = take(again, 15 + 20 + 10)
  await until(() => tc.clusters.at(-1)?.size === 3)
  for (let n = 60; n < 70; n++) await (n % 2 ? a : c).publish('posts', n)
  const got = await missed
  const all = [...numbers(had.slice(0, 25)), ...numbers(got)]
  t.deepEqual(
    all.sort((x, y) => x - y),
    [...Array(70).keys()],
  )

  // Resuming from a later ID on a third server yields exactly the remaining events.
  const last = 37
  const rest = await take(c.subscribe('posts', { lastEventId: got[last]?.[0] }), got.length - last - 1)
  t.deepEqual(
    numbers(rest).sort((x, y) => x - y),
    numbers(got.slice(last + 1)).sort((x, y) => x - y),
  )
})

test('the events of an unreachable server are replayed once it is reachable again', async (t) => {
  await using tc = await createTestCluster(2)
  const [a, b] = tc.clusters.map((cluster) => new HearsayEvents<Posts>(cluster)) as [
    HearsayEvents<Posts>,
    HearsayEvents<Posts>,
  ]
  const first = a.subscribe('posts')
  await a.publish('posts', 0)
  const [[lastEventId] = []] = await take(first, 1)
  await a.publish('posts', 1)
  tc.partition([0], [1])
  const early = b.subscribe('posts', { lastEventId })
  const alone = take(early, 1)
  // The local event arrives after the history request to the other server has timed out.
  await b.publish('posts', 2)
  t.deepEqual(numbers(await alone), [2])
  tc.heal()
  await until(() => tc.clusters[1]?.members({ liveness: 'alive' }).length === 2)
  const late = b.subscribe('posts', { lastEventId })
  t.deepEqual(numbers(await take(late, 2)).sort(), [1, 2])

  // Stopping the member during a replay aborts the subscription.
  const last = b.subscribe('others' as 'posts', { lastEventId })
  await tc.clusters[1]?.stop()
  await t.throwsAsync(last.next(), { name: 'AbortError' })
})

test('subscribe() tolerates a malformed or forged lastEventId', async (t) => {
  await using tc = await createTestCluster(1)
  const events = new HearsayEvents<Posts>(tc.clusters[0] as Cluster)
  for (const lastEventId of ['', '\0', '.', 'a.b', 'x'.repeat(5_000), `zzzzzzzzzz.${'A'.repeat(8)}zzz`]) {
    const reader = events.subscribe('posts', { lastEventId })
    const received: number[] = []
    void take(reader, 1).then((taken) => received.push(...numbers(taken)))
    // A well-formed ID from the future filters out events until the replay is done, so keep publishing.
    await until(() => events.publish('posts', 1).then(() => received.length > 0))
    t.deepEqual(received, [1], lastEventId)
    await reader.return?.()
  }
  const ending = new AbortController()
  const reader = events.subscribe('posts', { signal: ending.signal })
  ending.abort()
  await t.throwsAsync(reader.next(), { name: 'AbortError' })
})

test.serial(
  'a reader that falls too far behind is aborted and can resume, and a stopped member aborts its readers',
  async (t) => {
    await using tc = await createPatientCluster(2)
    const [a, b] = tc.clusters.map((cluster) => new HearsayEvents<Posts>(cluster)) as [
      HearsayEvents<Posts>,
      HearsayEvents<Posts>,
    ]
    const slow = a.subscribe('posts')
    const reader = a.subscribe('posts')
    await a.publish('posts', 0)
    const [[lastEventId] = []] = await take(slow, 1)
    const count = 20_000
    await take(reader, 1)
    for (let n = 1; n <= count; n++) {
      await a.publish('posts', n)
      if (n % 1_000 === 0) await take(reader, 1_000)
    }
    const tooSlow = await t.throwsAsync(slow.next(), { name: 'AbortError' })
    t.like(tooSlow?.cause, { code: 'ERR_HEARSAY_BUSY' })
    t.true((await slow.next()).done)

    const again = b.subscribe('posts', { lastEventId })
    // The replay is queued in one step, and is longer than a subscription's limit for live events.
    t.deepEqual(
      numbers(await take(again, count)),
      [...Array(count).keys()].map((n) => n + 1),
    )
    const next = again.next()
    await tc.clusters[1]?.leave()
    await t.throwsAsync(next, { name: 'AbortError' })
    t.throws(() => b.subscribe('posts'), { code: 'ERR_HEARSAY_STOPPED' })
  },
)

test('resumable-stream resumes a stream on another server', async (t) => {
  await using tc = await createPatientCluster(3)
  const { a, b, c, text, make } = streams(tc)
  const long = 'x'.repeat(1_500_000)

  const original = await a.resumableStream('s', make)
  text.write?.enqueue('one ')
  text.write?.enqueue(long)
  await catchUpAfterFallback(tc)
  t.is(await b.hasExistingStream('s'), true)
  t.is(await b.hasExistingStream('other'), null)
  const resumed = await resume(() => b.resumeExistingStream('s', 2))
  const joined = await resume(() => c.resumableStream('s', () => t.fail() as never))
  text.write?.enqueue(' two')
  text.write?.close()
  const whole = `one ${long} two`
  t.true((await read(original)) === whole)
  t.true((await read(resumed)) === whole.slice(2))
  t.true((await read(joined)) === whole)
  for (const reader of [b, c]) await until(async () => (await reader.hasExistingStream('s')) === 'DONE')
  t.is(await c.resumableStream('s', make), null)
})

// Readers detect a crashed writer from 2.2.13.
const withCrashDetection = /^2\.2\.1[0-2]$/.test(installedVersion(import.meta.url, 'resumable-stream') ?? '')
  ? test.skip
  : test.serial

withCrashDetection(
  'a resumable stream closes when its writer leaves, and can then be restarted',
  async (t) => {
    await using tc = await createPatientCluster(3)
    const { a, b, c, text, make } = streams(tc, { doneWatchdogIntervalMs: 50 })
    const original = await a.createNewResumableStream('s', make)
    text.write?.enqueue('half')
    await catchUpAfterFallback(tc)
    const resumed = await resume(() => b.resumeExistingStream('s'))
    const half = read(resumed)
    await tc.clusters[0]?.leave()
    t.is(await half, 'half', 'a reader on another server does not wait forever')
    await until(async () => (await c.hasExistingStream('s')) === null)

    // The writer's process may keep running, and an unhandled rejection here would crash it.
    text.write?.enqueue('unheard')
    text.write?.close()
    t.is(await read(original), 'halfunheard')

    const anew = await c.resumableStream('s', make)
    text.write?.enqueue('whole')
    text.write?.close()
    t.is(await read(anew), 'whole')
  },
)

type Room = HearsayEvents<{ room: number }>

const eventsOf = (cluster: Cluster): Room => new HearsayEvents(cluster)

test.serial(
  'a client can resume after all servers were replaced, even if only one had the events',
  async (t) => {
    await using tc = await createPatientCluster(2)
    const [first, second] = tc.clusters as [Cluster, Cluster]
    const a = eventsOf(first)
    eventsOf(second)
    const reader = a.subscribe('room')
    await a.publish('room', 0)
    const { value } = await reader.next()
    await reader.return?.()
    // Publish more than one page of events.
    for (let n = 1; n <= 2_000; n++) await a.publish('room', n)

    const third = await tc.add()
    eventsOf(third)
    // A leaving server hands its events only to members that it knows.
    await first.waitFor({ members: 3, timeoutMs: 60_000 })
    await first.leave()
    const c = eventsOf(await tc.add())
    await tc.converged({ timeoutMs: 60_000 })
    await second.leave()
    await third.leave()
    const missed: number[] = []
    for await (const [, n] of c.subscribe('room', { lastEventId: value[0] }))
      if (missed.push(n) === 2_000) break
    t.deepEqual(
      missed,
      Array.from({ length: 2_000 }, (_, n) => n + 1),
    )
  },
)

test.serial('leave() does not wait when no other server accepts the retained events', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const events = eventsOf(a)
  await events.publish('room', 1)
  const { name } = a.self
  // Waiting for this timeout would outlast the test.
  await a.leave({ timeoutMs: 600_000 })
  await until(() => b.size === 1)
  t.is(b.member(name)?.liveness, 'left')
})

withCrashDetection('resuming a stream fails if its writer does not answer', async (t) => {
  await using cluster = await Cluster.start()
  const clients = resumableStream(cluster)
  const context = createResumableStreamContext({ waitUntil: null, ...clients })
  await context.createNewResumableStream('chat', () => new ReadableStream())
  await clients.subscriber.unsubscribe('resumable-stream:rs:request:chat')
  const errors: string[] = []
  // A call can stay pending only if its timeout fires exactly on time, so make many calls.
  for (let i = 0; i < 40; i++) {
    context.resumeExistingStream('chat').catch((error) => errors.push(error.message))
    await sleep(5)
  }
  await until(() => errors.length === 40)
  t.deepEqual(new Set(errors), new Set(['Timeout waiting for ack']))
})

withCrashDetection('stopping a member ends its readers and its pending resumes', async (t) => {
  await using tc = await createPatientCluster(1)
  const clients = resumableStream(tc.clusters[0] as Cluster)
  const context = createResumableStreamContext({ waitUntil: null, ...clients })
  await context.createNewResumableStream('chat', () => new ReadableStream())
  const reading = read(await resume(() => context.resumeExistingStream('chat')))
  await clients.subscriber.unsubscribe('resumable-stream:rs:request:chat')
  const pending = t.throwsAsync(context.resumeExistingStream('chat'), { message: 'Timeout waiting for ack' })
  await new Promise(setImmediate)
  await tc.stopAll()
  await t.throwsAsync(context.hasExistingStream('chat'), { code: 'ERR_HEARSAY_STOPPED' })
  t.is(await reading, '')
  await pending
})

test.serial('a reader closes when a lazy member leaves, and does not start another', async (t) => {
  await using tc = await createPatientCluster(1)
  const { a, text, make } = streams(tc)
  const lazy = lazyCluster({
    profile: 'local',
    seeds: tc.clusters.map(({ self }) => self.address),
    joinTimeoutMs: 60_000,
  })
  t.teardown(() => lazy.leave())
  await a.createNewResumableStream('chat', make)
  await (await lazy()).ready({ timeoutMs: 60_000 })
  const b = createResumableStreamContext({ waitUntil: null, ...resumableStream(lazy) })
  text.write?.enqueue('half')
  const first = await resume(() => b.resumeExistingStream('chat'))
  await lazy.leave()
  const second = await resume(() => b.resumeExistingStream('chat'))
  await lazy.leave()
  t.deepEqual([await read(first), await read(second)], ['half', 'half'])
  await new Promise(setImmediate)
  t.is(await currentMember(), undefined)
})

withCrashDetection('a resume that times out does not restart a lazy member', async (t) => {
  const lazy = lazyCluster({ profile: 'local' })
  t.teardown(() => lazy.leave())
  const clients = resumableStream(lazy)
  const context = createResumableStreamContext({ waitUntil: null, ...clients })
  await context.createNewResumableStream('chat', () => new ReadableStream())
  await clients.subscriber.unsubscribe('resumable-stream:rs:request:chat')
  const pending = t.throwsAsync(context.resumeExistingStream('chat'), { message: 'Timeout waiting for ack' })
  await new Promise(setImmediate)
  await lazy.leave()
  // A second member starts and leaves while the resume is pending.
  t.is(await context.hasExistingStream('chat'), null)
  await lazy.leave()
  await pending
  t.is(await currentMember(), undefined)
})

test('a stop does not mistake a writer for a reader because of its stream ID', async (t) => {
  await using tc = await createPatientCluster(1)
  const { a, text, make } = streams(tc)
  await a.createNewResumableStream('x:rs:chunk:y', make)
  text.write?.enqueue('half')
  const stream = await resume(() => a.resumeExistingStream('x:rs:chunk:y'))
  // The writer would fail to parse the end of a stream, with an unhandled rejection.
  await tc.stopAll()
  t.is(await read(stream), 'half')
})

test('a server that started alone replays the events of the servers that it meets later', async (t) => {
  await using a = await Cluster.start({ name: 'a' })
  const early = new HearsayEvents<Posts>(a)
  const first = early.subscribe('posts')
  for (const n of [1, 2]) early.publish('posts', n)
  const lastEventId = (await take(first, 2))[0]?.[0]
  // The broadcasts must predate the second server, or it would receive them without a fetch.
  await sleep(1_100)
  await using b = await Cluster.start({ name: 'b' })
  const late = new HearsayEvents<Posts>(b)
  const alone = late.subscribe('posts', { lastEventId })
  late.publish('posts', 3)
  await take(alone, 1)
  await Promise.all([once(a, 'memberJoined'), once(b, 'memberJoined'), b.join([a.self.address])])
  late.publish('posts', 4)
  const resumed = late.subscribe('posts', { lastEventId })
  const replayed = await take(resumed, 2)
  late.publish('posts', 5)
  t.deepEqual(numbers([...replayed, ...(await take(resumed, 1))]).sort(), [2, 3, 4])
})

test('a fetch does not bring back events that are older than keepMs', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  new HearsayEvents<Posts>(a, { keepMs: 50 }).publish('posts', 1)
  await sleep(100)
  const events = new HearsayEvents<Posts>(b)
  events.publish('posts', 2)
  t.deepEqual(numbers(await take(events.subscribe('posts', { lastEventId: '0' }), 1)), [2])
})

/** Publishes one event, and returns the ID that a client gets with it. */
async function publishForId(events: HearsayEvents<Posts>, post: number): Promise<string | undefined> {
  const reader = events.subscribe('posts')
  await events.publish('posts', post)
  const [[id] = []] = await take(reader, 1)
  await reader.return?.()
  return id
}

/** Resumes a client, and lists the calls of `onGap` and its first `count` events in order. */
async function resumeWithGaps(
  events: HearsayEvents<Posts>,
  lastEventId: string | undefined,
  count: number,
): Promise<(number | 'gap')[]> {
  const seen: (number | 'gap')[] = []
  const reader = events.subscribe('posts', { lastEventId, onGap: () => seen.push('gap') })
  for (let n = 0; n < count; n++) seen.push(...numbers(await take(reader, 1)))
  await reader.return?.()
  return seen
}

/** Room for two small events. */
const TWO_EVENTS = { keepMs: 600_000, keepBytesMax: 1_200 }

test('onGap reports evicted events before the replay, but only if the client lacks them', async (t) => {
  await using cluster = await Cluster.start()
  const events = new HearsayEvents<Posts>(cluster, TWO_EVENTS)
  const ids = []
  for (const post of [0, 1, 2, 3]) ids.push(await publishForId(events, post))
  t.deepEqual(await resumeWithGaps(events, ids[0], 2), ['gap', 2, 3])
  t.deepEqual(await resumeWithGaps(events, ids[1], 2), [2, 3])
  t.deepEqual(await resumeWithGaps(events, ids[2], 1), [3])
  t.deepEqual(await resumeWithGaps(events, '0', 2), [2, 3])
})

test('onGap reports the events that another server has evicted', async (t) => {
  await using a = await Cluster.start({ failureDetector: { patienceMs: 30_000 } })
  const publisher = new HearsayEvents<Posts>(a, TWO_EVENTS)
  const lastEventId = await publishForId(publisher, 0)
  for (const post of [1, 2, 3]) await publishForId(publisher, post)
  // The broadcasts must predate the second server, or it would receive them without a fetch.
  await sleep(1_100)
  await using b = await Cluster.start({ seeds: [a.self.address], failureDetector: { patienceMs: 30_000 } })
  await b.waitFor({ members: 2, timeoutMs: 60_000 })
  let gaps = 0
  new HearsayEvents<Posts>(b, { keepMs: 600_000 }).subscribe('posts', { lastEventId, onGap: () => gaps++ })
  await until(() => gaps > 0)
  t.is(gaps, 1)
})

test('onGap reports expired events, but not a quiet topic that the server has kept subscribing to', async (t) => {
  await using cluster = await Cluster.start()
  const events = new HearsayEvents<Posts>(cluster, { keepMs: 50 })
  // This reader keeps the server's subscription open.
  events.subscribe('posts')
  const ids = [await publishForId(events, 0), await publishForId(events, 1)]
  await sleep(60)
  // An event of any topic removes the expired ones.
  await events.publish('others' as 'posts', 0)
  const gaps: number[] = []
  const readers = ids.map((lastEventId, index) =>
    events.subscribe('posts', { lastEventId, onGap: () => gaps.push(index) }),
  )
  await until(() => gaps.length > 0)
  await events.publish('posts', 2)
  for (const reader of readers) t.deepEqual(numbers(await take(reader, 1)), [2])
  t.deepEqual(gaps, [0])
})

test('onGap reports an old ID that no server knows, and a malformed ID', async (t) => {
  await using before = await Cluster.start()
  const oldId = await publishForId(new HearsayEvents<Posts>(before), 0)
  await sleep(60)
  await using cluster = await Cluster.start()
  const events = new HearsayEvents<Posts>(cluster, { keepMs: 50 })
  const gaps: unknown[] = []
  for (const lastEventId of [undefined, '', 'not an ID', oldId])
    events.subscribe('posts', { lastEventId, onGap: () => gaps.push(lastEventId) })
  await until(() => gaps.includes(oldId))
  t.deepEqual(gaps, ['not an ID', oldId])
})

test('onGap reports a server that does not send its events', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters.map((cluster) => new HearsayEvents<Posts>(cluster, { keepMs: 600_000 }))
  const lastEventId = await publishForId(b as HearsayEvents<Posts>, 0)
  tc.partition([0], [1])
  await a?.publish('posts', 1)
  await b?.publish('posts', 2)
  t.deepEqual(await resumeWithGaps(b as HearsayEvents<Posts>, lastEventId, 1), ['gap', 2])
  tc.heal()
})

test('a failure of onGap aborts the subscription, and onGap must be a function', async (t) => {
  await using cluster = await Cluster.start()
  const events = new HearsayEvents<Posts>(cluster)
  const cause = new Error('cannot reload')
  const reader = events.subscribe('posts', { lastEventId: '!', onGap: () => Promise.reject(cause) })
  t.is((await t.throwsAsync(reader.next(), { name: 'AbortError' })).cause, cause)
  t.throws(() => events.subscribe('posts', { onGap: 'reload' as never }), { code: 'ERR_HEARSAY_ARGUMENT' })
})

/** Resumes a client, and resolves with the number of calls of `onGap` once the replay is over. */
async function countGaps(events: HearsayEvents<Posts>, lastEventId: string | undefined): Promise<number> {
  let gaps = 0
  const reader = events.subscribe('posts', { lastEventId, onGap: () => gaps++ })
  await events.publish('posts', -1)
  for await (const [, post] of reader) if (post === -1) break
  return gaps
}

const postsOf = (cluster: Cluster | undefined) =>
  new HearsayEvents<Posts>(cluster as Cluster, { keepMs: 600_000 })

/** Publishes an event that servers without a subscription do not get. */
async function publishUnheard(tc: TestCluster, index: number): Promise<void> {
  await postsOf(tc.clusters[index]).publish('posts', 1)
  // Members keep a broadcast for a second, for a subscriber that is about to start.
  await sleep(1_100)
}

for (const [exit, gaps] of [
  ['stop', 1],
  ['leave', 0],
] as const) {
  test(`onGap is called ${gaps} times after the ${exit} of the only server that kept an event`, async (t) => {
    await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
    const [a, b] = [postsOf(tc.clusters[0]), postsOf(tc.clusters[1])]
    const lastEventId = await publishForId(a, 0)
    await publishUnheard(tc, 2)
    await tc.clusters[2]?.[exit]()
    await until(() => tc.clusters.slice(0, 2).every(({ size }) => size === 2))
    t.is(await countGaps(b, lastEventId), gaps)
    const restarted = postsOf(await tc.restart(2))
    await until(() => tc.clusters[2]?.size === 3)
    t.is(await countGaps(restarted, lastEventId), gaps, 'also on the successor of that server')
    t.is(await countGaps(a, lastEventId), 0, 'not on a server that has received all events of the topic')
    const laterId = await publishForId(a, 2)
    t.is(await countGaps(postsOf(await tc.add()), laterId), 0, 'not for an ID from after the exit')
  })
}

test('onGap reports a crash that no server has seen', async (t) => {
  await using before = await Cluster.start()
  const lastEventId = await publishForId(postsOf(before), 0)
  await before.stop()
  await using restarted = await Cluster.start()
  t.is(await countGaps(postsOf(restarted), lastEventId), 1)
})
