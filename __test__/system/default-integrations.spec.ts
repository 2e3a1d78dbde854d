// Guarantees of integrations whose other tests have longer timeouts or leases than users have.
import * as hocuspocus from '@hocuspocus/server'
import { context, propagation, trace } from '@opentelemetry/api'
import test from 'ava'
import { createCache } from 'cache-manager'
import { Keyv } from 'keyv'
import { firstValueFrom, lastValueFrom } from 'rxjs'
import { createStorage } from 'unstorage'
import { applyUpdate, Doc, encodeStateAsUpdate } from 'yjs'
import { cache, KeyvStore } from '../../ts/cache/index.ts'
import type { Cluster } from '../../ts/index.ts'
import { HearsayDocuments } from '../../ts/integrations/hocuspocus.ts'
import { HearsayEmitter } from '../../ts/integrations/mqemitter.ts'
import { HearsayClient, HearsayServer } from '../../ts/integrations/nestjs-microservices.ts'
import { instrument } from '../../ts/integrations/opentelemetry.ts'
import { HearsayStore } from '../../ts/integrations/rate-limit.ts'
import { hearsayDriver } from '../../ts/integrations/unstorage.ts'
import { createDefaultCluster, playRounds, watchFallbacks } from '../support/defaults.ts'
import { staggerTests } from '../support/stagger.ts'
import { PATIENT } from '../support/steady.ts'
import { startTracingSdk } from '../support/tracing-sdk.mjs'
import { until } from '../support/until.ts'

/** Makes one thing on each of the first two members. */
const pair = <T>(clusters: readonly Cluster[], make: (cluster: Cluster) => T) =>
  clusters.slice(0, 2).map(make) as [T, T]
const upTo = (count: number): number[] => [...Array(count).keys()]

startTracingSdk()
staggerTests()

test('with default options, Hocuspocus servers fetch unsaved changes, converge, and store all changes', async (t) => {
  await using tc = await createDefaultCluster(2)
  const stored = new Map<string, Uint8Array>()
  const load = (name: string, document: Doc): Doc => {
    const update = stored.get(name)
    if (update !== undefined) applyUpdate(document, update)
    return document
  }
  const database: hocuspocus.Extension = {
    onLoadDocument: async ({ documentName, document }) => void load(documentName, document),
    onStoreDocument: async ({ documentName, document }) =>
      void stored.set(documentName, encodeStateAsUpdate(document)),
  }
  const [a, b] = pair(tc.clusters, (cluster) => {
    const extensions = [new HearsayDocuments(cluster, hocuspocus), database]
    return new hocuspocus.Hocuspocus({ extensions, quiet: true })
  })
  const lettersOf = (document: Doc | undefined): string =>
    [...(document?.getText().toString() ?? '')].sort().join('')
  const type = (connection: hocuspocus.DirectConnection, letter: string) =>
    connection.transact((document) => document.getText().insert(0, letter))
  await playRounds(1, async (round) => {
    const name = `notes ${round}`
    const first = await a.openDirectConnection(name)
    await type(first, 'a')
    const hasFallenBack = watchFallbacks(tc.clusters)
    const second = await b.openDirectConnection(name)
    const wasAnswered = !hasFallenBack()
    if (wasAnswered) t.is(lettersOf(b.documents.get(name)), 'a')
    await Promise.all([type(first, 'b'), type(second, 'c')])
    await until(() => [a, b].every(({ documents }) => lettersOf(documents.get(name)) === 'abc'))
    await Promise.all([first.disconnect(), second.disconnect()])
    await until(() => a.documents.size + b.documents.size === 0)
    t.is(lettersOf(load(name, new Doc())), 'abc')
    return wasAnswered
  })
})

test('with default options, MQEmitter delivers once and in order, also the messages sent during a partition', async (t) => {
  await using tc = await createDefaultCluster(2)
  const emitters = pair(tc.clusters, (cluster) => new HearsayEmitter(cluster))
  const received = emitters.map((emitter) => {
    const payloads: unknown[] = []
    emitter.on('rooms/+', ({ payload }, done) => {
      payloads.push(payload)
      done()
    })
    return payloads
  })
  const emit = (payload: number): void => emitters[0].emit({ topic: 'rooms/1', payload })
  emit(0)
  await until(() => received[1]?.length === 1)
  tc.cut(0, 1)
  for (const payload of upTo(99).slice(1)) emit(payload)
  await until(() => received[0]?.length === 99 && (tc.clusters[0]?.metrics().dropped.fault ?? 0) > 0)
  tc.heal()
  emit(99)
  await until(() => received.every((payloads) => payloads.includes(99)))
  t.deepEqual(received, [upTo(100), upTo(100)])
})

test('with default options, one NestJS service handles a message, and each handles an event once', async (t) => {
  await using tc = await createDefaultCluster(3)
  const messages: number[] = []
  const events: number[][] = []
  for (const server of pair(tc.clusters, (cluster) => new HearsayServer(cluster))) {
    const handled: number[] = []
    events.push(handled)
    server.addHandler('double', async (n: number) => {
      messages.push(n)
      return 2 * n
    })
    server.addHandler('created', async (n: number) => void handled.push(n), true)
    await new Promise<void>((resolve, reject) =>
      server.listen((error) => (error ? reject(error) : resolve())),
    )
  }
  const client = new HearsayClient(tc.clusters[2] as Cluster)
  const results = await Promise.all(upTo(20).map((n) => firstValueFrom(client.send('double', n))))
  t.deepEqual(
    results,
    upTo(20).map((n) => 2 * n),
  )
  for (const n of upTo(3)) await lastValueFrom(client.emit('created', n))
  await until(() => events.every((handled) => handled.includes(2)))
  t.deepEqual(events, [upTo(3), upTo(3)])
  t.deepEqual(
    messages.sort((x, y) => x - y),
    upTo(20),
  )
})

test('with default options, a keyv store shares its values, and never returns one that was replaced or deleted', async (t) => {
  await using tc = await createDefaultCluster(2)
  const [a, b] = pair(tc.clusters, (cluster) =>
    createCache({ stores: [new Keyv({ store: new KeyvStore(cache(cluster, 'manager')) })] }),
  )
  await playRounds(10, async (round) => {
    const key = `key ${round}`
    await a.set(key, 'old')
    await b.get(key)
    await a.set(key, 'new')
    const value = await b.get(key)
    // A cache may lose any value, as it does after a pause.
    t.true(value === 'new' || value === undefined)
    await a.del(key)
    t.is(await b.get(key), undefined)
    return value === 'new'
  })
})

test('with default options, every unstorage server has a write or delete once it has resolved', async (t) => {
  await using tc = await createDefaultCluster(2)
  const [a, b] = pair(tc.clusters, (cluster) => createStorage({ driver: hearsayDriver({ cluster }) }))
  await playRounds(10, async (round) => {
    const hasFallenBack = watchFallbacks(tc.clusters)
    await a.setItem('flag', round)
    const written = await b.getItem('flag')
    await a.removeItem('flag')
    const removed = await b.getItem('flag')
    if (hasFallenBack()) return false
    t.deepEqual([written, removed], [round, null])
    return true
  })
})

test('with default options, all servers share the count of a rate limit', async (t) => {
  await using tc = await createDefaultCluster(3)
  const stores = tc.clusters.map((cluster) => new HearsayStore(cluster))
  for (const store of stores) store.init({ windowMs: 600_000, limit: 100 })
  await playRounds(10, async (round) => {
    const hasFallenBack = watchFallbacks(tc.clusters)
    const counts: number[] = []
    for (const store of [...stores, ...stores])
      counts.push((await store.increment(`client ${round}`)).totalHits)
    if (hasFallenBack()) return false
    t.deepEqual(counts, [1, 2, 3, 4, 5, 6])
    return true
  })
})

const traceId = (): string | undefined => trace.getSpanContext(context.active())?.traceId

/** Runs `act` in a new trace with baggage, and passes it the trace ID. */
function inTrace<T>(user: string, act: (id: string) => T): T {
  const parent = propagation.setBaggage(
    context.active(),
    propagation.createBaggage({ user: { value: user } }),
  )
  return trace.getTracer('test').startActiveSpan('root', {}, parent, (span) => {
    span.end()
    return act(span.spanContext().traceId)
  })
}

test("with default options, each handler runs in its caller's trace, or outside any trace", async (t) => {
  await using tc = await createDefaultCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  for (const cluster of tc.clusters) instrument(cluster)
  b.respond('whoami', () => [
    traceId() ?? null,
    propagation.getActiveBaggage()?.getEntry('user')?.value ?? null,
  ])
  const ask = () => a.request(b.self.name, 'whoami', null, PATIENT)
  const traced = ['ada', 'bob'].map((user) =>
    inTrace(user, async (id) => t.deepEqual(await ask(), [id, user])),
  )
  t.deepEqual(await ask(), [null, null])
  await Promise.all(traced)
})

test('with default options, a template that throws fails no traced call', async (t) => {
  await using tc = await createDefaultCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  let calls = 0
  const template = (): never => {
    calls++
    throw new Error('broken')
  }
  for (const cluster of tc.clusters) instrument(cluster, { template })
  b.respond('price', () => 7)
  t.is(await inTrace('ada', () => a.request(b.self.name, 'price', null, PATIENT)), 7)
  t.true(calls > 0)
})
