import { EventEmitter, once } from 'node:events'
import { setImmediate } from 'node:timers/promises'
import test from 'ava'
import {
  type NativeEvent,
  readEntries,
  readEvents,
  readKeys,
  readMember,
  readMembers,
} from '../../ts/addon/packed.ts'
import { Log } from '../../ts/common/log.ts'
import { Stream, type StreamOptions } from '../../ts/common/stream.ts'
import type { Cluster } from '../../ts/index.ts'
import { Announcer } from '../../ts/members/announcer.ts'
import { type ClusterEvents, type Lagged, toClusterEvent } from '../../ts/members/events.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { until } from '../support/until.ts'

function stream(options: Partial<StreamOptions<string, string>> = {}) {
  const seen = { dropped: 0, closed: 0 }
  const made = new Stream<string, string>({
    max: 3,
    map: (item) => (item === 'skip' ? undefined : item),
    onDropped: (count) => {
      seen.dropped += count
    },
    onClosed: () => {
      seen.closed++
    },
    ...options,
  })
  return { made, seen }
}

async function rest(made: AsyncIterableIterator<string>): Promise<string[]> {
  const items: string[] = []
  for await (const item of made) items.push(item)
  return items
}

staggerTests()

test('a stream yields items in order, including those pushed before the first next()', async (t) => {
  const { made, seen } = stream()
  made.push('a')
  const first = await made.next()
  t.deepEqual(first, { done: false, value: 'a' })
  const waiting = made.next()
  made.push('skip')
  made.push('b')
  t.deepEqual(await waiting, { done: false, value: 'b' })
  made.push('c')
  made.end()
  made.push('late')
  t.deepEqual(await rest(made), ['c'])
  t.deepEqual(seen, { dropped: 0, closed: 1 })
})

test('a full stream drops its oldest items and counts them', async (t) => {
  const { made, seen } = stream()
  for (const item of 'abcde') made.push(item)
  made.end()
  t.deepEqual(await rest(made), ['c', 'd', 'e'])
  t.is(seen.dropped, 2)
})

test('a full stream with keyOf keeps the newest item of each key', async (t) => {
  const { made, seen } = stream({ keyOf: (item) => item[0] ?? '' })
  for (const item of ['a1', 'a2', 'b1', 'a3', 'c1', 'a4', 'a5', 'b2']) made.push(item)
  made.end()
  t.deepEqual(await rest(made), ['a1', 'a2', 'b1', 'c1', 'a5', 'b2'])
  t.is(seen.dropped, 2)
})

test('a stream keeps the order of thousands of items across interleaved reads and writes', async (t) => {
  const { made, seen } = stream({ max: 10_000 })
  for (let i = 0; i < 5_000; i++) made.push(String(i))
  const items: string[] = []
  for (let i = 0; i < 3_000; i++) items.push((await made.next()).value as string)
  for (let i = 5_000; i < 6_000; i++) made.push(String(i))
  made.end()
  items.push(...(await rest(made)))
  t.deepEqual(
    items,
    Array.from({ length: 6_000 }, (_, i) => String(i)),
  )
  t.is(seen.dropped, 0)
})

test('next() rejects if the signal aborts before or during the wait', async (t) => {
  const control = new AbortController()
  const { made, seen } = stream({ signal: control.signal })
  const waiting = made.next()
  control.abort('enough')
  t.like(await t.throwsAsync(waiting), { name: 'AbortError', cause: 'enough' })
  t.deepEqual(await made.next(), { done: true, value: undefined })
  t.is(seen.closed, 1)

  const early = stream({ signal: AbortSignal.abort() })
  await t.throwsAsync(early.made.next(), { name: 'AbortError' })
  t.is(early.seen.closed, 1)
})

test('abort discards queued items', async (t) => {
  const control = new AbortController()
  const { made } = stream({ signal: control.signal })
  made.push('a')
  control.abort()
  await t.throwsAsync(made.next(), { name: 'AbortError' })
})

test('breaking out of the loop closes the stream', async (t) => {
  const { made, seen } = stream()
  made.push('a')
  made.push('b')
  for await (const _ of made) break
  t.is(seen.closed, 1)
  t.deepEqual(await made.next(), { done: true, value: undefined })
})

/** A minimal copy of the addon's record encoder. */
class Packer {
  bytes: number[] = []
  raw(...bytes: number[]): this {
    this.bytes.push(...bytes)
    return this
  }
  count(n: number): this {
    return this.raw(...new Uint8Array(Uint32Array.of(n).buffer))
  }
  number(x: number): this {
    return this.raw(...new Uint8Array(Float64Array.of(x).buffer))
  }
  text(text: string): this {
    const bytes = Buffer.from(text)
    return this.count(bytes.length).raw(...bytes)
  }
  record(kind: number): Buffer {
    const head = Uint32Array.of(this.bytes.length + 1)
    return Buffer.from([...new Uint8Array(head.buffer), kind, ...this.bytes])
  }
}

const packedMember = (name: string, tags: [string, string][]) => {
  const packer = new Packer()
    .text('00000000000000ff')
    .text(name)
    .number(17)
    .number(3)
    .text('127.0.0.1:9')
    .raw(2)
  packer.count(tags.length)
  for (const [key, value] of tags) packer.text(key).text(value)
  return packer
}

test('readMembers decodes packed members', (t) => {
  const page = Buffer.concat([
    packedMember('ä', [
      ['zone', 'eu'],
      ['__proto__', 'x'],
    ]).record(0),
    packedMember('b', []).record(0),
  ])
  const [first, second] = readMembers(page)
  t.like(first, {
    id: '00000000000000ff',
    name: 'ä',
    generation: 17,
    incarnation: 3,
    address: '127.0.0.1:9',
    liveness: 'suspect',
    zone: 'eu',
  })
  t.deepEqual(Object.entries(first?.tags ?? {}), [
    ['zone', 'eu'],
    ['__proto__', 'x'],
  ])
  t.is(Object.getPrototypeOf(first?.tags), Object.prototype)
  t.like(second, { name: 'b', zone: null })
  t.is(readMember(null), undefined)
  t.is(readMember(packedMember('c', []).record(0))?.name, 'c')
})

test('readEvents decodes packed events and skips unknown kinds', (t) => {
  const all = Buffer.concat([
    packedMember('m', []).record(4),
    new Packer().raw(1, 2, 3).record(99),
    new Packer().number(1).raw(2).text('k').text('v').text('0'.repeat(32)).raw(0).text('').record(9),
    new Packer().number(2).raw(0).text('k').text('v').text('1'.repeat(32)).raw(1).text('w').record(9),
    new Packer().number(1).number(2).number(3).number(4).count(2).text('x').text('y').record(10),
    new Packer().text('s:1').text('refused').raw(0).record(11),
    new Packer().raw(1).record(12),
    new Packer().number(8).record(14),
    new Packer().number(5).number(6).number(7).number(3).number(9).record(17),
    new Packer().record(21),
  ])
  const events: NativeEvent[] = []
  const shared = Buffer.concat([all, Buffer.alloc(7)])
  readEvents(shared, all.length, events)
  shared.fill(255)
  t.like(events[0], { type: 'memberDied', member: { name: 'm', generation: 17 } })
  t.deepEqual(events.slice(1), [
    {
      type: 'changed',
      change: {
        number: 1,
        type: 'expire',
        key: 'k',
        bytes: Buffer.from('v'),
        version: '0'.repeat(32),
        origin: null,
      },
    },
    {
      type: 'changed',
      change: {
        number: 2,
        type: 'set',
        key: 'k',
        bytes: Buffer.from('v'),
        version: '1'.repeat(32),
        origin: 'w',
      },
    },
    {
      type: 'partitionHealed',
      healed: { members: ['x', 'y'], keysReceived: 1, keysSent: 2, bytes: 3, durationMs: 4 },
    },
    { type: 'seedFailed', seed: 's:1', reason: 'refused', isBeyondLoopback: false },
    { type: 'joinEnded', joined: true },
    { type: 'rejoined', dropped: 8 },
    { type: 'lagged', events: 5, changes: 6, messages: 7, direct: 3, overflowed: 9 },
    { type: 'stopped' },
  ] as NativeEvent[])
  const types = events.map((event) => toClusterEvent(event)?.type)
  t.deepEqual(types, [
    'memberDied',
    undefined,
    undefined,
    'partitionHealed',
    'seedFailed',
    undefined,
    'rejoined',
    undefined,
    undefined,
  ])
})

test('readKeys and readEntries decode packed pages', (t) => {
  const keys = Buffer.concat(['a', 'é'].map((key) => new Packer().text(key).record(0)))
  t.deepEqual(readKeys(keys), ['a', 'é'])
  const entries = Buffer.concat(
    ['a', 'b'].map((key) => new Packer().text(key).text(`v${key}`).text('x').record(0)),
  )
  t.deepEqual(readEntries(entries), [
    ['a', Buffer.from('va')],
    ['b', Buffer.from('vb')],
  ])
  t.deepEqual(readKeys(Buffer.alloc(0)), [])
})

async function count(loop: AsyncIterable<unknown>): Promise<number> {
  let items = 0
  for await (const _ of loop) items++
  return items
}

test('events() and watch() end after timeoutMs', async (t) => {
  await using tc = await createTestCluster(1)
  const [a] = tc.clusters as [Cluster]
  const options = { timeoutMs: 100 }
  const events = count(a.events(options))
  const changes = [a.state.watch('k', options), a.namespace('n').state.watch('k', options)].map(count)
  const patient = a.state.watch('k', { timeoutMs: 60_000 })
  a.state.set('k', 1)
  t.false((await patient.next()).done)
  await patient.return?.()
  // The first watch ends with or without the change, depending on how busy the machine is.
  t.is((await Promise.all(changes))[1], 0)
  await events
  t.throws(() => a.events({ timeoutMs: -1 }), { code: 'ERR_HEARSAY_OPTION' })
  t.throws(() => a.state.watch('', { timeoutMs: -1 }), { code: 'ERR_HEARSAY_ARGUMENT' })
})

test('await using closes events(), watch(), watchLeader() and query()', async (t) => {
  await using tc = await createTestCluster(1)
  const [a] = tc.clusters as [Cluster]
  a.respond('ping', () => 'pong')
  for (const iterator of [a.events(), a.state.watch(), a.watchLeader('task'), a.query('ping')]) {
    {
      await using _closed = iterator
    }
    t.deepEqual(await iterator.next(), { done: true, value: undefined })
  }
})

test.serial('a slow events() consumer gets one lagged event with the number of dropped events', async (t) => {
  const emitter = new EventEmitter<ClusterEvents>()
  const announcer = new Announcer(emitter, new Log({}, { name: 'a', cluster: '' }))
  announcer.release()
  const lags: Lagged[] = []
  emitter.on('lagged', (lagged) => lags.push(lagged))
  const slow = announcer.stream({})
  for (let dropped = 0; dropped < 1_100; dropped++) announcer.publish([{ type: 'rejoined', dropped }])
  for (let turn = 0; turn < 20; turn++) await setImmediate()
  const missed = lags.reduce((sum, { dropped }) => sum + dropped, 0)
  t.is(missed, 1_100 - 1_024)
  t.true(lags.length <= missed && lags.every(({ source }) => source === 'events'))
  t.deepEqual((await slow.next()).value, { type: 'lagged', source: 'events', dropped: missed })
  announcer.end()
  const rest = []
  for await (const event of slow) rest.push(event)
  t.deepEqual(
    rest,
    Array.from({ length: 1_024 }, (_, i) => ({ type: 'rejoined', dropped: missed + i })),
  )
})

test('a member that was declared dead emits declaredDead and logs a warning when it is back', async (t) => {
  const warnings: string[] = []
  await using tc = await createTestCluster(2, {
    failureDetector: { heartbeatIntervalMs: 200, patienceMs: 500, minStdDevMs: 20 },
    logger: { warn: (fields, message) => void warnings.push(`${message} ${Reflect.get(fields, 'member')}`) },
  })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const told = once(b, 'declaredDead')
  tc.isolate(1)
  await until(() => a.member('m1')?.liveness === 'dead')
  // A sole peer can take the silence for its own isolation, and drop its verdict.
  await a.forceLeave('m1')
  tc.heal()
  t.like((await told)[0], { name: 'm1' })
  t.true(warnings.includes('declaredDead m1'))
})
