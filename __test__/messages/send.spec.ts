import test from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'

staggerTests()

test('send() delivers once and only to its target, despite packet loss', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  const heard: unknown[] = []
  b.subscribe('jobs', (payload, { from }) => heard.push([from, payload]))
  c.subscribe('jobs', () => t.fail())
  a.subscribe('jobs', () => t.fail())
  tc.loss(0.2)
  const numbers = Array.from({ length: 50 }, (_, n) => n)
  await Promise.all(numbers.map((n) => a.send('m1', 'jobs', n, { timeoutMs: 60_000 })))
  tc.heal()
  // A queued duplicate would arrive before this message.
  const last = new Promise((resolve) => b.subscribe('last', resolve))
  await Promise.all([last, a.send('m1', 'last', 1, { timeoutMs: 60_000 })])
  heard.sort((x, y) => Number((x as unknown[])[1]) - Number((y as unknown[])[1]))
  t.deepEqual(
    heard,
    numbers.map((n) => ['m0', n]),
  )
})

test('send() works with 300 kB, to the sender itself, and without a subscriber', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const lengths: number[] = []
  b.subscribe('t', (payload) => lengths.push((payload as string).length))
  await a.send('m1', 't', 'x'.repeat(300_000), { timeoutMs: 30_000 })
  const own = new Promise((resolve) => a.subscribe('own', (payload, { from }) => resolve([from, payload])))
  await a.send('m0', 'own', { to: 'me' })
  t.deepEqual(await own, ['m0', { to: 'me' }])
  await a.send('m1', 'nobody listens', 1)
  await until(() => lengths.length > 0)
  t.deepEqual(lengths, [300_000])
})

test('send() rejects if the member is unknown, has left or does not acknowledge', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a] = tc.clusters as [Cluster]
  await t.throwsAsync(a.send('nobody', 't', 1), { code: 'ERR_HEARSAY_UNKNOWN_MEMBER' })
  tc.isolate(1)
  const began = performance.now()
  await t.throwsAsync(a.send('m1', 't', 1, { timeoutMs: 400 }), {
    code: 'ERR_HEARSAY_TIMEOUT',
    message: 'm1 did not acknowledge the message within 400 ms',
  })
  t.true(performance.now() - began >= 390)
  tc.heal()
  await tc.clusters[2]?.leave()
  await t.throwsAsync(a.send('m2', 't', 1), { code: 'ERR_HEARSAY_UNKNOWN_MEMBER' })
})

test('send() rejects on invalid arguments, abort and stop', async (t) => {
  const tc = await createSteadyCluster(2, DEFAULT_DETECTION)
  const [a] = tc.clusters as [Cluster]
  await t.throwsAsync(a.send('m1', 't'.repeat(257), 1), { code: 'ERR_HEARSAY_TOPIC' })
  await t.throwsAsync(a.send('m1', 't', 'x'.repeat(1 << 20)), { code: 'ERR_HEARSAY_VALUE' })
  await t.throwsAsync(a.send('m1', 't', { a: [undefined] }), { code: 'ERR_HEARSAY_CODEC' })
  await t.throwsAsync(a.send(1 as never, 't', 1), { code: 'ERR_HEARSAY_ARGUMENT' })
  await t.throwsAsync(a.send('m1', 't', 1, { timeoutMs: 0.5 }), { message: /^send\.timeoutMs must be/ })
  await t.throwsAsync(a.send('m1', 't', 1, { signal: AbortSignal.abort() }), { name: 'AbortError' })
  tc.isolate(1)
  const controller = new AbortController()
  const aborted = a.send('m1', 't', 1, { timeoutMs: 60_000, signal: controller.signal })
  controller.abort('enough')
  const error = await t.throwsAsync(aborted, { name: 'AbortError' })
  t.is(error?.cause, 'enough')
  const pending = a.send('m1', 't', 1, { timeoutMs: 60_000 })
  const rejected = t.throwsAsync(pending, { code: 'ERR_HEARSAY_STOPPED' })
  await tc.stopAll()
  await rejected
  await t.throwsAsync(a.send('m1', 't', 1), { code: 'ERR_HEARSAY_STOPPED' })
})

test.serial('thousands of messages sent synchronously all arrive', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [to, ...senders] = tc.clusters as [Cluster, Cluster, Cluster]
  let received = 0
  to.subscribe('mail', () => {
    received++
  })
  const sent = senders.flatMap((from) =>
    Array.from({ length: 10_000 }, () => from.send(to.self.name, 'mail', 1)),
  )
  await Promise.all(sent)
  await until(() => received >= sent.length)
  t.is(received, sent.length)
})

test('messages that arrive while a member starts are queued in order for its subscribers', async (t) => {
  await using old = await startSteadyMember({ name: 'old' })
  old.on('memberJoined', ({ name }) => {
    for (const n of [1, 2, 3]) old.send(name, n === 2 ? 'b' : 'a', n).catch((error) => t.fail(error.message))
  })
  for (const name of ['new-1', 'new-2', 'new-3']) {
    await using member = await startSteadyMember({ name, seeds: [old.self.address] })
    const heard: unknown[] = []
    for (const topic of ['a', 'b']) member.subscribe(topic, (payload) => heard.push(payload))
    await until(() => heard.length >= 3)
    t.deepEqual(heard, [1, 2, 3])
  }
})
