import { request } from 'node:http'
import test from 'ava'
import { nativeOf } from '../../ts/addon/natives.ts'
import { Cluster } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'

interface Answered {
  status: number
  // biome-ignore lint/suspicious/noExplicitAny: tests look into any answer
  json: any
}

interface Asked {
  method?: string
  type?: string
  headers?: Record<string, string>
  body?: string | Buffer | object
}

/** Sends a request without normalizing its path or body. */
function ask(port: number, path: string, asked: Asked = {}): Promise<Answered> {
  const { method = 'GET', type = 'application/json', headers = {}, body } = asked
  return new Promise((resolve, reject) => {
    const sent = request(
      { host: '127.0.0.1', port, path, method, headers: { 'content-type': type, ...headers }, agent: false },
      async (response) => {
        let text = ''
        for await (const chunk of response.setEncoding('utf8')) text += chunk
        resolve({ status: response.statusCode ?? 0, json: JSON.parse(text) })
      },
    )
    sent.on('error', reject)
    sent.end(
      body === undefined || typeof body === 'string' || Buffer.isBuffer(body) ? body : JSON.stringify(body),
    )
  })
}

staggerTests()

test('a misspelled field or parameter is rejected on every route without side effects', async (t) => {
  await using a = await Cluster.start()
  a.respond('t', () => t.fail())
  a.subscribe('t', () => t.fail())
  const { port } = await a.listen({ port: 0 })
  const wrong: [method: string, path: string, body: object | undefined, name: string][] = [
    ['PUT', '/v1/state/k', { value: 1, ttl: 60_000 }, 'field "ttl"; known: value, base64, ttlMs, ephemeral'],
    ['PUT', '/v1/default/k', { value: 1, ttlMs: 60_000 }, 'field "ttlMs"'],
    ['POST', '/v1/broadcast/t', { value: 1, payload: 1 }, 'field "payload"'],
    ['POST', '/v1/query/t', { value: 1, member: 'a' }, 'field "member"'],
    ['POST', '/v1/join', { seeds: [], seed: '127.0.0.1:1' }, 'field "seed"'],
    ['POST', '/v1/keys', { change: 'use', id: 'x', forced: true }, 'field "forced"'],
    ['POST', '/v1/leave', { timeoutMs: 1 }, 'field "timeoutMs"'],
    ['GET', '/v1/ring/k?owner=2', undefined, 'parameter "owner"; known: owners, virtualNodes'],
    ['GET', '/v1/members?tags=role=db', undefined, 'parameter "tags"'],
    ['GET', '/v1/state?prefx=a', undefined, 'parameter "prefx"'],
    ['GET', '/v1/locks?timeout=5', undefined, 'parameter "timeout"'],
    ['GET', '/v1/events?logs', undefined, 'parameter "logs"'],
    ['POST', '/v1/broadcast/t?timeout=5', { value: 1 }, 'parameter "timeout"'],
  ]
  for (const [method, path, body, name] of wrong) {
    const { status, json } = await ask(port, path, { method, ...(body === undefined ? {} : { body }) })
    t.is(status, 400, path)
    t.true(json.error.message.startsWith(`unknown ${name}`), json.error.message)
  }
  t.is(a.state.size, 0)
  t.is(a.size, 1)
  // A cache-busting parameter and a literal percent sign are accepted.
  a.state.set('100% sure', 1)
  t.deepEqual((await ask(port, '/v1/state?prefix=100%&_=1')).json.keys, ['100% sure'])
  // `authorize` may read its own parameters.
  const open = await a.listen({ port: 0, authorize: ({ url = '' }) => url.includes('session=7') })
  t.is((await ask(open.port, '/v1/ring/k?session=7')).status, 200)
})

test('boolean parameters accept false and 0, and reject unknown values', async (t) => {
  await using tc = await createTestCluster(4, (i) => ({ tags: { zone: i === 3 ? 'west' : 'east' } }))
  const [a] = tc.clusters as [Cluster]
  const { port } = await a.listen({ port: 0 })
  const owners = async (key: string, query: string): Promise<unknown> =>
    (await ask(port, `/v1/ring/${key}?owners=2${query}`)).json.owners
  let differing = 0
  for (let n = 0; n < 50; n++) {
    const plain = await owners(`user${n}`, '')
    for (const off of ['false', '0']) t.deepEqual(await owners(`user${n}`, `&zoneAware=${off}`), plain)
    const zones = await owners(`user${n}`, '&zoneAware=true')
    t.deepEqual(await owners(`user${n}`, '&zoneAware'), zones)
    if (JSON.stringify(zones) !== JSON.stringify(plain)) differing++
  }
  t.true(differing > 0)
  t.is((await ask(port, '/v1/ring/k?zoneAware=no')).status, 400)
  t.is((await ask(port, '/v1/events?log=no')).status, 400)
  const forced = { method: 'POST', body: { change: 'remove', id: 'x', force: 'no' } }
  t.regex((await ask(port, '/v1/keys', forced)).json.error.message, /force must be true or false/)
})

test('text in an encoding other than UTF-8 is rejected', async (t) => {
  await using a = await Cluster.start()
  const { port } = await a.listen({ port: 0 })
  const latin1 = Buffer.from('{"value":"café"}', 'latin1')
  const utf8 = Buffer.from('{"value":"café"}')
  const put = (body: Buffer, type = 'application/json', headers = {}) =>
    ask(port, '/v1/state/k', { method: 'PUT', type, headers, body })
  t.is((await put(latin1)).status, 400)
  t.is((await put(latin1, 'application/json; charset=iso-8859-1')).status, 415)
  // These bytes are valid UTF-8 too, but the declared charset gives them another meaning.
  t.is((await put(utf8, 'application/json; charset="ISO-8859-1"')).status, 415)
  t.is((await put(utf8, 'application/json', { 'content-encoding': 'gzip' })).status, 415)
  t.false(a.state.has('k'))
  t.is((await put(Buffer.from('{"value":1}'), 'text/plain; charset=ISO-8859-1')).status, 200)
  t.is((await put(utf8, 'application/json; charset=UTF-8')).status, 200)
  t.is(a.state.get('k'), 'café')

  for (const path of ['/v1/state?prefix=caf%e9', '/v1/state/?name=%e9', '/v1/state/caf%e9'])
    t.is((await ask(port, path)).status, 400, path)
  for (const body of [{ base64: 'A' }, { base64: 'AAAAA' }, { base64: 'a_b' }, { value: 1, base64: 'AAAA' }])
    t.is((await ask(port, '/v1/state/k', { method: 'PUT', body })).status, 400, JSON.stringify(body))
})

test('PUT /v1/default does not overwrite an existing value', async (t) => {
  await using a = await Cluster.start()
  const { port } = await a.listen({ port: 0 })
  const put = async (value: unknown) =>
    (await ask(port, '/v1/default/config', { method: 'PUT', body: { value } })).json
  t.deepEqual(await put('first'), { key: 'config', written: true })
  t.deepEqual(await put('second'), { key: 'config', written: false })
  t.is(a.state.get('config'), 'first')
})

test('/readyz rejects a misspelled condition, but ignores parameters that platforms add', async (t) => {
  await using a = await Cluster.start()
  const { url } = await a.listen({ port: 0 })
  const status = async (query: string) => (await fetch(`${url}/readyz?${query}`)).status
  t.is(await status('member=2'), 400)
  t.is(await status('members=2'), 503)
  t.is(await status('verbose'), 200)
})

test('a filter with two different values for one tag is rejected', async (t) => {
  await using a = await Cluster.start({ tags: { role: 'web', zone: 'x' } })
  const { port } = await a.listen({ port: 0 })
  const [twice, both] = ['tag=role=db&tag=role=web', 'tag=role=web&tag=zone=x&tag=zone=x']
  const query = { method: 'POST', body: { value: 1 } }
  for (const [path, asked] of [['/v1/members'], ['/v1/ring/k'], ['/v1/query/t', query]] as const) {
    const { status, json } = await ask(port, `${path}?${twice}`, asked)
    t.is(status, 400, path)
    t.regex(json.error.message, /one value for each tag, got "db" and "web" for "role"/)
  }
  t.is((await ask(port, `/v1/members?${both}`)).json.members.length, 1)
})

test('a tag filter named like a property of Object is applied', async (t) => {
  await using a = await Cluster.start({ tags: Object.fromEntries([['__proto__', 'x']]) })
  a.respond('t', () => 1)
  const { port, url } = await a.listen({ port: 0 })
  for (const [tag, count] of [
    ['__proto__=x', 1],
    ['__proto__=y', 0],
    ['constructor=x', 0],
  ] as const) {
    t.is((await ask(port, `/v1/members?tag=${tag}`)).json.members.length, count, tag)
    t.is((await ask(port, `/v1/ring/k?tag=${tag}`)).json.owners.length, count, tag)
    const answers = await fetch(`${url}/v1/query/t?tag=${tag}`, { method: 'POST', body: '{"value":1}' })
    t.is((await answers.text()).split('event: answer').length - 1, count, tag)
  }
})

test('a number that would lose precision is rejected, but digits in a string are not', async (t) => {
  await using a = await Cluster.start()
  const { port } = await a.listen({ port: 0 })
  const put = (value: string) => ask(port, '/v1/state/k', { method: 'PUT', body: `{"value":${value}}` })
  const message = 'the number 1234567890123456789 would be read as 1234567890123456800: send it as a string'
  t.like(await put('{"a":"\\\\","id":1234567890123456789}'), { status: 400, json: { error: { message } } })
  t.is((await put('1e999')).status, 400)
  const body = '{"value":1234567890123456789}'
  for (const path of ['/v1/broadcast/t', '/v1/query/t'])
    t.is((await ask(port, path, { method: 'POST', body })).status, 400, path)
  t.is(a.state.size, 0)
  for (const exact of ['"\\"1234567890123456789"', '9007199254740992', '0.12345678901234567890'])
    t.is((await put(exact)).status, 200, exact)
})

test('later pages of a listing do not count all keys again', async (t) => {
  await using a = await Cluster.start()
  for (let i = 0; i < 12_000; i++) a.state.set(`k/${i}`, i)
  const { port } = await a.listen({ port: 0 })
  const native = nativeOf(a)
  const scan = native.scan.bind(native)
  let scans = 0
  const counting = (...args: Parameters<typeof scan>) => {
    scans++
    return scan(...args)
  }
  Object.defineProperty(native, 'scan', { value: counting })
  const page = async (query: string) => {
    scans = 0
    return [(await ask(port, `/v1/state?prefix=k/&limit=10${query}`)).json.size, scans === 1]
  }
  t.deepEqual(await page(''), [12_000, false])
  t.deepEqual(await page(''), [12_000, true])
  a.state.set('k/new', 1)
  t.deepEqual(await page('&after=k/5'), [12_000, true])
  t.deepEqual(await page(''), [12_001, false])
  t.deepEqual(await page('&countMax=7'), [7, true])
})

test.serial('base64 of many megabytes is accepted, and malformed base64 is rejected', async (t) => {
  await using a = await Cluster.start({ codec: 'bytes', limits: { valueBytesMax: 16 << 20 } })
  const { port } = await a.listen({ port: 0 })
  const put = async (base64: string) =>
    (await ask(port, '/v1/state/k', { method: 'PUT', body: { base64 } })).status
  const value = Buffer.alloc(16 << 20, 251)
  t.is(await put(value.toString('base64')), 200)
  t.true(value.equals(a.state.get('k') as Uint8Array))
  t.is(await put(`${value.toString('base64', 0, 6 << 20)}!!`), 400)
  for (const text of ['', 'QQ', 'QQ=', 'QQ==', 'QUI', 'QUI=', 'QUJD']) t.is(await put(text), 200, text)
  for (const text of ['Q', 'Q=', '=', '==', 'QUJD=', 'QQ===', 'QQ==QQ==', 'Q Q', 'QQ\n', '-_-_'])
    t.is(await put(text), 400, text)
})

test('a body that cannot hold a valid value gets 413 without being parsed', async (t) => {
  const valueBytesMax = 100_000
  await using a = await Cluster.start({ limits: { valueBytesMax } })
  const { port } = await a.listen({ port: 0 })
  const put = (body: string) => ask(port, '/v1/state/k', { method: 'PUT', body })
  // Neither body is complete JSON, so parsing it would return 400.
  for (const body of [`{"value":"${'a'.repeat(3 << 20)}`, `{"value":[${'{},'.repeat(100_000)}`]) {
    const { status, json } = await put(body)
    t.deepEqual([status, json.error.code], [413, 'ERR_HEARSAY_VALUE'])
    t.regex(json.error.message, /limits\.valueBytesMax \(100000\)/)
  }
  const longest = valueBytesMax - 2
  const objects = new Array(Math.floor(longest / 3)).fill({})
  const valid: [body: string, value: unknown][] = [
    [`{"value":"${'\\u003c'.repeat(longest)}"}`, '<'.repeat(longest)],
    [JSON.stringify({ value: objects }, null, 4), objects],
  ]
  for (const [body, value] of valid) {
    t.is((await put(body)).status, 200)
    t.deepEqual(a.state.get('k'), value)
  }
})
