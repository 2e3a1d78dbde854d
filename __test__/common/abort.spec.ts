import { getEventListeners, setMaxListeners } from 'node:events'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { Cluster, simulate } from '../../ts/index.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { createPatientCluster } from '../support/cluster.ts'

interface Tools {
  /** Isolated from its peer. Its responder never replies. */
  cluster: Cluster
  /** Unreachable from `cluster`, which still considers it alive. */
  peer: Cluster
  signal: AbortSignal
}

/** Every call that accepts a signal, set up so that it never completes. */
const WAITS: Record<string, (tools: Tools) => Promise<unknown>> = {
  'Cluster.start': ({ signal }) => Cluster.start({ seeds: ['127.0.0.1:9'], joinTimeoutMs: 600_000, signal }),
  join: ({ cluster, signal }) => cluster.join(['127.0.0.1:9'], { signal }),
  waitFor: ({ cluster, signal }) => cluster.waitFor({ members: 9, signal }),
  events: ({ cluster, signal }) => cluster.events({ signal }).next(),
  'state.watch': ({ cluster, signal }) => cluster.state.watch('nothing/', { signal }).next(),
  'state.spread': ({ cluster, signal }) => {
    cluster.state.set('k', 1)
    return cluster.state.spread('k', { others: 9, timeoutMs: 600_000, signal })
  },
  send: ({ cluster, peer, signal }) =>
    cluster.send(peer.self.name, 'jobs', 1, { timeoutMs: 600_000, signal }),
  request: ({ cluster, peer, signal }) =>
    cluster.request(peer.self.name, 'disk-free', 1, { timeoutMs: 600_000, signal }),
  query: ({ cluster, signal }) => cluster.query('disk-free', 1, { timeoutMs: 600_000, signal }).next(),
  'broadcast().reached': ({ cluster, signal }) =>
    cluster.broadcast('jobs', 1).reached({ timeoutMs: 600_000, signal }),
  claim: ({ cluster, signal }) => cluster.claim('job', { timeoutMs: 600_000, signal }),
  lock: ({ cluster, signal }) => cluster.lock('job', { timeoutMs: 600_000, signal }),
  simulate: ({ signal }) => simulate({ members: 500, scenario: { kind: 'crash', crashes: 1_000 }, signal }),
}

for (const [name, wait] of Object.entries(WAITS)) {
  test(`${name}: aborting rejects with the reason and removes the listener`, async (t) => {
    // Use long timeouts, so that the unreachable peer stays alive and no join times out.
    await using tc = await createTestCluster(2, {
      failureDetector: { patienceMs: 60_000 },
      joinTimeoutMs: 60_000,
    })
    const [cluster, peer] = tc.clusters as [Cluster, Cluster]
    cluster.respond('disk-free', () => new Promise(() => {}))
    tc.cut(0, 1)
    const early = { cause: 'early' }
    const before = AbortSignal.abort('early')
    const rejected = await t.throwsAsync(async () => wait({ cluster, peer, signal: before }), {
      name: 'AbortError',
    })
    t.like(rejected, early)
    t.is(getEventListeners(before, 'abort').length, 0)

    const control = new AbortController()
    const reason = { why: 'enough' }
    const waiting = t.throwsAsync(wait({ cluster, peer, signal: control.signal }), {
      name: 'AbortError',
    })
    const late = await Promise.race([
      waiting,
      new Promise<'waits'>((resolve) => setTimeout(resolve, 100, 'waits')),
    ])
    t.is(late, 'waits', 'not before the signal')
    t.true(getEventListeners(control.signal, 'abort').length > 0)
    const at = performance.now()
    control.abort(reason)
    const error = await waiting
    t.is(error?.cause, reason)
    t.true(performance.now() - at < 10_000)
    t.is(getEventListeners(control.signal, 'abort').length, 0)
    // On a busy machine the test may run long enough for the member to notice the partition.
    const problems = cluster
      .health()
      .problems.filter(({ code }) => !['isolated', 'no-lock-quorum'].includes(code))
    t.deepEqual(problems, [], 'the cluster is whole')
    await cluster.waitFor({ members: 1 })
  })
}

test('state.flush() and converged() reject when aborted', async (t) => {
  const directory = await mkdtemp(join(tmpdir(), 'hearsay-abort-'))
  try {
    await using cluster = await Cluster.start({ storage: { path: directory } })
    const control = new AbortController()
    cluster.state.set('k', 1)
    const flushing = t.throwsAsync(cluster.state.flush({ signal: control.signal }), { name: 'AbortError' })
    control.abort('enough')
    t.is((await flushing)?.cause, 'enough')
    t.is(getEventListeners(control.signal, 'abort').length, 0)
    await cluster.state.flush()

    await using tc = await createTestCluster(2)
    tc.partition([0], [1])
    tc.clusters[0]?.state.set('k', 1)
    const looking = new AbortController()
    const wait = t.throwsAsync(tc.converged({ timeoutMs: 600_000, signal: looking.signal }), {
      name: 'AbortError',
    })
    looking.abort('enough')
    t.is((await wait)?.cause, 'enough')
    t.is(getEventListeners(looking.signal, 'abort').length, 0)
  } finally {
    await rm(directory, { recursive: true, force: true })
  }
})

test.serial('aborted calls do not count toward the limit of pending calls', async (t) => {
  await using tc = await createTestCluster(2, { failureDetector: { patienceMs: 60_000 } })
  const [cluster, peer] = tc.clusters as [Cluster, Cluster]
  cluster.respond('disk-free', () => new Promise(() => {}))
  tc.cut(0, 1)
  for (const name of ['state.spread', 'query', 'broadcast().reached'] as const) {
    for (let round = 0; round < 12; round++) {
      const { signal, abort } = control()
      const waits = Array.from({ length: 100 }, () =>
        t.throwsAsync(WAITS[name]?.({ cluster, peer, signal }) ?? Promise.resolve(), { name: 'AbortError' }),
      )
      abort()
      await Promise.all(waits)
      t.is(getEventListeners(signal, 'abort').length, 0)
    }
  }
})

function control(): { signal: AbortSignal; abort(): void } {
  const control = new AbortController()
  setMaxListeners(0, control.signal)
  return { signal: control.signal, abort: () => control.abort() }
}

test('completed calls leave no listeners on a long-lived signal', async (t) => {
  await using cluster = await Cluster.start()
  const { signal } = new AbortController()
  for (let i = 0; i < 20; i++) {
    await cluster.waitFor({ members: 1, signal })
    await t.throwsAsync(cluster.waitFor({ members: 2, timeoutMs: 1, signal }), {
      code: 'ERR_HEARSAY_TIMEOUT',
    })
    await cluster.send(cluster.self.name, 'jobs', i, { signal })
    for await (const _ of cluster.query('nobody', i, { signal }));
    await cluster.state.watch('', { signal }).return?.()
    await cluster.events({ signal }).return?.()
    cluster.state.set('k', i)
    await t.throwsAsync(cluster.state.spread('k', { others: 1, timeoutMs: 1, signal }))
  }
  t.is(getEventListeners(signal, 'abort').length, 0)
  const started = await Cluster.start({ signal })
  await started.stop()
  t.is(getEventListeners(signal, 'abort').length, 0)
})

test('many calls share one signal without a listener leak warning', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const warned: Error[] = []
  const warn = (warning: Error): unknown => warned.push(warning)
  process.on('warning', warn)
  t.teardown(() => process.off('warning', warn))
  const control = new AbortController()
  const { signal } = control
  b.respond('double', (n) => 2 * Number(n))
  await Promise.all(
    Array.from({ length: 20 }, () => a.request(b.self.name, 'double', 1, { signal, timeoutMs: 60_000 })),
  )
  const waits = Array.from({ length: 20 }, () => a.waitFor({ members: 9, signal }))
  const loops = Array.from({ length: 20 }, () => a.events({ signal }).next())
  t.is(getEventListeners(signal, 'abort').length, 1)
  await new Promise(setImmediate)
  control.abort()
  const ended = await Promise.allSettled([...waits, ...loops])
  t.true(ended.every(({ status }) => status === 'rejected'))
  t.deepEqual(warned, [])
})
