import test from 'ava'
import { values } from '../../ts/integrations/common/values.js'

const there = (value: unknown): unknown => values.decode(values.encode(value))

test('bytes, dates and big integers survive among whatever JSON says', (t) => {
  const bytes = Buffer.from([0, 1, 255])
  const value = {
    text: '\0b0 3',
    date: new Date(5),
    list: [bytes, null, -1.5, { big: 2n ** 70n }],
    none: Buffer.alloc(0),
    '\0': '\0\0',
  }
  t.deepEqual(there(value), value)
  t.deepEqual(there(bytes), bytes)
  t.deepEqual(there(new Date(0)), new Date(0))
  t.deepEqual(there({ '\0d': '\0d0' }), { '\0d': '\0d0' })
  t.is(there(undefined), null)
})

test('every kind of bytes arrives as a Buffer, and whatever else as JSON makes it', (t) => {
  const { buffer } = Uint8Array.of(1, 2, 3, 4)
  const part = new Uint8Array(buffer, 1, 2)
  t.deepEqual(there([buffer, part, new DataView(buffer, 3)]), [
    Buffer.from([1, 2, 3, 4]),
    Buffer.from([2, 3]),
    Buffer.from([4]),
  ])
  t.deepEqual(there({ url: new URL('http://a/'), map: new Map([[1, 2]]), gone: undefined }), {
    url: 'http://a/',
    map: {},
  })
  t.deepEqual(there({ toJSON: () => ({ date: new Date(1) }) }), { date: new Date(1) })
})

test('what is cut off or made up is refused', (t) => {
  const whole = values.encode({ a: Buffer.alloc(10) })
  for (let length = 0; length < whole.length; length++)
    t.throws(() => values.decode(whole.subarray(0, length)))
  const made = (text: string): Uint8Array => {
    const head = Buffer.alloc(5)
    head.writeUInt32LE(text.length, 1)
    return Buffer.concat([head, Buffer.from(text), Buffer.alloc(4)])
  }
  t.deepEqual(values.decode(made('"\\u0000b1 3"')), Buffer.alloc(3))
  for (const mark of ['b1 4', 'b-1 1', 'b0', 'bx 1', 'nx', 'z']) {
    t.throws(() => values.decode(made(`"\\u0000${mark}"`)), undefined, mark)
  }
})

test('a value is decoded whatever its depth, and a field named __proto__ stays a field', (t) => {
  const depth = 50_000
  const json = Buffer.from(`${'['.repeat(depth)}{"__proto__":"\\u0000n7"}${']'.repeat(depth)}`)
  const head = Buffer.alloc(5)
  head.writeUInt32LE(json.length, 1)
  let inner: unknown = values.decode(Buffer.concat([head, json]))
  for (let level = 0; level < depth; level++) [inner] = inner as unknown[]
  t.deepEqual(Object.entries(inner as object), [['__proto__', 7n]])
})
