import test from 'ava'
import { type Cluster, HearsayError } from '../../ts/index.ts'
import type { Count, CountRequest } from '../../ts/integrations/rate-limit/counts.ts'
import { HearsayStore } from '../../ts/integrations/rate-limit.ts'
import { responsivenessOf } from '../../ts/internals.ts'
import type { TestCluster } from '../../ts/testing.ts'
import { slowClock } from '../support/slow-clock.ts'
import { createSteadyCluster, PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'

const HIT = { act: 'add', windowMs: 600_000, max: 0, over: 'nothing' }

const spaceOf = (cluster: Cluster) => cluster.namespace('rate-limit', { codec: 'json' })

function storeOf(cluster: Cluster): HearsayStore {
  const store = new HearsayStore(cluster, { prefix: '' })
  store.init({ windowMs: HIT.windowMs })
  return store
}

function keyOwnedBy(cluster: Cluster, ...owners: string[]): string {
  const ring = cluster.ring()
  for (let n = 0; ; n++) if (`${ring.owners(`key ${n}`, owners.length)}` === `${owners}`) return `key ${n}`
}

/** Adds a server whose event loop seems busy: hits time out, and probes and announcements stay unanswered. */
async function addBusyServer(tc: TestCluster) {
  const [old] = tc.clusters as [Cluster]
  const space = spaceOf(old)
  const request = space.request.bind(space)
  const timeout = new HearsayError('ERR_HEARSAY_TIMEOUT', 'no answer', { mayHaveRun: true })
  const link = { isBusy: true, timedOutHits: 0, timeOutProbe() {} }
  space.request = ((member: string, topic: string, payload: CountRequest, options: object) => {
    if (!link.isBusy) return request(member, topic, payload, options)
    if (payload.act === 'add') link.timedOutHits++
    return new Promise((_, reject) => {
      if (payload.key !== '') reject(timeout)
      else if (!('isOpening' in payload)) link.timeOutProbe = () => reject(timeout)
    })
  }) as typeof request
  const store = storeOf(old)
  const createdAt = Date.now()
  await until(() => Date.now() > createdAt + 1)
  const joined = new Promise((resolve) => old.ring().once('change', resolve))
  const added = await tc.add()
  await joined
  await until(() => added.members().length === 2)
  return { old, added, store, link, key: keyOwnedBy(old, 'm1') }
}

test.serial('hits neither wait for a server that is loading its application, nor get lost', async (t) => {
  await using tc = await createSteadyCluster(1)
  const { added, store, link, key } = await addBusyServer(tc)
  for (const count of [1, 2]) t.is((await store.increment(key)).totalHits, count)
  t.is(link.timedOutHits, 0)
  link.isBusy = false
  const addedStore = storeOf(added)
  for (const [n, one] of [addedStore, store, addedStore].entries())
    t.is((await one.increment(key)).totalHits, 3 + n)
})

test.serial('a new server that stays silent is reported, and gets its keys once it answers', async (t) => {
  await using tc = await createSteadyCluster(1)
  const { old, added, store, link, key } = await addBusyServer(tc)
  link.timeOutProbe()
  await new Promise(setImmediate)
  await store.increment(key)
  t.deepEqual([link.timedOutHits, old.metrics().fallbacks.rateLimit], [0, 1])
  const taken: unknown[] = []
  spaceOf(added).respond('count', () => ({ hits: 0, leftMs: 0 }))
  spaceOf(added).respond('take', (batch) => taken.push(...(batch as unknown[])))
  link.isBusy = false
  await until(() => taken.length > 0)
  t.like(taken[0], [key, 1])
})

test.serial('a limiter is announced before the rest of the synchronous setup', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [added] = tc.clusters as [Cluster]
  const space = spaceOf(added)
  const sent: unknown[] = []
  space.request = (async (_member: string, _topic: string, payload: unknown) =>
    sent.push(payload)) as typeof space.request
  storeOf(added)
  t.like(sent[0], { isOpening: true })
})

test.serial(
  'a limiter that is announced but still busy gets no hits, but the counts of a leaver',
  async (t) => {
    await using tc = await createSteadyCluster(1)
    const { old, added, store, link, key } = await addBusyServer(tc)
    await spaceOf(added).request('m0', 'count', { ...HIT, key: '', isOpening: true }, PATIENT)
    await store.increment(key)
    t.is(link.timedOutHits, 0)
    const taken: unknown[] = []
    spaceOf(added).respond('take', (batch) => taken.push(...(batch as unknown[])))
    link.isBusy = false
    await old.leave(PATIENT)
    t.like(taken[0], [key, 1])
  },
)

test.serial('a hit for an unresponsive new owner counts once', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [former, owner, unaware] = tc.clusters as [Cluster, Cluster, Cluster]
  const key = keyOwnedBy(former, 'm1')
  slowClock(t)
  const store = storeOf(former)
  await storeOf(owner).get(key)
  responsivenessOf(former).isOverdue = () => true
  const known = await spaceOf(unaware).request('m0', 'count', { ...HIT, key }, PATIENT)
  await spaceOf(unaware).request('m1', 'count', { ...HIT, key, known }, PATIENT)
  responsivenessOf(former).isOverdue = () => false
  t.is((await store.get(key))?.totalHits, 2)
})

test.serial('hits from a server that is unaware of the new owner follow their key', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [former, owner, unaware] = tc.clusters as [Cluster, Cluster, Cluster]
  const key = keyOwnedBy(former, 'm1')
  const skipMinute = slowClock(t)
  storeOf(former)
  const store = storeOf(owner)
  for (const count of [1, 3]) {
    t.is((await store.increment(key)).totalHits, count)
    const answer = (await spaceOf(unaware).request('m0', 'count', { ...HIT, key }, PATIENT)) as Count
    t.is(answer.hits, count + 1)
  }
  // Much later, a peer passes over the owner only if that has failed.
  skipMinute()
  await spaceOf(unaware).request('m0', 'count', { ...HIT, key }, PATIENT)
  t.is((await store.get(key))?.totalHits, 4)
})

for (const ageMs of [100, 60_000]) {
  test.serial(`one of two new servers fetches a count from a server that is ${ageMs} ms older`, async (t) => {
    await using tc = await createSteadyCluster(3)
    const [old, owner, other] = tc.clusters as [Cluster, Cluster, Cluster]
    slowClock(t)
    spaceOf(old).respond('count', () => ({ hits: 4, leftMs: HIT.windowMs }))
    const member = owner.member.bind(owner)
    const start = owner.self.generation
    owner.member = ((name: string) => ({
      ...member(name),
      generation: name === 'm0' ? start - ageMs : start,
    })) as typeof member
    storeOf(other)
    t.is((await storeOf(owner).increment(keyOwnedBy(owner, 'm1', 'm2'))).totalHits, 5)
  })
}
