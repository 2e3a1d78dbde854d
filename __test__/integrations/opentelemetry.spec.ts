import { AsyncLocalStorage } from 'node:async_hooks'
import { tracingChannel } from 'node:diagnostics_channel'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import {
  type Context,
  context,
  createContextKey,
  metrics,
  propagation,
  ROOT_CONTEXT,
  SpanKind,
  SpanStatusCode,
  type TextMapPropagator,
  trace,
} from '@opentelemetry/api'
import { MeterProvider, MetricReader } from '@opentelemetry/sdk-metrics'
import { InMemorySpanExporter } from '@opentelemetry/sdk-trace'
import * as conventions from '@opentelemetry/semantic-conventions/incubating'
import anyTest, { type ExecutionContext } from 'ava'
import { nativeOf } from '../../ts/addon/natives.ts'
import { cache } from '../../ts/cache/index.ts'
import { after } from '../../ts/common/timers.ts'
import { Cluster, type ClusterOptions, type TraceEvent } from '../../ts/index.ts'
import { type InstrumentOptions, instrument } from '../../ts/integrations/opentelemetry.ts'
import { CONTEXT_TOPIC } from '../../ts/messages/envelope.ts'
import { presence } from '../../ts/presence/index.ts'
import { faults } from '../../ts/testing.ts'
import { startSteadyMember } from '../support/steady.ts'
import { startTracingSdk } from '../support/tracing-sdk.mjs'
import { until } from '../support/until.ts'

// The SDK is global, so the tests run serially.
const test = anyTest.serial
const exporter = new InMemorySpanExporter()
startTracingSdk(exporter)
const tracer = trace.getTracer('test')
test.beforeEach(() => exporter.reset())

/** Starts instrumented members named m0, m1 and so on. */
async function start(
  t: ExecutionContext,
  count: number,
  options: ClusterOptions | ((n: number) => ClusterOptions) = {},
  how?: InstrumentOptions,
) {
  const all: Cluster[] = []
  for (let n = 0; n < count; n++) {
    const seeds = all.slice(0, 1).map(({ self }) => self.address)
    const own = typeof options === 'function' ? options(n) : options
    const cluster = await startSteadyMember({ name: `m${n}`, seeds, tags: { n: String(n) }, ...own })
    t.teardown(() => cluster.stop())
    instrument(cluster, how)
    all.push(cluster)
  }
  await Promise.all(all.map((cluster) => cluster.waitFor({ members: count })))
  return all as [Cluster, Cluster, ...Cluster[]]
}

const traceId = (): string | undefined => trace.getSpanContext(context.active())?.traceId
const baggage = (): string | undefined => propagation.getActiveBaggage()?.getEntry('user')?.value

/** Runs `act` in a new trace, and passes it the trace ID. */
const inTrace = <T>(act: (id: string) => T): T =>
  tracer.startActiveSpan('root', { root: true }, (span) => {
    span.end()
    return act(span.spanContext().traceId)
  })

function withBaggage<T>(entries: Record<string, string>, act: () => T): T {
  const pairs = Object.entries(entries).map(([key, value]) => [key, { value }])
  const bag = propagation.createBaggage(Object.fromEntries(pairs))
  return context.with(propagation.setBaggage(context.active(), bag), act)
}

/** Waits for `count` finished hearsay spans, and formats each as `parent > name KIND error`. */
async function spans(count: number): Promise<string[]> {
  const own = () => exporter.getFinishedSpans().filter(({ name }) => name !== 'root')
  await until(() => own().length >= count)
  const byId = new Map(exporter.getFinishedSpans().map((span) => [span.spanContext().spanId, span]))
  const shown = own().map(({ name, kind, status, attributes, parentSpanContext }) => {
    const parent = byId.get(parentSpanContext?.spanId ?? '')
    const error = status.code === SpanStatusCode.ERROR ? ` ${attributes['error.type']}` : ''
    return `${parent?.name} ${SpanKind[parent?.kind ?? 0]} > ${name} ${SpanKind[kind]}${error}`
  })
  return shown.sort()
}

const attributesOf = (name: string) =>
  exporter.getFinishedSpans().find((span) => span.name === name)?.attributes

/**
 * Adds handlers on `to`. Returns a function that makes a request, send, query and broadcast, and collects the
 * results of `read` in the handlers.
 */
function everyCall<T>(from: Cluster, to: Cluster, read: (payload: unknown) => T) {
  const seen: T[] = []
  const note = (payload: unknown): void => void seen.push(read(payload))
  to.subscribe('topic', note)
  to.respond('topic', note)
  return async (payload: unknown = null): Promise<T[]> => {
    const { name, tags } = to.self
    await from.request(name, 'topic', payload)
    await from.send(name, 'topic', payload)
    for await (const { error } of from.query('topic', payload, { filter: { tags } })) if (error) throw error
    from.broadcast('topic', payload)
    await until(() => seen.length === 4)
    return seen.splice(0)
  }
}

test('calls and handlers create spans that follow the semantic conventions', async (t) => {
  const [a, b] = await start(t, 2, {}, { template: (topic) => topic.replace(/\d+/g, '{id}') })
  b.respond('price/7', () => 1)
  for (const cluster of [a, b]) {
    cluster.respond('stock', async () => 2)
    cluster.subscribe('news/7', () => {})
  }
  await inTrace(async () => {
    await a.request('m1', 'price/7', 'secret')
    await a.request({ tags: { n: '1' } }, 'price/7')
    await a.request('m0', 'stock')
    for await (const { value } of a.query('stock')) t.is(value, 2)
    await a.send('m1', 'news/7', 'secret')
    await a.send('m0', 'news/7')
    a.broadcast('news/7', 'secret')
    await a.lock('secret', () => t.is((trace.getActiveSpan() as { name?: string }).name, 'root'))
    await a.state.update('secret', () => (trace.getActiveSpan() as { name?: string }).name ?? '')
    t.is(a.state.get('secret'), 'update')
  })
  const expected = {
    'root INTERNAL > price/{id} CLIENT': 2,
    'price/{id} CLIENT > price/{id} SERVER': 2,
    'root INTERNAL > stock CLIENT': 2,
    'stock CLIENT > stock SERVER': 3,
    'root INTERNAL > send news/{id} PRODUCER': 2,
    'send news/{id} PRODUCER > process news/{id} CONSUMER': 2,
    'root INTERNAL > broadcast news/{id} PRODUCER': 1,
    'broadcast news/{id} PRODUCER > process news/{id} CONSUMER': 2,
    'root INTERNAL > lock INTERNAL': 1,
    'root INTERNAL > update INTERNAL': 1,
  }
  const lines = Object.entries(expected).flatMap(([line, count]) => new Array(count).fill(line))
  t.deepEqual(await spans(lines.length), lines.sort())
  t.deepEqual(attributesOf('price/{id}'), { 'rpc.system.name': 'hearsay', 'rpc.method': 'price/{id}' })
  const messaging = (name: string, type: string, self: string) => ({
    'messaging.system': 'hearsay',
    'messaging.operation.name': name,
    'messaging.operation.type': type,
    'messaging.destination.name': 'news/7',
    'messaging.destination.template': 'news/{id}',
    'messaging.client.id': self,
  })
  t.deepEqual(attributesOf('broadcast news/{id}'), messaging('broadcast', 'send', 'm0'))
  t.deepEqual(attributesOf('send news/{id}'), messaging('send', 'send', 'm0'))
  const processed = exporter.getFinishedSpans().filter(({ name }) => name === 'process news/{id}')
  t.deepEqual(
    processed.map(({ attributes }) => attributes).find((one) => one['messaging.client.id'] === 'm1'),
    messaging('process', 'process', 'm1'),
  )
  const known = new Set<unknown>(
    Object.entries(conventions).map(([name, value]) => name.startsWith('ATTR_') && value),
  )
  for (const { kind, attributes, links, parentSpanContext } of exporter.getFinishedSpans()) {
    for (const name of Object.keys(attributes)) t.true(known.has(name), name)
    t.notRegex(JSON.stringify(attributes), /secret/)
    const linked = links.map((link) => link.context.spanId)
    t.deepEqual(linked, kind === SpanKind.CONSUMER ? [parentSpanContext?.spanId] : [])
  }
})

test('failures set the status and error.type, and record no message', async (t) => {
  const [a, b] = await start(t, 2)
  b.respond('fails', () => Promise.reject(Object.assign(new Error('secret'), { code: 'E_STOCK' })))
  b.respond('hangs', () => new Promise(() => {}))
  await using _held = await a.lock('secret')
  await inTrace(async () => {
    await t.throwsAsync(a.request('m1', 'fails'))
    for await (const { error } of a.query('fails')) t.truthy(error)
    const aborting = new AbortController()
    const answers = a.query('hangs', null, { signal: aborting.signal })
    aborting.abort()
    await t.throwsAsync(answers.next(), { name: 'AbortError' })
    t.throws(() => a.query('wrong', 1n), { code: 'ERR_HEARSAY_CODEC' })
    await t.throwsAsync(a.send('nobody', 'mail'))
    t.throws(() => a.broadcast('news', 1n))
    await t.throwsAsync(a.lock('secret', { timeoutMs: 0 }))
    await t.throwsAsync(a.state.update('secret', () => JSON.parse('secret')))
  })
  t.deepEqual(await spans(10), [
    'fails CLIENT > fails SERVER E_STOCK',
    'fails CLIENT > fails SERVER E_STOCK',
    'root INTERNAL > broadcast news PRODUCER ERR_HEARSAY_CODEC',
    'root INTERNAL > fails CLIENT ERR_HEARSAY_RESPONDER',
    'root INTERNAL > fails CLIENT ERR_HEARSAY_RESPONDER',
    'root INTERNAL > hangs CLIENT ABORT_ERR',
    'root INTERNAL > lock INTERNAL ERR_HEARSAY_TIMEOUT',
    'root INTERNAL > send mail PRODUCER ERR_HEARSAY_UNKNOWN_MEMBER',
    'root INTERNAL > update INTERNAL SyntaxError',
    'root INTERNAL > wrong CLIENT ERR_HEARSAY_CODEC',
  ])
  t.notRegex(
    JSON.stringify(exporter.getFinishedSpans().map(({ status, events }) => [status, events])),
    /secret/,
  )
})

test('spans in a namespace are named after it, and internal traffic creates no spans', async (t) => {
  const [a, b] = await start(t, 2)
  const [from, to] = [a.namespace('shop', { codec: 'bytes' }), b.namespace('shop', { codec: 'bytes' })]
  to.respond('cart/7', (payload) => payload)
  to.subscribe('cart/7', () => {})
  await inTrace(async () => {
    const bytes = Uint8Array.of(0, 255)
    t.deepEqual(await from.request('m1', 'cart/7', bytes), bytes)
    from.broadcast('cart/7', bytes)
    await from.lock('cart/7', () => {})
    await from.state.update('cart/7', () => bytes)
    for (let n = 0; n < 8; n++) await a.claim(`job ${n}`)
  })
  t.deepEqual(await spans(6), [
    'broadcast shop PRODUCER > process shop CONSUMER',
    'root INTERNAL > broadcast shop PRODUCER',
    'root INTERNAL > lock INTERNAL',
    'root INTERNAL > shop CLIENT',
    'root INTERNAL > update INTERNAL',
    'shop CLIENT > shop SERVER',
  ])
})

test("a handler runs in its caller's context, with baggage and the sampling decision", async (t) => {
  const [a, b] = await start(t, 2)
  const call = everyCall(a, b, () => {
    const child = tracer.startSpan('root')
    return [traceId(), baggage(), child.isRecording()]
  })
  await inTrace(async (id) => {
    t.deepEqual(await withBaggage({ user: 'ada é' }, call), new Array(4).fill([id, 'ada é', true]))
  })
  await spans(8)
  exporter.reset()
  const unsampled = { traceId: 'a'.repeat(32), spanId: 'b'.repeat(16), traceFlags: 0 }
  const seen = await context.with(trace.setSpanContext(ROOT_CONTEXT, unsampled), () =>
    withBaggage({ user: 'bo' }, call),
  )
  t.deepEqual(seen, new Array(4).fill([unsampled.traceId, 'bo', false]))
  t.deepEqual(await spans(0), [])
})

test('a handler registered within a span does not join that trace, but keeps other async stores', async (t) => {
  const [a, b] = await start(t, 2)
  const store = new AsyncLocalStorage<string>()
  const call = store.run('at subscribe', () =>
    inTrace(() => everyCall(a, b, () => [traceId(), store.getStore()])),
  )
  t.deepEqual(await call(), new Array(4).fill([undefined, 'at subscribe']))
  t.deepEqual(await spans(0), [])
  await inTrace(async (id) => t.deepEqual(await call(), new Array(4).fill([id, 'at subscribe'])))
})

test('each broadcast keeps its own context, across chunks and a partition', async (t) => {
  const [a, b] = await start(t, 2)
  const sent: (string | undefined)[] = []
  const received: (string | undefined)[] = []
  b.subscribe('news', () => void received.push(traceId()))
  const burst = (): void => {
    for (let n = 0; n < 300; n++) {
      const say = (): void => {
        a.broadcast('unheard', n)
        for (let twice = 0; twice <= n % 2; twice++) {
          sent.push(traceId())
          a.broadcast('news', 'x'.repeat((n * 131) % 2_000))
        }
      }
      const unsampled = { traceId: String(n).padStart(32, 'c'), spanId: 'b'.repeat(16), traceFlags: 0 }
      if (n % 3 === 0) say()
      else if (n % 3 === 1) inTrace(say)
      else context.with(trace.setSpanContext(ROOT_CONTEXT, unsampled), say)
    }
  }
  burst()
  await until(() => received.length === sent.length)
  faults(a).cut([b.self.address])
  burst()
  const dropped = a.metrics().dropped.fault ?? 0
  await until(() => (a.metrics().dropped.fault ?? 0) > dropped)
  faults(a).heal()
  await until(() => received.length === sent.length)
  t.deepEqual(received, sent)
})

test('a call outside any span sends no extra bytes', async (t) => {
  const [a, b] = await start(t, 2)
  const received: unknown[] = []
  b.subscribe('news', (payload) => void received.push(payload))
  const keptBy = async (say: () => void): Promise<number> => {
    const [before, count] = [a.metrics().messages.bytesKept, received.length]
    say()
    await until(() => received.length > count)
    return a.metrics().messages.bytesKept - before
  }
  const bare = await keptBy(() => {
    nativeOf(a).publish('news', Buffer.from('1'))
    nativeOf(a).flushMessages()
  })
  t.is(await keptBy(() => withBaggage({ user: 'ada' }, () => a.broadcast('news', 1))), bare)
  t.true((await keptBy(() => inTrace(() => a.broadcast('news', 1)))) > bare)
})

test('tracing sends no extra chunks to members without subscribers', async (t) => {
  const [a, ...others] = await start(t, 5)
  const round = async (): Promise<number[]> => {
    const before = others.map((cluster) => cluster.metrics().messages.chunksReceived)
    for (let n = 0; n < 5; n++) await a.broadcast('news', n).reached({ timeoutMs: 60_000 })
    return others.map((cluster, at) => cluster.metrics().messages.chunksReceived - (before[at] ?? 0))
  }
  // Until its streams are open, a sender does not know what the others subscribe to.
  await round()
  const plain = await round()
  t.deepEqual([...plain].sort(), [0, 0, 5, 5], 'two members keep a backup of every chunk')
  t.deepEqual(await inTrace(round), plain)
})

test('a payload of exactly limits.valueBytesMax arrives, without its context if necessary', async (t) => {
  const valueBytesMax = 4_096
  const [a, b] = await start(t, 2, { codec: 'bytes', limits: { valueBytesMax } })
  const call = everyCall(a, b, (payload) => [(payload as Buffer).length, traceId()])
  await inTrace(async (id) => {
    const direct = [valueBytesMax, undefined]
    t.deepEqual(await call(Buffer.alloc(valueBytesMax)), [
      direct,
      direct,
      [valueBytesMax, id],
      [valueBytesMax, id],
    ])
    for (let bytes = valueBytesMax - 130; bytes < valueBytesMax; bytes += 10) {
      t.deepEqual(
        (await call(Buffer.alloc(bytes))).map(([length]) => length),
        new Array(4).fill(bytes),
      )
    }
    await t.throwsAsync(a.request('m1', 'topic', Buffer.alloc(valueBytesMax + 1)), {
      code: 'ERR_HEARSAY_VALUE',
    })
    await t.throwsAsync(a.request('m1', 't'.repeat(257), Buffer.alloc(1)), { code: 'ERR_HEARSAY_TOPIC' })
  })
})

/**
 * The largest baggage that W3C Baggage requires a carrier to support: 64 members in 8,192 bytes. The first is
 * `user`.
 */
const FULL_BAGGAGE = Object.fromEntries([
  ['user', 'a'.repeat(123)],
  ...Array.from({ length: 63 }, (_, n) => [`k${100 + n}`, 'x'.repeat(122)]),
])

test('baggage of 64 members and 8,192 bytes reaches every handler', async (t) => {
  const [a, b] = await start(t, 2)
  const members = () =>
    propagation
      .getActiveBaggage()
      ?.getAllEntries()
      .map(([key, { value }]) => `${key}=${value}`)
  const call = everyCall(a, b, () => [traceId(), members()?.join().length, members()?.length])
  await inTrace(async (id) => {
    t.deepEqual(await withBaggage(FULL_BAGGAGE, call), new Array(4).fill([id, 8_192, 64]))
  })
  for (const member of [a, b]) t.deepEqual(member.metrics().tracing, { malformed: 0, oversized: 0 })
})

test('a request or send keeps its trace when its baggage does not fit', async (t) => {
  const [a, b] = await start(t, 2, { limits: { valueBytesMax: 4_096 } })
  const call = everyCall(a, b, () => [traceId(), baggage()?.length])
  await inTrace(async (id) => {
    const [direct, toAll] = [
      [id, undefined],
      [id, 123],
    ]
    t.deepEqual(await withBaggage(FULL_BAGGAGE, call), [direct, direct, toAll, toAll])
  })
})

test('a propagator that reads the active context continues the trace', async (t) => {
  const [a, b] = await start(t, 2)
  const call = everyCall(a, b, traceId)
  t.teardown(() => {
    propagation.disable()
    startTracingSdk(exporter)
  })
  // Imitate Sentry: its manager activates a copy of a context, and its propagator injects only the active
  // one.
  const store = new AsyncLocalStorage<Context>()
  const copy = createContextKey('copy')
  context.disable()
  t.teardown(() => context.disable())
  context.setGlobalContextManager({
    active: () => store.getStore() ?? ROOT_CONTEXT,
    with: (given, act, self, ...args) =>
      store.run(given.setValue(copy, true), () => act.apply(self as never, args)),
    bind: (_, target) => target,
    enable() {
      return this
    },
    disable() {
      return this
    },
  })
  propagation.disable()
  propagation.setGlobalPropagator({
    inject(given, carrier, setter) {
      if (given === context.active()) setter.set(carrier, 'span', JSON.stringify(trace.getSpanContext(given)))
    },
    extract: (given, { span }) => trace.setSpanContext(given, JSON.parse(span)),
    fields: () => ['span'],
  })
  await inTrace(async (id) => t.deepEqual(await call(), new Array(4).fill(id)))
})

test('background work adds no span to the trace of the request that started it', async (t) => {
  const [a, b] = await start(t, 2)
  const options = { load: (key: string) => key }
  const users = (cluster: Cluster) => cache(cluster, 'users', options)
  await Promise.all([users(b).get('first'), presence(b).ready])
  const id = await inTrace(async (id) => {
    await Promise.all([users(a).get('first'), presence(a).ready])
    presence(a).add('room', 'ada')
    return id
  })
  await until(() => presence(b).count('room') > 0)
  exporter.reset()

  await using c = await startSteadyMember({ name: 'm2', seeds: [a.self.address] })
  await Promise.all([users(c).get('first'), presence(c).ready])
  presence(c).add('room', 'bob')
  await until(() => presence(a).count('room') > 1)
  await users(a).delete('first')
  await c.leave()
  await until(() => presence(a).count('room') < 2)
  const late = exporter.getFinishedSpans().filter((span) => span.spanContext().traceId === id)
  t.deepEqual(
    late.map(({ name }) => name),
    [],
  )
})

test('listeners, leaders and timers of a member that started in a request run outside its trace', async (t) => {
  const store = new AsyncLocalStorage<string>()
  const seen: Record<string, unknown> = {}
  const note = (name: string) => (): void => {
    seen[name] = [traceId(), store.getStore()]
  }
  const a = await inTrace(() =>
    store.run('kept', async () => {
      const [a] = await start(t, 1)
      a.once('memberJoined', note('listener'))
      a.lead('task', note('leader'))
      after(1, note('timer'))
      return a
    }),
  )
  await using _b = await Cluster.start({ seeds: [a.self.address] })
  await until(() => Object.keys(seen).length >= 3)
  const outside = [undefined, 'kept']
  t.deepEqual(seen, { listener: outside, leader: outside, timer: outside })
})

test('100 KiB of baggage is dropped and counted, and the trace continues', async (t) => {
  const [a, b] = await start(t, 2)
  const call = everyCall(a, b, () => [traceId(), baggage()])
  // The SDK's own propagator sends at most 8,192 bytes.
  const inflate = (event: unknown): void => {
    ;(event as TraceEvent).carrier.baggage += `,more=${'x'.repeat(102_400)}`
  }
  const { start: calls } = tracingChannel('hearsay:call')
  calls.subscribe(inflate)
  t.teardown(() => void calls.unsubscribe(inflate))
  await inTrace(async (id) => {
    t.deepEqual(await withBaggage({ user: 'ada' }, call), new Array(4).fill([id, undefined]))
  })
  t.deepEqual(a.metrics().tracing, { malformed: 0, oversized: 4 })
})

test('a malformed context is dropped and counted, and its message is handled', async (t) => {
  const [a, b] = await start(t, 2)
  const received: unknown[] = []
  const note = (payload: unknown): void => void received.push([payload, traceId(), baggage()])
  b.subscribe('topic', note)
  b.respond('topic', note)
  const native = nativeOf(a)
  const one = Buffer.from('1')
  const contexts = [
    'no pairs',
    'a:é\n',
    'a:b\n\0',
    'traceparent:00-zz\nbaggage:user=x\n',
    `traceparent:00-${'0'.repeat(32)}-${'1'.repeat(16)}-00\n`,
  ]
  for (const context of contexts) {
    native.publish('topic', one, context)
    native.send('m1', 'topic', one, 5_000, context)
    native.request('m1', 'topic', one, 5_000, context)
    native.query('topic', one, [], 5_000, context)
  }
  native.publish(CONTEXT_TOPIC, Buffer.from(`a:${'b'.repeat(50_000)}\n`))
  native.publish('topic', one)
  const envelopes = [[], [9], [9, 0, 1], [0, 0, 9, 0, 1], [0, 0, 1, 0, 255]]
  for (const bytes of envelopes) {
    native.send('m1', CONTEXT_TOPIC, Buffer.from(bytes), 5_000)
    native.request('m1', CONTEXT_TOPIC, Buffer.from(bytes), 5_000)
  }
  native.flushMessages()
  const handled = contexts.length * 4 + 1
  const malformed = handled + envelopes.length * 2
  await until(() => received.length >= handled && b.metrics().tracing.malformed >= malformed)
  t.deepEqual(received, new Array(handled).fill([1, undefined, undefined]))
  t.true(b.prometheus().includes(`hearsay_events_total{part="tracing",event="malformed"} ${malformed}\n`))
  t.throws(() => a.broadcast(CONTEXT_TOPIC), { code: 'ERR_HEARSAY_TOPIC' })
})

test('an exception in a propagator or template does not fail the call', async (t) => {
  const fail = (): never => {
    throw new Error('broken')
  }
  const [a, b] = await start(t, 2, {}, { template: fail })
  const call = everyCall(a, b, traceId)
  t.teardown(() => {
    propagation.disable()
    startTracingSdk(exporter)
  })
  const broken: TextMapPropagator[] = [
    { inject: fail, extract: (given) => given, fields: () => [] },
    { inject: (_, carrier, setter) => setter.set(carrier, 'k', 'v'), extract: fail, fields: () => ['k'] },
  ]
  for (const propagator of broken) {
    propagation.disable()
    propagation.setGlobalPropagator(propagator)
    t.deepEqual(await inTrace(() => call()), new Array(4).fill(undefined))
  }
  t.true((await spans(8)).includes('root INTERNAL > topic CLIENT'))
  t.is(b.metrics().tracing.malformed, 4)
})

test('a traced request respects concurrency, runs once despite retries, and is rejected without a responder', async (t) => {
  const [a, b] = await start(t, 2)
  const runs: unknown[] = []
  let finish = (): void => {}
  const finished = new Promise<void>((resolve) => {
    finish = resolve
  })
  const slow = async (n: unknown): Promise<unknown> => {
    runs.push([n, traceId()])
    await finished
    return n
  }
  b.respond('slow', slow, { concurrency: 1, queueMax: 1 })
  const request = (n: number) =>
    inTrace((id) => ({ id, answer: a.request('m1', 'slow', n, { timeoutMs: 60_000 }) }))
  const [first, second, third] = [request(1), request(2), request(3)]
  await t.throwsAsync(third.answer, { code: 'ERR_HEARSAY_BUSY' })
  await until(() => b.metrics().talk.mailReceived >= 2)
  t.deepEqual(runs, [[1, first.id]])
  finish()
  t.deepEqual(await Promise.all([first.answer, second.answer]), [1, 2])
  t.deepEqual(runs, [
    [1, first.id],
    [2, second.id],
  ])
  const none = await t.throwsAsync(inTrace(() => a.request('m1', 'nobody')))
  t.like(none, {
    code: 'ERR_HEARSAY_NO_ANSWER',
    message: "m1 has no responder for 'nobody'",
    mayHaveRun: false,
  })
})

test('instrument can be undone, and rejects wrong arguments', async (t) => {
  await using a = await Cluster.start({ name: 'a' })
  a.respond('topic', () => 1)
  const end = instrument(a)
  t.throws(() => instrument(a), { code: 'ERR_HEARSAY_ARGUMENT' })
  end()
  await inTrace(() => a.request('a', 'topic'))
  t.deepEqual(await spans(0), [])
  t.throws(() => instrument(Promise.resolve(a) as never), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.throws(() => instrument(a, { templat: String } as never), { message: /template/ })
  instrument(a)
  end()
  await inTrace(() => a.request('a', 'topic'))
  t.is((await spans(2)).length, 2)
})

test('the SDK collects all Prometheus metrics, including histograms and the leader gauge', async (t) => {
  const reader = new (class extends MetricReader {
    async onForceFlush() {}
    async onShutdown() {}
  })()
  metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }))
  t.teardown(() => metrics.disable())
  const collect = async () => {
    const { resourceMetrics, errors } = await reader.collect()
    t.deepEqual(errors, [])
    const all = resourceMetrics.scopeMetrics.flatMap((scope) => scope.metrics)
    const value = (name: string, wanted: Record<string, string> = {}): unknown => {
      const points = all.find(({ descriptor }) => descriptor.name === name)?.dataPoints ?? []
      const pairs = Object.entries({ 'hearsay.member': 'm0', ...wanted })
      return points.find(({ attributes }) => pairs.every(([key, is]) => attributes[key] === is))?.value
    }
    return { all, value }
  }
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-otel-'))
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  const [a, b] = await start(t, 2, (n) => ({ storage: { path: join(directory, `${n}`) } }))
  b.respond('price', () => 1)
  await a.request('m1', 'price')
  await a.state.update('n', () => 1)
  await a.state.spread('n')
  await using _held = await a.lock('key')
  const post = a.lead('cron', async ({ signal }) => void (await once(signal, 'abort')))
  await until(() => post.leads)
  const { all, value } = await collect()
  t.is(all.length, a.prometheus().match(/^# TYPE/gm)?.length ?? 0)
  t.deepEqual(
    all.flatMap(({ descriptor: { name, unit } }) => (unit === 's' ? [name] : [])).sort(),
    [...a.prometheus().matchAll(/^# TYPE hearsay_(\w+)_seconds/gm)]
      .map(([, name]) => `hearsay.${name}`)
      .sort(),
    'the unit replaces `_seconds` in the name',
  )
  t.is(value('hearsay.members', { liveness: 'alive' }), 2)
  t.deepEqual(
    ['leader', 'locks_held', 'locks_waiting', 'locks_lost'].map((name) => value(`hearsay.${name}`)),
    [1, 1, 0, 0],
  )
  t.is(value('hearsay.locks_held', { 'hearsay.member': 'm1' }), 0)
  t.like(value('hearsay.request_duration', { topic: 'price', outcome: 'ok' }), {
    count: 1,
    buckets: { boundaries: [0.000_25] },
  })
  t.like(value('hearsay.lock_wait', { outcome: 'ok' }), { count: 1 })
  await post.stop()
  t.is((await collect()).value('hearsay.leader'), 0)

  const job = a.leadEach('orders', ['1', '2'], async (_, { signal }) => void (await once(signal, 'abort')))
  await a.roster('users').join(() => {})
  await until(() => /^hearsay_job_worker_keys.* 2$/m.test(a.prometheus()))
  await until(() => /^hearsay_roster_members.*"active".* 1$/m.test(a.prometheus()))
  const working = await collect()
  t.is(working.all.length, a.prometheus().match(/^# TYPE/gm)?.length ?? 0)
  t.is(working.value('hearsay.job_worker_keys', { name: 'orders', worker: 'm0' }), 2)
  t.is(working.value('hearsay.roster_members', { roster: 'users', status: 'active' }), 1)
  await job.stop()
  await until(() => !a.prometheus().includes('hearsay_job_workers{'))
  await collect()
  t.is((await collect()).value('hearsay.job_workers', { name: 'orders' }), 0, 'a job that is gone stays at 0')

  for (let n = 0; n < 100; n++) b.state.set(`key ${n}`, n)
  await a.stop()
  const stopped = await collect()
  t.is(stopped.value('hearsay.healthy'), 0)
  t.true(
    Number(stopped.value('hearsay.store_keys', { 'hearsay.member': 'm1' })) >= 100,
    'no member is skipped',
  )
})
