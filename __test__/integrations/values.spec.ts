import test from 'ava'
import { decode } from '../../ts/common/codec.ts'
import { hostNumber } from '../../ts/integrations/common/host-number.ts'
import { values } from '../../ts/integrations/common/values.ts'

const roundTrip = (value: unknown): unknown => values.decode(values.encode(value))

test('the codec preserves bytes, dates and BigInts within JSON values', (t) => {
  const bytes = Buffer.from([0, 1, 255])
  const value = {
    text: '\0b0 3',
    date: new Date(5),
    list: [bytes, null, -1.5, { big: 2n ** 70n }],
    none: Buffer.alloc(0),
    '\0': '\0\0',
  }
  t.deepEqual(roundTrip(value), value)
  t.deepEqual(roundTrip(bytes), bytes)
  t.deepEqual(roundTrip(new Date(0)), new Date(0))
  t.deepEqual(roundTrip({ '\0d': '\0d0' }), { '\0d': '\0d0' })
  t.is(roundTrip(undefined), null)
})

test('all binary types decode as Buffer, and other objects follow JSON rules', (t) => {
  const { buffer } = Uint8Array.of(1, 2, 3, 4)
  const part = new Uint8Array(buffer, 1, 2)
  t.deepEqual(roundTrip([buffer, part, new DataView(buffer, 3)]), [
    Buffer.from([1, 2, 3, 4]),
    Buffer.from([2, 3]),
    Buffer.from([4]),
  ])
  t.deepEqual(roundTrip({ url: new URL('http://a/'), map: new Map([[1, 2]]), gone: undefined }), {
    url: 'http://a/',
    map: {},
  })
  t.deepEqual(roundTrip({ toJSON: () => ({ date: new Date(1) }) }), { date: new Date(1) })
})

test('decode() throws for truncated or forged input', (t) => {
  const whole = values.encode({ a: Buffer.alloc(10) })
  for (let length = 0; length < whole.length; length++)
    t.throws(() => values.decode(whole.subarray(0, length)))
  const forge = (text: string): Uint8Array => {
    const head = Buffer.alloc(5)
    head.writeUInt32LE(text.length, 1)
    return Buffer.concat([head, Buffer.from(text), Buffer.alloc(4)])
  }
  t.deepEqual(values.decode(forge('"\\u0000b1 3"')), Buffer.alloc(3))
  for (const mark of ['b1 4', 'b-1 1', 'b0', 'bx 1', 'nx', 'z']) {
    t.throws(() => values.decode(forge(`"\\u0000${mark}"`)), undefined, mark)
  }
})

test('decode() handles any nesting depth, and keeps __proto__ as an ordinary field', (t) => {
  const depth = 50_000
  const json = Buffer.from(`${'['.repeat(depth)}{"__proto__":"\\u0000n7"}${']'.repeat(depth)}`)
  const head = Buffer.alloc(5)
  head.writeUInt32LE(json.length, 1)
  let inner: unknown = values.decode(Buffer.concat([head, json]))
  for (let level = 0; level < depth; level++) [inner] = inner as unknown[]
  t.deepEqual(Object.entries(inner as object), [['__proto__', 7n]])
})

test('decoded binary data does not share memory with other messages', (t) => {
  const received = Buffer.concat([values.encode([Buffer.from('own')]), Buffer.from('next')])
  const [bytes] = decode(values, 'a message', received.subarray(0, -4)) as [Buffer]
  t.is(bytes.toString(), 'own')
  t.not(bytes.buffer, received.buffer)
})

test("a host's number may be a numeric string or Infinity, and anything else is rejected", (t) => {
  const accepted = [0, 1.5, '60000', ' 6e4\r\n', Number.POSITIVE_INFINITY, 'Infinity']
  t.deepEqual(
    accepted.map((value) => hostNumber(value, 'windowMs', { max: 70_000 })),
    [0, 1.5, 60_000, 60_000, 70_000, 70_000],
  )
  for (const value of [Number.NaN, -1, '', ' ', '15m', null, undefined, true, [5]]) {
    const message = /^windowMs must be a number >= 0, got /
    t.throws(() => hostNumber(value, 'windowMs'), { code: 'ERR_HEARSAY_OPTION', message })
  }
})
