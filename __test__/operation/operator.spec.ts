import { randomBytes } from 'node:crypto'
import test from 'ava'
import { QUERY_LOST } from '../../ts/addon/codes.ts'
import { HearsayError } from '../../ts/common/errors.ts'
import { malformedIn } from '../../ts/common/malformed.ts'
import { Cluster } from '../../ts/index.ts'
import { routerOf } from '../../ts/internals.ts'
import { QUERY_GONE, readAnswer } from '../../ts/messages/replies.ts'
import { OPERATOR_TOPIC } from '../../ts/messages/topic.ts'
import type { OperatedCluster } from '../../ts/operation/operated.ts'
import { keyId } from '../../ts/operation/operator/key-id.ts'
import { queryAllMembers, queryLocks } from '../../ts/operation/operator/query.ts'
import { report } from '../../ts/operation/operator/report.ts'
import { changeKeys, listKeys } from '../../ts/operation/operator/rotation.ts'
import { listensTo } from '../../ts/operation/operator/topics.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'

const [old, next] = [randomBytes(32), randomBytes(32)]

staggerTests()

test('a key that one member has twice counts once, and is removed entirely', async (t) => {
  await using a = await startSteadyMember({ keys: [old, next, next] })
  await using b = await startSteadyMember({ keys: [old], seeds: [a.self.address] })
  await Promise.all([a.waitFor({ members: 2 }), b.waitFor({ members: 2 })])
  const id = keyId(next)
  t.deepEqual((await listKeys(a)).keys[1], { id, members: 1, sealing: 0 })
  await t.throwsAsync(changeKeys(a, { change: 'use', id }), { message: /1 of 2 members do not have it/ })
  const removed = await changeKeys(a, { change: 'remove', id })
  t.true(removed.complete)
  t.deepEqual(removed.keys, [{ id: keyId(old), members: 2, sealing: 2 }])
})

test('malformed operator messages are dropped and counted, and change no key', async (t) => {
  await using a = await startSteadyMember({ name: 'a', keys: [old, next] })
  await using b = await startSteadyMember({ keys: [old, next], seeds: [a.self.address] })
  await Promise.all([a.waitFor({ members: 2 }), b.waitFor({ members: 2 })])
  const id = keyId(next)
  const payloads = [
    null,
    1,
    'keys',
    [],
    {},
    { install: 1 },
    { install: 'x' },
    { ask: 'later' },
    { ask: 'keys', change: 'promote', id },
    { ask: 'keys', change: 'remove' },
  ]
  for (const payload of payloads) {
    await t.throwsAsync(b.request('a', OPERATOR_TOPIC, payload), { message: /does not support the request/ })
    await b.send('a', OPERATOR_TOPIC, payload)
  }
  await until(() => Number(malformedIn(a)) >= payloads.length * 2)
  t.is(malformedIn(a), payloads.length * 2)
  t.deepEqual((await listKeys(a)).keys[1], { id, members: 2, sealing: 0 })
})

test('a malformed answer to an operator is counted, and its member is listed as missing', async (t) => {
  await using a = await Cluster.start()
  const good = report(a)
  const lock = { key: 'k', leads: false, token: 1, heldMs: 1 }
  const answering = (value: unknown) =>
    Object.assign(a, {
      async *query() {
        yield { from: a.self.name, value }
      },
    }) as unknown as OperatedCluster
  const problem = 'sent an answer that this version does not understand'
  const values = [
    null,
    1,
    [],
    {},
    { keys: 'x', held: 'x' },
    { keys: [1], held: [null], more: 0 },
    { keys: ['\x1b[2J'], held: [{ ...lock, key: 1 }], more: 0 },
    { ...good, dead: null },
    { ...good, locks: { held: [lock], more: '1' } },
  ]
  for (const value of values) {
    const cluster = answering(value)
    t.like(await listKeys(cluster), { complete: false, of: 1, missing: [{ reason: problem }] })
    t.like(await queryLocks(cluster, 1_000), { more: 0, silent: [{ problem }] })
    for await (const answer of queryAllMembers(cluster, { ask: 'report' }, 1_000)) t.like(answer, { problem })
  }
  t.is(malformedIn(a), values.length * 3)
  t.is(
    (await queryLocks(answering({ held: [{ ...lock, later: 1 }], more: 0, later: 1 }), 1_000)).locks.length,
    1,
  )
})

test('queryAllMembers reports the problem of each member without repeating its name', async (t) => {
  const answer = (from: string, status: number) =>
    readAnswer({} as never, 5, { from, status, bytes: Buffer.of() })
  const cluster = {
    members: () => [{ name: 'a' }, { name: 'b' }, { name: 'c' }],
    async *query() {
      yield answer('a', QUERY_GONE)
      yield answer('b', QUERY_LOST)
    },
  }
  const answers: unknown[] = []
  for await (const answer of queryAllMembers(cluster as never, { ask: 'locks' }, 5)) answers.push(answer)
  t.deepEqual(answers, [
    { from: 'a', problem: 'left or died before it answered' },
    { from: 'b', problem: 'no answer from b within 5 ms' },
    { from: 'c', problem: 'does not answer operators: it may be starting or stopping' },
  ])
})

test('the lock listing names dead members, because they may still hold locks', async (t) => {
  await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
  const [a] = tc.clusters as [Cluster]
  tc.isolate(2)
  await until(() => a.member('m2')?.liveness === 'dead')
  const { silent } = await queryLocks(a, 60_000)
  t.regex(silent.find(({ name }) => name === 'm2')?.problem ?? '', /may hold locks/)
})

test('a holder is not listed as blocked if its list is too long, or if it answers with an error', async (t) => {
  await using tc = await createSteadyCluster(2, { limits: { valueBytesMax: 2_000 } })
  const [a, b] = tc.clusters as [Cluster, Cluster]
  await Promise.all(Array.from({ length: 50 }, (_, n) => b.lock(`tenant/${n}`)))
  const answers = []
  for await (const answer of queryAllMembers(a, { ask: 'locks' }, 60_000)) answers.push('value' in answer)
  t.deepEqual(answers, [true, true])
  Object.assign(a, {
    async *query() {
      yield { from: 'm1', error: new HearsayError('ERR_HEARSAY_RESPONDER', 'the answer cannot be sent') }
      yield { from: 'm0', value: { held: [], more: 0 } }
    },
  })
  const { locks, more, blocked, silent } = await queryLocks(a, 60_000)
  t.deepEqual([locks.length + more, blocked, silent], [50, [], []])
})

test('a member finds the namespaces that it listens to without scanning its topics', async (t) => {
  await using a = await Cluster.start()
  const chat = a.namespace('chat')
  const removers = [
    ...['a', 'a', 'b'].map((topic) => chat.subscribe(topic, () => {})),
    chat.respond('c', () => 1),
  ]
  let visits = 0
  a.subscribe('user/1', () => {})
  Object.defineProperty(routerOf(a).listenedTopics()[0]?.get('user/1'), 'namespace', {
    get: () => void visits++,
  })
  const listens = () => listensTo(a, [{ namespace: 'chat' }, { namespace: 'other' }])
  for (const remove of removers.reverse()) {
    t.deepEqual(listens(), [true, false])
    remove()
  }
  t.deepEqual([listens(), visits], [[false, false], 0])
})
