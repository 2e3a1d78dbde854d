import { readdirSync, readFileSync } from 'node:fs'
import test from 'ava'
import { Server } from 'socket.io'
import { cache } from '../../ts/cache/index.ts'
import { dated, setCluster } from '../../ts/cache/next/static.ts'
import { SharedTags } from '../../ts/cache/next/tags.ts'
import { ReachedLimits } from '../../ts/common/reached-limits.ts'
import { Cluster, type Problem } from '../../ts/index.ts'
import { Reassembler } from '../../ts/integrations/common/parts.ts'
import { sessionsOf } from '../../ts/integrations/common/sessions.ts'
import { HearsayPersistence } from '../../ts/integrations/mqemitter.ts'
import { RetainedPreviews } from '../../ts/integrations/mqtt/previews.ts'
import { formatId } from '../../ts/integrations/pubsub/event-id.ts'
import { HearsayEvents } from '../../ts/integrations/pubsub.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'
import { internalsOf, limitReporterOf } from '../../ts/internals.ts'
import { Inbound } from '../../ts/messages/inbound.ts'
import { problemEvent } from '../support/problem-event.ts'
import { staggerTests } from '../support/stagger.ts'

const BUSY = { code: 'ERR_HEARSAY_BUSY' }

/** The evidence of each `limit-reached` warning. */
const reached = (cluster: Cluster): Problem['evidence'][] =>
  cluster.health().problems.flatMap(({ code, evidence }) => (code === 'limit-reached' ? [evidence] : []))

staggerTests()

test('a limit is reported until a minute after it was last reached, and announced once', (t) => {
  const limits = new ReachedLimits()
  let announced = 0
  limits.onReached = () => announced++
  limits.record('a', 1, 0)
  limits.record('b', 2, 0)
  limits.record('a', 1, 30_000)
  t.is(announced, 2)
  t.is(limits.recent(60_000).length, 2)
  t.deepEqual(limits.recent(60_001), [{ name: 'a', max: 1 }])
  t.deepEqual(limits.recent(90_001), [])
  limits.record('a', 1, 90_001)
  t.is(announced, 3)
})

test('a reached limit is a warning that emits problem, and problemEnded when it has expired', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  const began = problemEvent(cluster, 'limit-reached', 'problem')
  t.throws(() => {
    for (let count = 0; count <= 1_024; count++) cluster.namespace(`tenant-${count}`)
  }, BUSY)
  const expected = { severity: 'warning', evidence: { detail: 'namespaces', max: 1_024 } }
  t.like(await began, expected)
  t.true(cluster.health().healthy)
  const ended = problemEvent(cluster, 'limit-reached', 'problemEnded')
  // Backdate the limit, and trigger a check with another one.
  internalsOf(cluster).reachedLimits.record('namespaces', 1_024, Number.NEGATIVE_INFINITY)
  limitReporterOf(cluster)('others', 1)
  t.like(await ended, expected)
})

test.serial('a lock request beyond the limit is reported', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  await using _held = await cluster.lock('job', { timeoutMs: 60_000 })
  const controller = new AbortController()
  const lock = () => cluster.lock('job', { timeoutMs: 60_000, signal: controller.signal })
  for (let count = 1; count < 65_536; count++) lock().catch(() => {})
  t.deepEqual(reached(cluster), [])
  await t.throwsAsync(lock(), BUSY)
  t.deepEqual(reached(cluster), [{ detail: 'held locks and lock requests', max: 65_536 }])
  controller.abort()
})

test('an evicted incomplete message is reported, and a completed message is not', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  const parts = new Reassembler(cluster)
  const add = (sender: number, index: number) => parts.add([`${sender}`, index, 2, Buffer.from('x')])
  for (let sender = 0; sender < 64; sender++) add(sender, 0)
  t.truthy(add(63, 1))
  add(64, 0)
  t.deepEqual(reached(cluster), [])
  add(65, 0)
  t.is(add(0, 1), undefined)
  t.deepEqual(reached(cluster), [{ detail: 'incomplete integration messages', max: 64 }])
})

test('an event ID that omits a publisher is reported', (t) => {
  const calls: unknown[] = []
  for (const length of [64, 65]) {
    const numbers = new Map(Array.from({ length }, (_, index) => [`${index}`.padStart(8, '0'), 1]))
    formatId({ since: 0, numbers }, (...limit) => calls.push([length, ...limit]))
  }
  t.deepEqual(calls, [[65, 'publishers in an event ID', 64]])
})

test('destroying many unsaved sessions reaches no limit, and undoes no recent logout', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  const sessions = sessionsOf(cluster, 'sessions')
  for (let id = 0; id < 10_500; id++) await sessions.destroy(`${id}`)
  t.deepEqual(reached(cluster), [])
  cluster.namespace('sessions').state.set('+0', { at: 1, data: {} })
  t.is(sessions.get('0'), undefined)
})

test('an evicted session that has not replicated is reported', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  sessionsOf(cluster, 'sessions')
  const [space, data] = [cluster.namespace('sessions', { codec: 'json' }), { text: 'x'.repeat(999_000) }]
  const notify = (sid: string) =>
    space.request(cluster.self.name, 'written', { sid, ttlMs: 600_000, at: 1, version: '0', data })
  for (let id = 0; id < 16; id++) await notify(`${id}`)
  space.state.set('+0', { at: 1, data })
  await notify('evicts the replicated session')
  t.deepEqual(reached(cluster), [])
  await notify('evicts the next one')
  t.deepEqual(reached(cluster), [{ detail: 'characters of unreplicated sessions', max: 16_000_000 }])
})

test('an evicted Socket.IO packet is reported', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  const adapter = createAdapter(cluster, { recoveryBytesMax: 10_000 })
  const io = new Server({ adapter, connectionStateRecovery: {} })
  io.emit('news', 'x'.repeat(6_000))
  await io.fetchSockets()
  t.deepEqual(reached(cluster), [])
  io.emit('news', 'x'.repeat(6_000))
  await io.fetchSockets()
  t.deepEqual(reached(cluster), [{ detail: 'bytes of recoverable Socket.IO packets', max: 10_000 }])
})

test('an evicted resumable event is reported', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  const events = new HearsayEvents(cluster, { keepBytesMax: 10_000 })
  await events.publish('news', 'x'.repeat(6_000))
  t.deepEqual(reached(cluster), [])
  await events.publish('news', 'x'.repeat(6_000))
  t.deepEqual(reached(cluster), [{ detail: 'bytes of resumable events', max: 10_000 }])
})

test('an evicted preview of a retained MQTT message is reported', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  const inbound = new Inbound(cluster.namespace('mqtt'))
  const previews = new RetainedPreviews<{ payload: { length: number } }>(
    inbound,
    () => undefined,
    limitReporterOf(cluster),
  )
  previews.add('a', { payload: { length: 60_000_000 } }, 'other')
  t.deepEqual(reached(cluster), [])
  previews.add('b', { payload: { length: 60_000_000 } }, 'other')
  t.deepEqual(reached(cluster), [
    { detail: 'bytes of unreplicated retained MQTT messages', max: 100_000_000 },
  ])
})

test('a forgotten early MQTT acknowledgement is reported', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  const persistence = new HearsayPersistence(cluster)
  const acknowledge = (brokerCounter: number) =>
    persistence.outgoingClearMessageId({ id: 'device' }, { brokerId: 'other', brokerCounter } as never)
  for (let count = 0; count < 100_000; count++) await acknowledge(count)
  t.deepEqual(reached(cluster), [])
  await acknowledge(100_000)
  t.deepEqual(reached(cluster), [{ detail: 'early MQTT acknowledgements', max: 100_000 }])
})

test('Next.js tags that were dropped before the member ran are reported', async (t) => {
  const tags = new SharedTags()
  await tags.publish(
    Array.from({ length: 10_001 }, (_, index) => `${index}`),
    undefined,
  )
  await using cluster = await Cluster.start({ profile: 'local' })
  tags.follow(cluster).catch(() => {})
  t.deepEqual(reached(cluster), [{ detail: 'Next.js tags revalidated during startup', max: 10_000 }])
})

test('an evicted timestamp of a Next.js page that may be rendering is reported', async (t) => {
  class Empty {
    async get() {}
    async set() {}
    async revalidateTag() {}
    resetRequestCache() {}
  }
  for (const method of ['get', 'revalidateTag'] as const) {
    await using cluster = await Cluster.start({ profile: 'local' })
    setCluster(cluster)
    const pages = new (dated(Empty, new Map()))({})
    for (let count = 0; count < 100_000; count++) await pages[method](`${count}`, {})
    t.deepEqual(reached(cluster), [])
    await pages[method]('one more', {})
    t.deepEqual(reached(cluster), [{ detail: 'recent Next.js lookups or revalidations', max: 100_000 }])
  }
})

test('a cache listing that must restart is reported', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  const values = cache<string>(cluster, 'values')
  // Each value fills a page.
  for (const key of ['a', 'b']) await values.set(key, 'x'.repeat(150_000))
  const listings = Array.from({ length: 65 }, () => values.entries()[Symbol.asyncIterator]())
  for (const listing of listings) await listing.next()
  t.deepEqual(reached(cluster), [])
  await listings[0]?.next()
  t.deepEqual(reached(cluster), [{ detail: 'concurrent listings of a cache', max: 64 }])
})

test("an overflow of the addon's event queue is reported", async (t) => {
  const limits = [
    { detail: 'bytes of queued direct messages', max: 64 << 20 },
    { detail: 'queued events', max: 8_192 },
  ]
  for (const [index, limit] of limits.entries()) {
    await using cluster = await Cluster.start({ profile: 'local' })
    // A `Lagged` record: its length, its kind and five counts. The last two count these overflows.
    const record = Buffer.concat([Buffer.from([41, 0, 0, 0, 17]), Buffer.alloc(40)])
    record.writeDoubleLE(1, 5 + 8 * (3 + index))
    const native = internalsOf(cluster).native as object
    const drainOnce = (buffer: Buffer) => Reflect.deleteProperty(native, 'drain') && record.copy(buffer)
    Object.defineProperty(native, 'drain', { value: drainOnce, configurable: true })
    const began = problemEvent(cluster, 'limit-reached', 'problem')
    await cluster.updateTags({ wakes: 'the event loop' })
    t.deepEqual((await began).evidence, limit)
  }
})

test('a rejected client of the HTTP event stream is reported', async (t) => {
  await using cluster = await Cluster.start({ profile: 'local' })
  const { url } = await cluster.listen({ port: 0 })
  const clients = await Promise.all(Array.from({ length: 100 }, () => fetch(`${url}/v1/events`)))
  t.deepEqual(reached(cluster), [])
  t.is((await fetch(`${url}/v1/events`)).status, 503)
  t.deepEqual(reached(cluster), [{ detail: 'clients of the HTTP event stream', max: 100 }])
  await Promise.all(clients.map(({ body }) => body?.cancel()))
})

test('the page of limits lists every name that TypeScript reports', (t) => {
  const root = new URL('../../ts/', import.meta.url)
  const page = readFileSync(new URL('../docs/protocol/limits.md', root), 'utf8')
  const names = readdirSync(root, { recursive: true, encoding: 'utf8' })
    .filter((file) => file.endsWith('.ts'))
    .map((file) => readFileSync(new URL(file.replaceAll('\\', '/'), root), 'utf8'))
    .flatMap((text) => [...text.matchAll(/(?:limitReached|limitReporterOf\([^)]*\))\(\s*'([^']+)'/g)])
  t.not(names.length, 0)
  for (const [, name] of names) t.true(page.includes(`| \`${name}\``), name)
})
