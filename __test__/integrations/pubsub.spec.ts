import { setImmediate } from 'node:timers/promises'
import test from 'ava'
import { buildSchema, type ExecutionResult, parse, subscribe } from 'graphql'
import type { Message } from 'mqemitter'
import type { Cluster } from '../../ts/index.ts'
import { HearsayPubSub } from '../../ts/integrations/graphql-subscriptions.ts'
import { HearsayEmitter } from '../../ts/integrations/mqemitter.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster } from '../support/steady.ts'

type Listener = (message: Message, done: () => void) => void

/** Resolves with the next message on a topic. */
const next = (emitter: HearsayEmitter, topic: string): Promise<Message> =>
  new Promise((resolve) => {
    const listener: Listener = (message, done) => {
      emitter.removeListener(topic, listener)
      resolve(message)
      done()
    }
    emitter.on(topic, listener)
  })

staggerTests()

test('a GraphQL subscription receives events from all servers', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters.map((cluster) => new HearsayPubSub(cluster)) as [HearsayPubSub, HearsayPubSub]
  const schema = buildSchema(`type Query { ok: Boolean } type Subscription { said(to: ID!): String }`)
  const rootValue = { said: ({ to }: { to: string }) => a.asyncIterableIterator([`said ${to}`, 'said']) }
  const document = parse('subscription { said(to: 1) }')
  const results = (await subscribe({ schema, document, rootValue })) as AsyncGenerator<ExecutionResult>

  const first = results.next()
  await b.publish('said 2', { said: 'not to 1' })
  await b.publish('said 1', { said: 'by b' })
  await b.publish('said', { said: 'to all' })
  t.like(await first, { value: { data: { said: 'by b' } } })
  t.like(await results.next(), { value: { data: { said: 'to all' } } })
  await a.publish('said 1', { said: 'by a' })
  t.like(await results.next(), { value: { data: { said: 'by a' } } })
  t.like(await results.return(undefined), { done: true })
})

test('HearsayPubSub preserves dates and bytes, isolates names, and rejects invalid triggers', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [one, two] = tc.clusters as [Cluster, Cluster]
  const [a, b] = [new HearsayPubSub(one), new HearsayPubSub(two)]
  const other = new HearsayPubSub(one, { name: 'other' })
  await other.subscribe('t', () => t.fail())
  const payload = { at: new Date(7), bytes: Buffer.from('x') }
  const got = new Promise((resolve) => a.subscribe('t', resolve))
  await b.publish('t', payload)
  t.deepEqual(await got, payload)
  await t.throwsAsync(a.publish(undefined as never, 1), { code: 'ERR_HEARSAY_ARGUMENT' })
  await t.throwsAsync(
    a.subscribe(undefined as never, () => {}),
    { code: 'ERR_HEARSAY_ARGUMENT' },
  )
  a.unsubscribe(99)
  await tc.stopAll()
  await t.throwsAsync(a.publish('t', 1), { code: 'ERR_HEARSAY_STOPPED' })
})

test('an event that a subscriber publishes does not overtake the current event', async (t) => {
  await using tc = await createTestCluster(1)
  const pubsub = new HearsayPubSub(tc.clusters[0] as Cluster)
  const received: number[] = []
  await pubsub.subscribe('t', (step: number) => step === 1 && pubsub.publish('t', 2))
  await pubsub.subscribe('t', (step: number) => received.push(step))
  await pubsub.publish('t', 1)
  t.deepEqual(received, [1, 2])
})

test('HearsayPubSub accepts long triggers, rejects patterns, and types its payloads', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters.map((cluster) => new HearsayPubSub<Record<string, number>>(cluster)) as [
    HearsayPubSub<Record<string, number>>,
    HearsayPubSub<Record<string, number>>,
  ]
  for (const length of [225, 226, 256, 5_000]) {
    const trigger = 'x'.repeat(length)
    const got = new Promise((resolve) => a.subscribe(trigger, resolve))
    await a.subscribe(`${trigger.slice(1)}y`, () => t.fail())
    await b.publish(trigger, length)
    t.is(await got, length)
  }
  // @ts-expect-error These events are numbers.
  await b.publish('t', 'text')
  await t.throwsAsync(
    a.subscribe('t*', () => {}, { pattern: true }),
    { code: 'ERR_HEARSAY_ARGUMENT' },
  )
  for (const iterate of [a.asyncIterableIterator, a.asyncIterator]) {
    t.throws(() => iterate.call(a, ['t*'], { pattern: true }), {
      code: 'ERR_HEARSAY_ARGUMENT',
      message: /t\*/,
    })
  }
  const received = a.asyncIterator<number>('last')
  const next = received.next()
  await setImmediate()
  await b.publish('last', 5)
  t.is((await next).value, 5)
})

test('HearsayEmitter delivers each message once and in order to the listeners of all members', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters.map((cluster) => new HearsayEmitter(cluster)) as [HearsayEmitter, HearsayEmitter]
  const received: unknown[][] = [[], []]
  for (const [i, emitter] of [a, b].entries()) {
    emitter.on('rooms/+/n', ({ payload }, done) => {
      received[i]?.push(payload)
      done()
    })
  }
  const ended = next(b, 'end')
  for (let n = 0; n < 500; n++) a.emit({ topic: 'rooms/1/n', payload: n })
  a.emit({ topic: 'end', payload: Buffer.from([0, 255]), retain: false })
  t.deepEqual(await ended, { topic: 'end', payload: Buffer.from([0, 255]), retain: false })
  t.deepEqual(received, [[...Array(500).keys()], [...Array(500).keys()]])
})

test('HearsayEmitter delivers messages that exceed the broadcast limit, in order', async (t) => {
  await using tc = await createSteadyCluster(2, { limits: { valueBytesMax: 1_000 } })
  const [a, b] = tc.clusters.map((cluster) => new HearsayEmitter(cluster)) as [HearsayEmitter, HearsayEmitter]
  const received: unknown[] = []
  b.on('t', ({ payload }, done) => {
    received.push(payload)
    done()
  })
  const ended = next(b, 'end')
  const payloads = [1_000, 20_000, 10, 5_001].map((length) => Buffer.alloc(length, `${length}`))
  for (const payload of payloads) a.emit({ topic: 't', payload })
  a.emit({ topic: 'end' })
  await ended
  t.deepEqual(received, payloads)
})

test('a closed HearsayEmitter receives nothing, and emit() passes errors to its callback', async (t) => {
  await using tc = await createSteadyCluster(2, { limits: { valueBytesMax: 1_000 } })
  const [a, b] = tc.clusters.map((cluster) => new HearsayEmitter(cluster)) as [HearsayEmitter, HearsayEmitter]
  const third = new HearsayEmitter(tc.clusters[1] as Cluster)
  b.on('#', () => t.fail())
  await new Promise<void>((resolve) => b.close(resolve))
  const received = next(third, 't')
  a.emit({ topic: 't' })
  t.deepEqual(await received, { topic: 't' })

  const emit = (emitter: HearsayEmitter, message: Message): Promise<Error | undefined> =>
    new Promise((resolve) => emitter.emit(message, resolve))
  t.is((await emit(b, { topic: 't' }))?.message, 'mqemitter is closed')
  t.like(await emit(a, { topic: 't', payload: Buffer.alloc(33 * 1_048_576) }), { code: 'ERR_HEARSAY_VALUE' })
  // MQEmitter throws for too many levels, so such a message must not reach other members.
  t.throws(() => a.emit({ topic: 'a/'.repeat(200) }))
  t.is(await emit(a, { topic: 't' }), undefined)
  await tc.stopAll()
  t.like(await emit(a, { topic: 't' }), { code: 'ERR_HEARSAY_STOPPED' })
})
