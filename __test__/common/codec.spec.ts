import { errorMonitor, once } from 'node:events'
import { runInNewContext } from 'node:vm'
import test from 'ava'
import { decode, encode } from '../../ts/common/codec.ts'
import { attempt } from '../../ts/common/errors.ts'
import type { Cluster } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { extendLeases } from '../support/steady.ts'

extendLeases()

test('decoded bytes own their ArrayBuffer, however short they are', async (t) => {
  await using tc = await createPatientCluster(2, { codec: 'bytes' })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const alone = (what: string, given: unknown): void => {
    const bytes = given as Uint8Array
    t.deepEqual([...bytes], [1, 2, 3], what)
    t.is(bytes.buffer.byteLength, 3, what)
  }
  const value = Uint8Array.of(1, 2, 3)
  const heard = new Promise((resolve) => b.subscribe('t', resolve))
  const changes = b.state.watch('')
  a.state.set('k', value)
  a.broadcast('t', value)
  alone('a payload', await heard)
  const { value: change } = await changes.next()
  alone('a change', change?.value)
  alone('a value', b.state.get('k'))
  for (const [, listed] of b.state.entries()) alone('a listed value', listed)
  b.respond('q', () => value)
  for await (const answer of a.query('q', value)) alone('an answer', answer.value)
})

test('errorMonitor receives errors even if there is no error listener', async (t) => {
  await using tc = await createTestCluster(2, (i) => ({ codec: i === 0 ? 'bytes' : 'json' }))
  const [a, b] = tc.clusters as [Cluster, Cluster]
  b.subscribe('t', () => t.fail())
  const monitored = new Promise<Error>((resolve) => b.on(errorMonitor as never, resolve as never))
  a.broadcast('t', Uint8Array.of(0xff))
  t.like(await monitored, { code: 'ERR_HEARSAY_CODEC' })
  const both: string[] = []
  b.on(errorMonitor as never, (() => both.push('monitor')) as never)
  const heard = once(b, 'error')
  a.broadcast('t', Uint8Array.of(0xff))
  await heard
  t.deepEqual(both, ['monitor'], 'once, and before the listener')
})

test('the JSON codec rejects values that JSON would drop or change, and names their path', (t) => {
  class Account {
    #cents = 5
    get cents(): number {
      return this.#cents
    }
  }
  class Registry extends Map {
    owner = 'a'
  }
  const refused: [unknown, string][] = [
    [new Map([['a', 1]]), 'Map'],
    [{ users: [{ tags: new Set([1]) }] }, 'Set at users[0].tags'],
    [new Registry(), 'Registry'],
    [{ why: new TypeError('no') }, 'TypeError at why'],
    [{ a: undefined, b: [undefined] }, 'undefined at b[0]'],
    [[1, undefined], 'undefined at [1]'],
    [{ list: [1, ...new Array(1), 3] }, 'undefined at list[1]'],
    [new Array(2), 'undefined at [0]'],
    [{ f: () => 1 }, 'function at f'],
    [{ s: Symbol('s') }, 'symbol at s'],
    [{ ids: [1n] }, 'bigint at ids[0]'],
    [[1, Number.NaN], 'NaN at [1]'],
    [{ x: { y: Number.NEGATIVE_INFINITY } }, '-Infinity at x.y'],
    [{ at: new Date(Number.NaN) }, 'invalid Date at at'],
    [{ bytes: new ArrayBuffer(1) }, 'ArrayBuffer at bytes'],
    [{ bytes: Uint8Array.of(7) }, 'Uint8Array at bytes'],
    [new Float64Array(0), 'Float64Array'],
    [new DataView(new ArrayBuffer(1)), 'DataView'],
    [{ headers: new Headers({ accept: 'text/html' }) }, 'Headers at headers'],
    [new Blob(['text']), 'Blob'],
    [new URLSearchParams('a=1'), 'URLSearchParams'],
    [new FormData(), 'FormData'],
    [/x/, 'RegExp'],
    [[1].values(), 'Iterator'],
    [{ account: new Account() }, 'Account at account'],
  ]
  for (const [value, what] of refused) {
    const text = attempt(() => JSON.stringify(value))
    const hint = "; convert it, or use the codec 'json-lenient', which encodes as JSON.stringify does"
    const message = `the value cannot be encoded: JSON cannot represent ${what}${text === undefined ? '' : hint}`
    if (text === undefined) t.throws(() => encode('json-lenient', 'the value', value), { message })
    else t.is(encode('json-lenient', 'the value', value), text)
    t.throws(() => encode('json', 'the value', value), { code: 'ERR_HEARSAY_CODEC', message })
  }
  for (const bytes of [Buffer.from('a'), new Uint8Array(1)])
    t.throws(() => encode('json', 'the value', bytes), { message: /codec: 'bytes'/ })
  const cycle: unknown[] = []
  cycle.push(cycle, 1n)
  t.throws(() => encode('json', 'the value', cycle), { code: 'ERR_HEARSAY_CODEC', message: /circular/ })
  class Point {
    x = 1
    get double(): number {
      return this.x * 2
    }
  }
  class Money {
    toJSON = () => ({ cents: 5 })
  }
  class Ping {}
  const taken = [
    new Date(0),
    new URL('http://a.test'),
    { hash: Buffer.from('a') },
    new Point(),
    new Money(),
    new Ping(),
    Object.create(null),
    // A value from another realm, as in Jest.
    runInNewContext('({ list: [1, {}] })'),
    'ab'.match(/a/),
  ]
  for (const value of taken) t.is(encode('json', 'the value', value), JSON.stringify(value))
})

test.serial('a bigint is accepted if BigInt.prototype.toJSON is defined', (t) => {
  const { prototype } = BigInt as unknown as { prototype: { toJSON?: () => string } }
  prototype.toJSON = function () {
    return String(this)
  }
  t.teardown(() => delete prototype.toJSON)
  t.is(encode('json', 'the value', { id: 7n }), '{"id":"7"}')
})

test.serial('encoding a valid value creates no Error object', (t) => {
  const original = globalThis.Error
  let made = 0
  globalThis.Error = new Proxy(original, {
    construct(target, args) {
      made++
      return Reflect.construct(target, args)
    },
  })
  try {
    decode('json', 'the value', encode('json', 'the value', { a: [1, 'text'] }) as string)
  } finally {
    globalThis.Error = original
  }
  t.is(made, 0)
})

test('members with json and json-lenient read each other, in the cluster and in namespaces', async (t) => {
  await using tc = await createTestCluster(2, (i) => ({
    codec: i === 0 ? 'json-lenient' : 'json',
    failureDetector: { patienceMs: 30_000 },
  }))
  const [a, b] = tc.clusters as [Cluster, Cluster]
  for (const [writer, reader] of [
    [a, b],
    [b.namespace('n', { codec: 'json-lenient' }), a.namespace('n', { codec: 'json' })],
  ] as const) {
    const heard = new Promise((resolve) => reader.subscribe('t', resolve))
    await writer.state.setAndSpread('k', [Number.NaN, undefined, new Map()])
    writer.broadcast('t', { at: Number.NaN })
    t.deepEqual([reader.state.get('k'), await heard], [[null, null, {}], { at: null }])
  }
  await a.namespace('raw', { codec: 'bytes' }).state.setAndSpread('k', Uint8Array.of(255))
  t.deepEqual(b.namespace('raw', { codec: 'bytes' }).state.get('k'), Uint8Array.of(255))
})

test('the size error of a namespace with its own codec explains the base64 overhead', async (t) => {
  await using tc = await createPatientCluster(1)
  const { state } = (tc.clusters[0] as Cluster).namespace('raw', { codec: 'bytes' })
  const error = { code: 'ERR_HEARSAY_VALUE', message: /got 1066670 as base64.* 786429 bytes/ }
  t.throws(() => state.set('k', new Uint8Array(800_000)), error)
  await t.throwsAsync(
    state.update('k', () => new Uint8Array(800_000)),
    error,
  )
  state.set('k', new Uint8Array(786_429))
  t.throws(() => state.set('k', new Uint8Array(786_430)), { code: error.code })
})
