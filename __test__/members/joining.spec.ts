import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { Cluster, type Problem } from '../../ts/index.ts'
import { freeAddress } from '../support/ports.mjs'
import { PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'

/** Polls until `cluster` has a problem with `code`, and returns it. */
async function problem(cluster: Cluster, code: string): Promise<Problem> {
  let found: Problem | undefined
  await until(() => (found = cluster.health().problems.find((one) => one.code === code)), { everyMs: 50 })
  return found as Problem
}

test('the result of a slow seed function is used even after joinTimeoutMs', async (t) => {
  await using a = await Cluster.start({ name: 'a', profile: 'local' })
  let calls = 0
  let give = (_seeds: string[]): void => {}
  // Only the first call is slow.
  const seeds = () =>
    ++calls > 1
      ? [a.self.address]
      : new Promise<string[]>((resolve) => {
          give = resolve
        })
  await using b = await Cluster.start({ name: 'b', profile: 'local', seeds, joinTimeoutMs: 200 })
  t.is(b.size, 1)
  t.like(await problem(b, 'seeds-failing'), {
    severity: 'error',
    evidence: { detail: 'no answer in 200 ms' },
  })
  t.false(b.health().ready)
  await sleep(1_500)
  t.is(calls, 1, 'a function that has not answered is not called again')
  give([a.self.address])
  await b.ready({ members: 2, timeoutMs: 60_000 })
  t.deepEqual(
    b.health().problems.filter(({ code }) => code === 'seeds-failing'),
    [],
  )
})

test('blank seeds are skipped, invalid ones are reported, and valid ones are used', async (t) => {
  await using a = await Cluster.start({ name: 'a', profile: 'local' })
  let more = ['', ' \r', 'nowhere']
  const seeds = () => [`${a.self.address}\r`, ...more]
  await using b = await Cluster.start({ name: 'b', profile: 'local', seeds })
  await b.ready({ members: 2, timeoutMs: 60_000 })
  t.like(await problem(b, 'seeds-failing'), { severity: 'warning' })
  more = ['']
  await using c = await Cluster.start({ name: 'c', profile: 'local', seeds })
  await c.ready({ members: 3, timeoutMs: 60_000 })
  t.deepEqual(
    c.health().problems.filter(({ code }) => code.startsWith('seeds-')),
    [],
  )
})

test('an empty seed list is reported until the member has a peer', async (t) => {
  await using a = await Cluster.start({ name: 'a', profile: 'local', seeds: () => ['', '\n'] })
  t.like(await problem(a, 'seeds-empty'), { severity: 'warning' })
  t.true(a.health().healthy)
  await using _b = await Cluster.start({ name: 'b', profile: 'local', seeds: [a.self.address] })
  await a.waitFor({ members: 2 })
  t.deepEqual(a.health().problems, [])
})

test('a member whose seed name does not resolve is not ready', async (t) => {
  const seeds = ['no-such-host.invalid:7946']
  await using cluster = await Cluster.start({ profile: 'local', seeds, joinTimeoutMs: 100 })
  t.false(cluster.health().ready)
  await t.throwsAsync(cluster.claim('job', { timeoutMs: 100 }), { code: 'ERR_HEARSAY_TIMEOUT' })
})

test.serial('ready() waits for a state sync that outlasts the join, with a host name as seed', async (t) => {
  await using a = await Cluster.start({ name: 'a' })
  for (let i = 0; i < 5_000; i++) a.state.set(`key/${i}`, 'x'.repeat(200))
  const seeds = [a.self.address.replace('127.0.0.1', 'localhost')]
  await using b = await Cluster.start({ name: 'b', seeds, joinTimeoutMs: 100 })
  await b.ready({ timeoutMs: 60_000 })
  t.is(b.state.size, 5_000)
})

test('a member of another cluster that reuses the address of a dead member does not merge the clusters', async (t) => {
  let refused = (_fields: object): void => {}
  const met = new Promise<object>((resolve) => {
    refused = resolve
  })
  const logger = {
    warn: (fields: object, message: string) => {
      if (message.includes('another cluster')) refused(fields)
    },
  }
  await using orders = await Cluster.start({ name: 'orders-1', profile: 'local', logger })
  const dying = await Cluster.start({
    name: 'orders-2',
    profile: 'local',
    seeds: [orders.self.address],
    bind: await freeAddress(),
  })
  await orders.waitFor({ members: 2 })
  await using mail = await Cluster.start({ name: 'mail-1', profile: 'local' })
  orders.state.set('db', 'orders')
  mail.state.set('db', 'mail')
  const { address } = dying.self
  await dying.stop()
  await using reused = await Cluster.start({ name: 'mail-2', bind: address, seeds: [mail.self.address] })
  t.like(await met, { address, member: 'orders-2' })
  await until(() => orders.member('orders-2')?.liveness === 'dead')
  // `Cluster.start` resolves after `joinTimeoutMs` even if the join is still in progress.
  await Promise.all([mail, reused].map((c) => c.ready({ members: 2, timeoutMs: 60_000 })))
  t.deepEqual([orders.size, mail.size, reused.size], [1, 2, 2])
  t.deepEqual(
    [orders.state.get('db'), mail.state.get('db'), reused.state.get('db')],
    ['orders', 'mail', 'mail'],
  )
  t.is(orders.metrics().dropped.otherCluster, 1)
  // An explicit `join` does merge the two clusters.
  await orders.join([mail.self.address], PATIENT)
  await Promise.all([orders, mail, reused].map((c) => c.waitFor({ members: 3 })))
})
