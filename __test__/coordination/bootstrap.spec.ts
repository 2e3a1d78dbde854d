// Tests how the voter group is formed: by an operator, and after all members restart from disk.
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { Cluster } from '../../ts/index.ts'
import { hearsay } from '../support/cli.ts'
import { freeAddress, freePort } from '../support/ports.mjs'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, extendLeases } from '../support/steady.ts'
import { until } from '../support/until.ts'
import { settleVoters, untilAllVote } from '../support/voters.ts'

/** Allows for a new coordinator that waits until long leases have expired. */
const wait = { timeoutMs: 100_000 }
const problem = (cluster: Cluster, code: string) => cluster.health().problems.find((p) => p.code === code)
const order = (cluster: Cluster, options = wait) => cluster.state.update('orders', (n = 0) => n + 1, options)

extendLeases()
staggerTests()

test('a cluster with manual bootstrap grants locks only after bootstrap-locks', async (t) => {
  await using members = await createSteadyCluster(3, { locks: { bootstrap: 'manual' }, logger: {} })
  const [a, b, c] = members.clusters as [Cluster, Cluster, Cluster]
  const refused = { code: 'ERR_HEARSAY_NO_QUORUM', message: /hearsay bootstrap-locks/ }
  await t.throwsAsync(a.lock('key', { timeoutMs: 2_000 }), refused)
  await t.throwsAsync(order(a, { timeoutMs: 200 }), refused)
  const waiting = a.lock('key', () => 'granted', wait)
  await until(() => problem(a, 'locks-not-bootstrapped')?.severity === 'error', wait)
  t.like(a.health(), { healthy: false, ready: true, live: true })
  t.is(problem(c, 'locks-not-bootstrapped')?.severity, 'warning', 'no call of this member waits')
  const { port } = await b.listen({ port: 0 })
  const answer = await hearsay(['bootstrap-locks'], { HEARSAY_HTTP: `127.0.0.1:${port}` })
  t.like(answer, { code: 0, stdout: 'locks are bootstrapped\n' })
  t.is(await waiting, 'granted')
  await c.lock('key', () => {}, wait)
  t.false(await c.bootstrapLocks())
  t.is(problem(a, 'locks-not-bootstrapped'), undefined)
})

test('bootstrapLocks names the missing members, and never advises itself', async (t) => {
  await using early = await Cluster.start({ bootstrapExpect: 2, locks: { bootstrap: 'manual' }, logger: {} })
  const calls = [100, 600].map((timeoutMs) => early.bootstrapLocks({ timeoutMs }).then(String, String))
  for (const message of await Promise.all(calls)) {
    t.regex(message, /needs 2 members \(bootstrapExpect\)/)
    t.notRegex(message, /bootstrap-locks/)
  }
  await t.throwsAsync(early.lock('key', { timeoutMs: 100 }), { message: /hearsay bootstrap-locks/ })
})

/**
 * Starts three members, runs updates and makes them leave in turn. Restarts the first two, and returns
 * `start` for the third.
 */
async function withoutTheLastMember(t: ExecutionContext) {
  const directory = await mkdtemp(join(tmpdir(), 'hearsay-test-'))
  const started: Cluster[] = []
  t.teardown(async () => {
    await Promise.all(started.map((cluster) => cluster.stop()))
    await rm(directory, { recursive: true, force: true })
  })
  async function start(name: string, seed?: Cluster): Promise<Cluster> {
    const seeds = seed === undefined ? [] : [seed.self.address]
    const [bind, storage] = [await freeAddress(), { path: join(directory, name) }]
    const cluster = await Cluster.start({ name, seeds, bind, storage, logger: {} })
    started.push(cluster)
    return cluster
  }
  const first = await start('a')
  const all = [first, await start('b', first), await start('c', first)]
  const last = all[2] as Cluster
  await Promise.all(all.map((cluster) => cluster.ready({ members: 3, ...wait })))
  await settleVoters(all)
  for (const cluster of all) {
    await order(last)
    await order(last)
    await cluster.leave(wait)
  }
  const a = await start('a')
  const b = await start('b', a)
  await until(() => [a, b].every((cluster) => problem(cluster, 'updates-waiting')?.member === 'c'))
  return { a, b, start }
}

test('updates wait for the member that stopped last, and continue from its value', async (t) => {
  const { a, b, start } = await withoutTheLastMember(t)
  const error = await t.throwsAsync(order(a, { timeoutMs: 1_000 }), { message: /updates wait for c,/ })
  t.like(error, { code: 'ERR_HEARSAY_NO_QUORUM', mayHaveRun: false })
  t.regex(error.message, /ordered StatefulSet, start the members in parallel/)
  t.false(a.health().healthy)
  await untilAllVote([a, b, await start('c', a)])
  t.is(await order(b), 7)
})

test('one forceLeave ends the waits of locks and updates for a member whose directory is lost', async (t) => {
  const { a, b } = await withoutTheLastMember(t)
  await until(() => problem(a, 'no-lock-quorum')?.severity === 'error', wait)
  t.is(problem(a, 'no-lock-quorum')?.member, 'c')
  t.like(await a.recoverQuorum(), { status: 'preview', lost: [{ name: 'c' }], directories: ['c'] })
  await a.forceLeave('c')
  t.is(await order(b), 5)
})

test('a lock that waits for seeds names the way out of a crash loop', async (t) => {
  await using alone = await Cluster.start({ seeds: [`127.0.0.1:${await freePort()}`], logger: {} })
  const refused = { code: 'ERR_HEARSAY_NO_QUORUM', message: /crash-loop, scale to zero and up again/ }
  await t.throwsAsync(alone.lock('migrate', { timeoutMs: 200 }), refused)
})

test('recovery needs full access and a valid plan, and leaves a working quorum alone', async (t) => {
  await using members = await createSteadyCluster(2)
  const [a] = members.clusters as [Cluster]
  await order(a)
  t.like(await a.recoverQuorum({ confirm: '0'.repeat(16) }), { status: 'not-needed', members: 2 })
  await t.throwsAsync(a.recoverQuorum({ confirm: 'yes' }), { code: 'ERR_HEARSAY_OPTION' })
  const [token, readToken] = ['f'.repeat(32), 'r'.repeat(32)]
  const { port } = await a.listen({ port: 0, token, readToken })
  const recover = (HEARSAY_TOKEN: string) =>
    hearsay(['recover'], { HEARSAY_HTTP: `127.0.0.1:${port}`, HEARSAY_TOKEN })
  t.like(await recover(readToken), { code: 1, stdout: '' })
  t.like(await recover(token), { code: 0, stdout: 'the quorum is not lost; nothing was changed\n' })
})
