// Recovers a lost quorum through the command line. The Rust simulator covers the other ways to lose one.
import test from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { hearsay } from '../support/cli.ts'
import { until } from '../support/until.ts'
import { untilAllVote } from '../support/voters.ts'

const wait = { timeoutMs: 60_000 }
const order = (cluster: Cluster, options = wait) => cluster.state.update('orders', (n = 0) => n + 1, options)
const problem = (cluster: Cluster) => cluster.health().problems.find(({ code }) => code === 'no-lock-quorum')

test('hearsay recover previews, and restores locks and updates only when confirmed', async (t) => {
  await using members = await createTestCluster(5)
  const [a, b, c] = members.clusters as [Cluster, Cluster, Cluster]
  const { token } = await c.lock('key', wait)
  await untilAllVote(members.clusters)
  t.is(await order(c), 1)
  for (const lost of [2, 3, 4]) members.isolate(lost)
  await until(() => problem(b) && a.size === 2 && b.size === 2)
  const advice = /restore the network or the seeds first.*hearsay recover/i
  t.regex(problem(b)?.remedy ?? '', advice)
  await t.throwsAsync(order(a, { timeoutMs: 500 }), { code: 'ERR_HEARSAY_NO_QUORUM', message: advice })

  const { port } = await b.listen({ port: 0 })
  const recover = (...args: string[]) => hearsay(['recover', ...args], { HEARSAY_HTTP: `127.0.0.1:${port}` })
  const health = await hearsay(['health'], { HEARSAY_HTTP: `127.0.0.1:${port}` })
  t.is(health.code, 1)
  t.regex(health.stdout, /^not healthy\n.*no-lock-quorum/s)
  const preview = await recover()
  t.is(preview.code, 1)
  t.regex(
    preview.stdout,
    /2 members, and gives up:\n( {2}m[234] at \S+ \(voter, may still be running\)\n){3}/,
  )
  t.regex(preview.stdout, /two holders/)
  const plan = /--confirm (\w+)/.exec(preview.stderr)?.[1] ?? ''
  t.regex((await recover('--confirm', '0'.repeat(16))).stderr, /does not match/)
  await t.throwsAsync(a.recoverQuorum({ confirm: plan, signal: AbortSignal.abort() }), { name: 'AbortError' })
  t.like(await a.recoverQuorum(), { status: 'preview', plan })

  // The new coordinator queues requests until the old leases have expired, also those for a free lock.
  const isGranted = () =>
    a
      .lock('free', () => true, { timeoutMs: 500 })
      .catch(({ message }) => void t.notRegex(message, /holds it|not free/))
  const [confirmed] = await Promise.all([recover('--confirm', plan), until(isGranted)])
  t.like(confirmed, { code: 0, stderr: '' })
  t.true((await a.lock('key', wait)).token > token)
  t.is(await order(a), 2)
  t.is(a.member('m2')?.liveness, 'left')
  await until(() => problem(b) === undefined)
  t.like(JSON.parse((await recover('--confirm', plan, '--json')).stdout), { status: 'not-needed' })
})
