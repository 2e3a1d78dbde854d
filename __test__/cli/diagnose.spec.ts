import { request } from 'node:http'
import { monitorEventLoopDelay } from 'node:perf_hooks'
import test, { type ExecutionContext } from 'ava'
import type { Cluster, ClusterOptions } from '../../ts/index.ts'
import { internalsOf, routerOf } from '../../ts/internals.ts'
import { INSPECT_TOPIC } from '../../ts/messages/topic.ts'
import type { MemoryAnswer } from '../../ts/operation/http/memory.ts'
import type { SlowCallsAnswer } from '../../ts/operation/http/slow-calls.ts'
import type { TopicsAnswer } from '../../ts/operation/http/topics.ts'
import { SPACES } from '../../ts/state/watchers.ts'
import { hearsay, start } from '../support/cli.ts'
import { ask } from '../support/http.ts'
import { tickingClock } from '../support/slow-clock.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, OUTLASTS_STALL_MS } from '../support/steady.ts'
import { until } from '../support/until.ts'

const ESCAPE = '\x1b[2J'
const [token, readToken] = ['the-token-for-full-access', 'the-token-for-reading']

async function startCluster(t: ExecutionContext, count: number, options?: ClusterOptions) {
  const tc = await createSteadyCluster(count, { logger: {}, ...options })
  t.teardown(() => tc.stopAll())
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  const { url } = await a.listen({ port: 0, token, readToken })
  const port = Number(new URL(url).port)
  const http = (path: string, method = 'GET', secret = readToken) =>
    ask(port, path, { method, headers: { authorization: `Bearer ${secret}` } })
  const get = async <T>(path: string): Promise<T> => (await http(path)).json
  const env = { HEARSAY_HTTP: url, HEARSAY_TOKEN: token }
  const print = async (...args: string[]) => (await hearsay(args, env)).stdout
  return { tc, a, b, c, port, http, get, env, print }
}

/** Calls `act` repeatedly until the test finishes. */
function repeat(t: ExecutionContext, act: () => unknown): void {
  const timer = setInterval(() => void (async () => act())().catch(() => {}), 20)
  t.teardown(() => clearInterval(timer))
}

staggerTests()

test('memory shows namespaces, prefixes, tombstones and the largest keys, but no hidden key', async (t) => {
  const { a, http, get, print } = await startCluster(t, 1)
  const value = (bytes: number): string => 'x'.repeat(bytes - 2)
  for (const id of [1, 2, 3]) a.state.set(`users/eu/${id}`, value(90))
  a.state.set('users/us/1', value(990), { ttlMs: 3_600_000 })
  a.state.delete('users/eu/3')
  a.state.set(`${ESCAPE}:k`, 1)
  a.namespace('sessions').state.set('secret/id', value(5_000))
  a.namespace('carts', { expose: true }).state.set('cart:1', value(2_000))

  const all = await get<MemoryAnswer>('/v1/memory')
  const { keys, tombstones, bytes } = a.metrics().store
  t.deepEqual(all.total, { keys, tombstones, bytes })
  t.like(all.namespaces, [
    { namespace: 'sessions', keys: 1, exposed: false },
    { namespace: 'carts', keys: 1, exposed: true },
    { namespace: undefined, keys: 4, tombstones: 1, bytes: 1_217 },
  ])
  t.like(all.prefixes, [
    { namespace: 'carts', prefix: 'cart:' },
    { prefix: 'users/', keys: 3, tombstones: 1, bytes: 1_210 },
  ])
  t.deepEqual(
    all.largest.slice(0, 3).map(({ key }) => key),
    [undefined, 'cart:1', 'users/us/1'],
  )
  t.like(await get('/v1/memory?prefix=users/'), {
    prefixes: [{ prefix: 'users/us/' }, { prefix: 'users/eu/', keys: 2 }],
  })
  t.like(await get('/v1/namespaces/carts/memory'), { largest: [{ key: 'cart:1' }, undefined] })
  t.is((await http('/v1/namespaces/sessions/memory')).status, 404)
  const guess = await get<MemoryAnswer>(`/v1/memory?prefix=${encodeURIComponent(`${SPACES}sessions\0s`)}`)
  t.deepEqual([guess.prefixes, guess.largest], [[], []])

  const text = await print('memory')
  t.regex(text, /^sessions +5\.0 kB +\d+% +1 +0 +\(hidden\)$/m)
  t.regex(text, /^\\u001b\[2J: /m)
  t.regex(text, /^users\/us\/1 +- +1\.0 kB +\d+ min$/m)
  t.regex(text, /^To look inside: hearsay memory '--namespace=carts' cart:$/m)
  t.notRegex(text + JSON.stringify(all), /secret/)
})

test('the metrics of namespaces have a bounded number of series, which add up to the store', async (t) => {
  const { a } = await startCluster(t, 1)
  for (let n = 0; n < 100; n++) a.namespace(`"\n${n}`).state.set('k', 'x'.repeat(n))
  const series = [...a.prometheus().matchAll(/^hearsay_namespace_bytes\{space="(.*)"\} (\d+)$/gm)]
  t.deepEqual([series.length, series[0]?.[1]], [66, '\\"\\n99'])
  t.is(
    series.reduce((sum, [, , bytes]) => sum + Number(bytes), 0),
    a.metrics().store.bytes,
  )
})

test.serial(
  'topics lists the busiest topics with senders and subscribers, and sums a hidden namespace',
  async (t) => {
    const { a, b, c, get, print } = await startCluster(t, 3)
    c.subscribe(`prices${ESCAPE}`, () => {})
    a.respond('quote', () => 1)
    a.namespace('chat').subscribe('secret', () => {})
    // Each member measures by itself, so send only while all of them count.
    let rounds = 0
    repeat(t, () => {
      if ([a, b, c].some((member) => routerOf(member).taps.size === 0)) return undefined
      rounds++
      for (let n = 0; n < 25; n++) b.broadcast(`prices${ESCAPE}`, n)
      for (let n = 0; n < 5; n++) c.namespace('chat').broadcast(`secret ${n}`, 'x'.repeat(1_000))
      return b.request('m0', 'quote', 1)
    })
    // A blocked event loop can leave a member's second without messages, or stretch it enough to change the order.
    const measure = async <T>(call: () => Promise<T>): Promise<T> => {
      for (;;) {
        const [roundsBefore, delay] = [rounds, monitorEventLoopDelay()]
        delay.enable()
        const result = await call().finally(() => delay.disable())
        if (rounds > roundsBefore && delay.max < 3e9) return result
      }
    }
    const { topics } = await measure(() => get<TopicsAnswer>('/v1/topics?timeoutMs=60000'))
    t.like(topics, [
      { topic: `prices${ESCAPE}`, kinds: ['broadcast'], senders: ['m1'], subscribers: ['m2'] },
      { namespace: 'chat', topic: undefined, senders: ['m2'], subscribers: ['m0'] },
      { topic: 'quote', kinds: ['request'], subscribers: ['m0'] },
      undefined,
    ])
    t.is(Math.round((topics[0]?.messagesPerSecond ?? 0) / (topics[2]?.messagesPerSecond ?? 0)), 25)
    const text = await measure(() => print('topics', '--sort', 'bytes'))
    t.regex(text, /\n\(hidden\) +chat .*\nprices\\u001b\[2J +- +broadcast .* m1 +m2\n/)
    t.notRegex(text, /secret/)
    t.deepEqual(
      [a, b, c].map((member) => routerOf(member).taps.notify),
      [undefined, undefined, undefined],
    )
  },
)

test('a measurement of topics stops with its client, its member or its caller', async (t) => {
  const { a, b, c, env, http } = await startCluster(t, 3)
  const untilTaps = (count: number, ...members: Cluster[]) =>
    until(() => members.every((member) => routerOf(member).taps.size === count))
  // This measurement must outlast the later ones, which shows that they did not simply expire.
  const minute = { ask: 'topics', id: 'minute', durationMs: 60_000, exposed: [] }
  let hasExpired = false
  c.request('m2', INSPECT_TOPIC, minute, { timeoutMs: 100_000 }).then(
    () => {
      hasExpired = true
    },
    () => {},
  )
  const path = '/v1/topics?durationMs=60000'

  const client = new AbortController()
  const headers = { authorization: `Bearer ${token}` }
  fetch(env.HEARSAY_HTTP + path, { headers, signal: client.signal }).catch(() => {})
  await untilTaps(1, a, b)
  client.abort()
  await untilTaps(0, a, b)

  http(path).catch(() => {})
  await untilTaps(1, a, b)
  await b.leave({ timeoutMs: 100_000 })
  await untilTaps(2, c)
  await a.leave({ timeoutMs: 100_000 })
  await untilTaps(0, a, b)
  await until(() => routerOf(c).taps.size < 2)
  t.false(hasExpired)
})

test('topics fails if no member can count its messages', async (t) => {
  const { a, env } = await startCluster(t, 1)
  for (let n = 0; n < 32; n++) routerOf(a).taps.add(() => {})
  const { code, stdout, stderr } = await hearsay(['topics'], env)
  t.deepEqual([code, stdout], [1, ''])
  t.regex(stderr, /no member has counted its messages; m0: /)
})

test('follow prints the messages of all members as text, and needs full access', async (t) => {
  const { a, b, http, env } = await startCluster(t, 2)
  a.namespace('chat')
  t.is((await http('/v1/follow/news', 'POST')).status, 403)
  t.is((await http('/v1/follow/news')).status, 405)
  t.is((await http('/v1/namespaces/chat/follow/news', 'POST', token)).status, 404)
  t.is((await http(`/v1/query/${encodeURIComponent(INSPECT_TOPIC)}`, 'POST', token)).status, 400)

  const running = start(['follow', 'news', '--prefix', '--count', '3'], env)
  t.teardown(() => running.process.kill())
  await until(() => routerOf(b).taps.size === 1)
  b.namespace('chat').broadcast('news', 'secret')
  b.broadcast('other', 0)
  b.broadcast('news', { text: `${ESCAPE}\u202e` })
  const sent = b.send('m0', 'news/long', 'x'.repeat(20_000))
  b.broadcast('news', null)
  await sent
  const { code, stdout } = await running.ended
  t.deepEqual(
    [code, ...stdout.split('\n').map((line) => line.slice(25).replace(/x+/g, 'x'))],
    [
      0,
      'm1 broadcast news {"text":"\\u001b[2J\\u202e"}',
      'm1 -> m0 send news/long "x... (20.0 kB in all)',
      'm1 broadcast news null',
      '',
    ],
  )
  repeat(t, () => b.broadcast('news', 1))
  await until(() => routerOf(b).taps.size === 0)
})

test.serial(
  'a follower that does not read causes no backpressure, and learns how many messages it missed',
  async (t) => {
    const { a, b, port } = await startCluster(t, 2)
    const headers = { authorization: `Bearer ${token}` }
    const following = request({ host: '127.0.0.1', port, path: '/v1/follow/news', method: 'POST', headers })
    t.teardown(() => following.destroy())
    const response = await new Promise<NodeJS.ReadableStream>((resolve) =>
      following.on('response', resolve).end(),
    )
    await until(() => routerOf(b).taps.size === 1)
    let count = 0
    const publish = (): boolean => {
      const isBacklogged = Array.from({ length: 300 }, () => b.broadcast('news', 'x'.repeat(100)).backlogged)
      count += isBacklogged.length
      return isBacklogged.includes(true)
    }
    t.false(publish())
    await until(() => a.metrics().talk.requestsReceived > 0)
    t.false(publish())
    let text = ''
    response.setEncoding('utf8').on('data', (data) => {
      text += data
    })
    const shown = (): number => text.match(/^event: message$/gm)?.length ?? 0
    const skipped = (): number =>
      [...text.matchAll(/"count":(\d+)}/g)].reduce((n, [, more]) => n + Number(more), 0)
    await until(() => shown() + skipped() === count)
    t.true(shown() > 0 && skipped() >= 200)
    t.is(a.metrics().talk.broadcastsDelivered, 0)
  },
)

test.serial(
  'slow names the member that update and spread waited for, and their metrics count failures',
  async (t) => {
    const { tc, a, b, get, print } = await startCluster(t, 3)
    await b.state.update('n', () => 1)
    tc.isolate(2)
    // A call that was mostly stalled would correctly blame its own event loop.
    tickingClock(t)
    const options = { timeoutMs: OUTLASTS_STALL_MS }
    await Promise.all([
      t.throwsAsync(b.state.update(`n${ESCAPE}`, () => 2, options)),
      t.throwsAsync(a.namespace('sessions').state.setAndSpread('secret', 1, options)),
    ])
    const pending = a.state.setAndSpread('late', 1, { timeoutMs: 100_000 })
    await until(
      () =>
        internalsOf(a)
          .slowCalls?.list()
          .some(({ key, reason }) => key === 'late' && reason === 'answer') === true,
    )
    // The query waits for the isolated member until it times out, which a busy m1 can miss too.
    let calls: SlowCallsAnswer['calls'] = []
    await until(async () => {
      const answer = await get<SlowCallsAnswer>('/v1/slow?timeoutMs=1000')
      calls = answer.calls
      return answer.silent.every(({ name }) => name === 'm2')
    })
    const waited = { outcome: 'ERR_HEARSAY_TIMEOUT', reason: 'answer', waitedFor: ['m2'] }
    t.like(calls[0], { key: 'late', outcome: 'pending' })
    t.like(
      calls.find(({ key }) => key === `n${ESCAPE}`),
      { member: 'm1', operation: 'update', ...waited },
    )
    t.like(
      calls.find(({ namespace }) => namespace === 'sessions'),
      { member: 'm0', operation: 'spread', key: undefined, ...waited },
    )
    const hasMetric = (member: Cluster, line: string) => member.prometheus().split('\n').includes(line)
    t.true(hasMetric(b, 'hearsay_update_duration_seconds_count{space="",outcome="error"} 1'))
    t.true(hasMetric(b, 'hearsay_update_duration_seconds_count{space="",outcome="ok"} 1'))
    t.true(hasMetric(a, 'hearsay_spread_duration_seconds_count{space="sessions",outcome="error"} 1'))
    tc.heal()
    await pending
    const text = await print('slow')
    t.regex(text, / m1 +update +n\\u001b\[2J .* an answer from m2$/m)
    t.regex(text, /^m2 has delayed \d+ calls\./m)
    t.notRegex(text, /secret/)
  },
)

test('the update of an isolated member names the missing voters before they count as dead', async (t) => {
  const { tc, a, c } = await startCluster(t, 3, { failureDetector: { patienceMs: 30_000 } })
  // The first lock chooses the voters. An update would too, but fails if a stall outlasts its lease.
  await a.lock('first')
  await until(() => c.voters().length === 3)
  tc.isolate(2)
  await until(() => [c.phi('m0'), c.phi('m1')].every((phi) => (phi ?? 0) > 8))
  await t.throwsAsync(
    c.state.update('n', () => 2, { timeoutMs: 3_000 }),
    {
      code: 'ERR_HEARSAY_NO_QUORUM',
      message: /2 of 3 voters do not answer: m[01], m[01];.* Nothing was changed/,
    },
  )
  t.is(c.members().length, 3)
})

test.serial(
  'the list of slow calls is bounded, and blames a caller that blocks its event loop',
  async (t) => {
    const { a, get } = await startCluster(t, 1)
    await a.state.update('n', () => 1)
    const updates = Array.from({ length: 100 }, (_, n) => a.state.update(`k${n}`, () => 1))
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_000)
    await Promise.all(updates)
    const { calls, more } = await get<SlowCallsAnswer>('/v1/slow')
    t.is(calls.length + more, 64)
    t.like(calls[0], { outcome: 'ok', reason: 'event-loop', waitedFor: ['m0'] })
  },
)

// Runs alone, because 80 MiB in one turn block the event loop that all members of this file share.
test.serial('health counts the broadcasts that a member has lost', async (t) => {
  const { tc, a, b } = await startCluster(t, 2, { codec: 'bytes' })
  const seen = { heard: 0, lost: 0 }
  a.on('lagged', ({ dropped }) => {
    seen.lost += dropped
  })
  a.subscribe('video', () => seen.heard++)
  tc.isolate(0)
  for (let n = 0; n < 80; n++) b.broadcast('video', new Uint8Array(1 << 20))
  tc.heal()
  await until(() => seen.heard + seen.lost === 80)
  const problem = a.health().problems.find(({ code }) => code === 'messages-lost')
  t.like(problem, { severity: 'warning', evidence: { messages: seen.lost } })
})
