import { once } from 'node:events'
import test from 'ava'
import { nativeOf } from '../../ts/addon/natives.ts'
import { readMembers } from '../../ts/addon/packed.ts'
import { spreadToAll } from '../../ts/any-cluster.ts'
import { cache } from '../../ts/cache/index.ts'
import { type Answer, Cluster } from '../../ts/index.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import { hearsayDriver } from '../../ts/integrations/unstorage.ts'
import { createTestCluster, faults } from '../../ts/testing.ts'
import { gate } from '../support/gate.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION, startSteadyMember } from '../support/steady.ts'
import { until } from '../support/until.ts'

async function all(answers: AsyncIterable<Answer>): Promise<Answer[]> {
  const list: Answer[] = []
  for await (const answer of answers) list.push(answer)
  return list
}

staggerTests()

test('a leaving member answers the queries it has accepted, and gets no new ones', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  const [work, asked] = [gate(), gate()]
  c.respond('work', async () => {
    asked.open()
    await work.opened
    c.state.set('done', true)
    await c.send('m1', 'log', 'done')
    return 'done'
  })
  b.respond('work', () => 'mine')
  const log = new Promise((resolve) => b.subscribe('log', resolve))
  const answers = all(a.query('work', null, { timeoutMs: 60_000 }))
  await asked.opened
  const left = once(a, 'memberLeft')
  const leaving = c.leave({ timeoutMs: 60_000 })
  t.like(c.health(), { live: true, ready: false, reasons: ['the member is leaving'] })
  await left
  t.deepEqual(await all(a.query('work', null, { timeoutMs: 60_000 })), [{ from: 'm1', value: 'mine' }])
  work.open()
  t.deepEqual(await answers, [
    { from: 'm1', value: 'mine' },
    { from: 'm2', value: 'done' },
  ])
  t.is(await log, 'done')
  await leaving
  t.throws(() => c.state.set('late', 1), { code: 'ERR_HEARSAY_STOPPED' })
  await tc.converged()
  t.true(a.state.get('done'))
})

test('a pending call ends when its target leaves', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const asked = gate()
  b.respond('work', () => {
    asked.open()
    return new Promise(() => {})
  })
  const answers = all(a.query('work', null, { timeoutMs: 600_000 }))
  await asked.opened
  await b.leave({ timeoutMs: 200 })
  const [answer] = await answers
  t.is(answer?.from, 'm1')
  t.like(answer?.error, { code: 'ERR_HEARSAY_NO_ANSWER', message: 'm1 left or died before it answered' })
  await t.throwsAsync(a.send('m1', 't', 1, { timeoutMs: 600_000 }), {
    code: 'ERR_HEARSAY_UNKNOWN_MEMBER',
    message: 'm1 has left',
  })
  t.deepEqual(await a.broadcast('t', 1).reached({ timeoutMs: 600_000 }), { members: 1, of: 1 })
})

test('a pending call ends when its target dies', async (t) => {
  await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
  const [a] = tc.clusters as [Cluster]
  tc.clusters[2]?.respond('work', () => new Promise(() => {}))
  const long = { timeoutMs: 600_000 }
  // Open the streams before the partition.
  await a.broadcast('t', 0).reached(long)
  tc.isolate(2)
  const answers = all(a.query('work', null, long))
  const sent = t.throwsAsync(a.send('m2', 't', 1, long), {
    code: 'ERR_HEARSAY_UNKNOWN_MEMBER',
    message: 'm2 left or died before it acknowledged the message',
  })
  t.deepEqual(await a.broadcast('t', 1).reached(long), { members: 2, of: 3 })
  t.like(await answers, [{ from: 'm2', error: { code: 'ERR_HEARSAY_NO_ANSWER' } }])
  await sent
})

test('spread also counts a member that starts after another one has died', async (t) => {
  await using tc = await createSteadyCluster(2, DEFAULT_DETECTION)
  const [a] = tc.clusters as [Cluster]
  tc.isolate(1)
  a.state.set('k', 1)
  const spread = a.state.spread('k', { others: 1, timeoutMs: 600_000 })
  await once(a, 'memberDied')
  await using next = await Cluster.start({ profile: 'local', seeds: [a.self.address] })
  await t.notThrowsAsync(spread)
  t.is(next.state.get('k'), 1)
})

test('leave() delivers earlier broadcasts even over slow streams', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const heard: unknown[] = []
  b.subscribe('news', (n) => heard.push(n))
  await a.broadcast('news', 'hello').reached({ timeoutMs: 60_000 })
  faults(a).delay(500)
  const news = Array.from({ length: 50 }, (_, n) => n)
  for (const n of news) a.broadcast('news', n)
  await a.leave({ timeoutMs: 60_000 })
  // The peer has received them all, but calls its subscribers in a later event loop iteration.
  await until(() => heard.length > news.length)
  t.deepEqual(heard, ['hello', ...news])
})

test('leave() rejects a pending spread() with ERR_HEARSAY_STOPPED', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a] = tc.clusters as [Cluster]
  a.state.set('k', 1)
  const waits = t.throwsAsync(a.state.spread('k', { others: 2, timeoutMs: 600_000 }))
  await a.leave()
  t.like(await waits, { code: 'ERR_HEARSAY_STOPPED' })
})

/** Resolves when `leaver` has announced its leave. A responder keeps it running until the result is called. */
async function leaveWhileResponding(leaver: Cluster, caller: Cluster) {
  const [asked, done] = [gate(), gate()]
  leaver.respond('work', () => {
    asked.open()
    return done.opened
  })
  const answer = caller.request(leaver.self.name, 'work', null, { timeoutMs: 120_000 })
  await asked.opened
  const left = leaver.leave({ timeoutMs: 120_000 })
  await once(caller, 'memberLeft')
  return () => {
    done.open()
    return Promise.all([left, answer])
  }
}

test('a responder that writes after its member has announced the leave waits for every other member', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const finish = await leaveWhileResponding(b, a)
  const acknowledged = () => b.metrics().talk.seenReceived
  await b.state.setAndSpread('k', 1, { timeoutMs: 60_000 })
  t.deepEqual([acknowledged(), a.state.get('k')], [1, 1])

  const waits: string[] = []
  await spreadToAll(b, { spread: async (key: string) => void waits.push(key) } as never, 'k')
  t.deepEqual(waits, ['k'])
  await finish()
})

test('the write of an integration waits for the alive peers, without reading the member list', async (t) => {
  await using tc = await createTestCluster(3, { failureDetector: { patienceMs: 60_000 } })
  const [a] = tc.clusters as [Cluster]
  a.members = () => t.fail('the member list was read')
  const awaitedPeers = async (): Promise<number> => {
    let count = 0
    const spread = async (_key: string, { others }: { others: number }) => {
      count = others
    }
    await spreadToAll(a, { spread } as never, 'k')
    return count
  }
  // A stall can cause a short suspicion.
  await until(async () => (await awaitedPeers()) === 2)
  tc.isolate(2)
  await until(async () => (await awaitedPeers()) === 1)
  t.is(a.size, 3, 'the suspect is still live')
})

test('a leaving member does not wait for a member that has left after it', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a, b, c] = tc.clusters as [Cluster, Cluster, Cluster]
  const finish = await leaveWhileResponding(b, a)
  await until(() => c.size === 2)
  await c.leave({ timeoutMs: 60_000 })
  await until(() => a.size === 1)
  await b.state.setAndSpread('k', 1)
  t.is(a.state.get('k'), 1)
  await finish()
})

// Serial, because its writes stall the threads that all members in this file share.
test.serial(
  'leave() replicates large values, the write backlog and the late writes of responders',
  async (t) => {
    await using tc = await createSteadyCluster(2)
    const [a, b] = tc.clusters as [Cluster, Cluster]
    const [asked, left] = [gate(), once(a, 'memberLeft')]
    const large = 'x'.repeat(300_000)
    b.respond('work', async () => {
      asked.open()
      await left
      b.state.set('late', large)
    })
    const answer = a.request(b.self.name, 'work', null, { timeoutMs: 60_000 })
    await asked.opened
    for (let i = 0; i < 8_000; i++) b.state.set(`small/${i}`, i)
    b.state.set('large', large)
    await Promise.all([b.leave({ timeoutMs: 120_000 }), answer])
    t.is(a.state.keys({ prefix: 'small/' }).length, 8_000)
    t.true(a.state.get('large') === large && a.state.get('late') === large)
  },
)

test('a leave that times out logs the number of unacknowledged writes', async (t) => {
  const warnings: object[] = []
  const logger = { warn: (fields: object, message: string) => void warnings.push({ ...fields, message }) }
  await using a = await Cluster.start({ name: 'a' })
  const bandwidth = { bytesPerSecondMax: 10_000 }
  await using b = await Cluster.start({ name: 'b', seeds: [a.self.address], bandwidth, logger })
  await b.ready({ members: 2, timeoutMs: 60_000 })
  await a.waitFor({ members: 2, timeoutMs: 60_000 })
  for (const key of ['one', 'two']) b.state.set(key, 'x'.repeat(900_000))
  await b.leave({ timeoutMs: 100 })
  const message = 'left before a remaining member acknowledged all writes'
  t.like(warnings.at(-1), { message, writes: 2 })
})

test('calls that wait for readiness, members or seeds settle immediately during a leave', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  await b.ready({ timeoutMs: 60_000 })
  const [asked, left] = [gate(), once(a, 'memberLeft')]
  const long = { timeoutMs: 600_000 }
  const outcome = (call: Promise<unknown>) =>
    call.then(
      () => 'resolved',
      (error) => error.code,
    )
  b.respond('work', async () => {
    const before = outcome(b.waitFor({ members: 3, ...long }))
    asked.open()
    await left
    const calls = [b.ready(long), b.waitFor({ members: 2, ...long }), b.ready({ members: 3, ...long })]
    const refused = [b.claim('job', long), b.lock('key', long), b.join([a.self.address], long)]
    return Promise.all([...[...calls, ...refused].map(outcome), before])
  })
  const answer = a.request(b.self.name, 'work', null, long)
  await asked.opened
  const leaving = b.leave({ timeoutMs: 60_000 })
  t.deepEqual(await answer, ['resolved', 'resolved', ...Array(5).fill('ERR_HEARSAY_STOPPED')])
  await leaving
})

test('leave() with the maximum timeout finishes as soon as it is done', async (t) => {
  const [a] = [await Cluster.start({ name: 'a', profile: 'local' })]
  await using b = await Cluster.start({ name: 'b', profile: 'local', seeds: [a.self.address] })
  await b.waitFor({ members: 2, timeoutMs: 2_147_483_647 })
  const left = once(b, 'memberLeft')
  const died = once(b, 'memberDied').then(() => t.fail('it looked like a crash'))
  await a.leave({ timeoutMs: 2_147_483_647 })
  await Promise.race([left, died])
  t.is(b.member('a')?.liveness, 'left')
})

test('leave() works even if its options include a signal', async (t) => {
  await using members = await createTestCluster(1)
  const [cluster] = members.clusters as [Cluster]
  const ending = { timeoutMs: 200, signal: new AbortController().signal }
  await cluster.leave(ending)
  t.throws(() => cluster.members(), { code: 'ERR_HEARSAY_STOPPED' })
})

test.serial('calls do not decode the records of members that have left', async (t) => {
  await using one = await startSteadyMember({ name: 'one' })
  const seeds = [one.self.address]
  for (let n = 0; n < 5; n++) await (await Cluster.start({ name: `gone-${n}`, seeds })).leave()
  await until(() => one.size <= 1)
  const left = one.members({ liveness: 'left' })
  t.is(left.filter(({ goneAt }) => goneAt !== undefined).length, 5)

  const native = nativeOf(one)
  const members = native.members.bind(native)
  const read = new Set<string>()
  native.members = (...given) => {
    const packed = members(...given)
    for (const { name } of readMembers(packed)) read.add(name)
    return packed
  }
  one.members()
  one.members({ liveness: ['alive', 'dead'] })
  await new Promise((resolve) => new HearsaySessions(one).set('sid', { cookie: {} }, resolve))
  await hearsayDriver({ cluster: one }).setItem('key', '1')
  await cache(one, 'users').delete('key')
  await one.claim('job')
  t.deepEqual([...read], ['one'])
})
