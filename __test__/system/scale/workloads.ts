// Workloads for a large cluster. Each checks its result, and throws if it is wrong.
import { deepStrictEqual, equal, ok } from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { type Deployment, nameOf } from './deployment.ts'

const newPrefix = (): string => `${randomUUID().slice(0, 8)}/`
const ascending = (numbers: unknown[]): number[] => numbers.map(Number).sort((a, b) => a - b)
const oneTo = (count: number): number[] => Array.from({ length: count }, (_, at) => at + 1)

/** Waits until every member has `count` keys with this prefix. */
export const replicated = (cluster: Deployment, prefix: string, count: number): Promise<void> =>
  cluster.until('replication', count, (members) => cluster.on(members, 'countKeys', prefix))

/** Some members write one value each, and every member receives all values. */
export async function writes(cluster: Deployment, writers: number, bytes: number): Promise<void> {
  const prefix = newPrefix()
  const { length } = await cluster.on(cluster.sample(writers), 'write', prefix, bytes)
  await replicated(cluster, prefix, length)
}

/** All members concurrently send a request to the first member, which answers each within the timeout. */
export async function requests(cluster: Deployment, bytes: number, timeoutMs?: number): Promise<void> {
  deepStrictEqual(new Set(await cluster.all('request', nameOf(0), bytes, timeoutMs)), new Set([bytes]))
}

/** The first member queries all members, and each answers within the timeout. */
export async function query(cluster: Deployment): Promise<void> {
  deepStrictEqual(await cluster.on([0], 'query'), [cluster.members.length])
}

/** Some members broadcast one message each, and every member receives each message once. */
export async function broadcasts(cluster: Deployment, count: number): Promise<void> {
  const [prefix, senders] = [newPrefix(), cluster.sample(count)]
  await cluster.on(senders, 'broadcast', prefix)
  const counts = async (members: number[]) =>
    (await cluster.on(members, 'received', prefix)).map(({ length }) => length)
  await cluster.until('broadcasts', senders.length, counts)
  const sent = senders.map((member) => prefix + nameOf(member)).sort()
  for (const texts of await cluster.all('received', prefix)) deepStrictEqual(texts.sort(), sent)
  deepStrictEqual(new Set(await cluster.all('lostBroadcasts')), new Set([0]))
}

/** All members concurrently acquire a lock of their own. */
export async function ownLocks(cluster: Deployment): Promise<void> {
  ok((await cluster.all('lockOwn')).every((token) => token > 0))
}

/** Some members compete for one lock. They hold it one at a time, in the order of their fencing tokens. */
export async function contendedLock(cluster: Deployment, count: number): Promise<void> {
  const holds = await cluster.on(cluster.sample(count), 'lock', newPrefix())
  let previous = { token: 0, untilMs: 0 }
  for (const hold of holds.sort((a, b) => a.token - b.token)) {
    ok(hold.token > previous.token && hold.fromMs >= previous.untilMs, 'two members held the lock')
    previous = hold
  }
}

/** Some members concurrently increment one key. No increment is lost, and every member has the sum. */
export async function updates(cluster: Deployment, count: number): Promise<void> {
  const key = newPrefix()
  const results = await cluster.on(cluster.sample(count), 'increment', key)
  deepStrictEqual(ascending(results), oneTo(results.length))
  deepStrictEqual(new Set(await cluster.all('read', key)), new Set([results.length]))
}

/** All members read one cached value, which is loaded once. After a delete, none returns the old value. */
export async function cachedReads(cluster: Deployment): Promise<void> {
  const key = newPrefix()
  const before = new Set(await cluster.all('cacheGet', key))
  equal(before.size, 1, 'the value is loaded once')
  await cluster.on([0], 'cacheDelete', key)
  const after = await cluster.all('cacheGet', key)
  ok(!after.some((value) => before.has(value)), 'a member returned the deleted value')
}

/** All members count a hit for one client, and each hit gets its own count. */
export async function rateLimitHits(cluster: Deployment): Promise<void> {
  deepStrictEqual(ascending(await cluster.all('hit', newPrefix())), oneTo(cluster.members.length))
}

/** Each member in turn receives a request from all members, which opens a stream for every ordered pair. */
export async function requestsBetweenAllPairs(cluster: Deployment): Promise<void> {
  for (const member of cluster.members)
    deepStrictEqual(new Set(await cluster.all('request', nameOf(member), 10)), new Set([10]))
}

/** No member has ever reached a limit. Those problems expire, so `healthy` would only wait for that. */
export async function withinLimits(cluster: Deployment): Promise<void> {
  const codes = new Set((await cluster.all('reportedProblems')).flat())
  for (const code of ['limit-reached', 'out-of-descriptors'])
    ok(!codes.has(code), `a member reported ${code}`)
}

/** No member has a health problem, other than the warnings with these codes. */
export async function healthy(cluster: Deployment, ...allowed: string[]): Promise<void> {
  const unexpected = async (members: number[]) =>
    (await cluster.on(members, 'problems')).map(
      (problems) => problems.find(({ code }) => !allowed.includes(code))?.message ?? 'no problem',
    )
  await cluster.until('health', 'no problem', unexpected)
}
