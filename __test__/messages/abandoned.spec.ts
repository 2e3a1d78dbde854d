import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import type { Caller, Cluster } from '../../ts/index.ts'
import { Inbound } from '../../ts/messages/inbound.ts'
import { createSteadyCluster, PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'

const KEY = Buffer.alloc(32, 7).toString('base64')
const range = (length: number): number[] => Array.from({ length }, (_, n) => n)

/** Starts a request, and returns a function that aborts it and waits for its rejection. */
function abortable(from: Pick<Cluster, 'request'>, topic: string, payload: unknown) {
  const controller = new AbortController()
  const outcome = from
    .request('m1', topic, payload, { ...PATIENT, signal: controller.signal })
    .catch(() => {})
  return () => {
    controller.abort()
    return outcome
  }
}

/** Registers a responder on the topic `wait` that runs until its signal is aborted. */
function respondUntilAborted(worker: Cluster) {
  const counts = { started: 0, aborted: 0 }
  worker.respond('wait', async (_, caller) => {
    const { signal } = { ...caller }
    counts.started++
    await sleep(600_000, undefined, { signal }).finally(() => counts.aborted++)
  })
  return counts
}

for (const [where, index] of [
  ['another member', 0],
  ['the same member', 1],
] as const) {
  test.serial(`an abandoned request of ${where} leaves the queue and does not start`, async (t) => {
    await using tc = await createSteadyCluster(2)
    const [caller, worker] = [tc.clusters[index], tc.clusters[1]] as [Cluster, Cluster]
    const counts = respondUntilAborted(worker)
    const [release, ran] = [Promise.withResolvers<void>(), [] as unknown[]]
    worker.respond('work', (name) => ran.push(name) && release.promise, { concurrency: 1, queueMax: 3 })
    const first = caller.request('m1', 'work', 'first', PATIENT)
    await until(() => ran.length === 1)
    const aborts = [...range(3).map((n) => abortable(caller, 'work', n)), abortable(caller, 'wait', null)]
    await until(() => counts.started === 1)
    // The last notice shows when the earlier ones have arrived.
    await Promise.all(aborts.map((abort) => abort()))
    await until(() => counts.aborted === 1)

    const later = ['a', 'b', 'c'].map((name) => caller.request('m1', 'work', name, PATIENT))
    await t.throwsAsync(caller.request('m1', 'work', 'surplus', PATIENT), { code: 'ERR_HEARSAY_BUSY' })
    release.resolve()
    await Promise.all([first, ...later])
    t.deepEqual(ran.toSorted(), ['a', 'b', 'c', 'first'])
  })
}

for (const [when, options, loss] of [
  ['with keys', { keys: [KEY] }, 0],
  ['with packet loss', {}, 0.3],
] as const) {
  test.serial(`an abort reaches the responder's signal ${when}, and logs no failure`, async (t) => {
    const errors: unknown[] = []
    const logger = { error: (...line: unknown[]) => void errors.push(line) }
    await using tc = await createSteadyCluster(2, { ...options, logger })
    const [caller, worker] = tc.clusters as [Cluster, Cluster]
    const counts = respondUntilAborted(worker)
    tc.loss(loss)
    const aborts = range(500).map(() => abortable(caller, 'wait', null))
    await until(() => counts.started === 500)
    await Promise.all(aborts.slice(1).map((abort) => abort()))
    await until(() => counts.aborted >= 499)
    t.is(counts.aborted, 499)
    await worker.stop()
    await until(() => counts.aborted === 500)
    t.deepEqual([worker.metrics().failures, errors], [caller.metrics().failures, []])
  })
}

test.serial('a timeout aborts the signal, and an answer does not', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [caller, worker] = tc.clusters as [Cluster, Cluster]
  const signals: AbortSignal[] = []
  worker.respond('quick', (_, { signal }) => signals.push(signal))
  await caller.request('m1', 'quick', null, PATIENT)
  const counts = respondUntilAborted(worker)
  // On a busy machine a request can time out before it starts.
  await until(async () => {
    await t.throwsAsync(caller.request('m1', 'wait', null, { timeoutMs: 100 }), {
      code: 'ERR_HEARSAY_TIMEOUT',
    })
    return counts.started > 0
  })
  await until(() => counts.aborted === counts.started)
  await worker.stop()
  t.false(signals[0]?.aborted)
})

test.serial(
  'a blocking responder sees the abort, and the abandoned requests behind it do not start',
  async (t) => {
    await using tc = await createSteadyCluster(2)
    const [caller, worker] = tc.clusters as [Cluster, Cluster]
    const ran: unknown[] = []
    let aborts: (() => unknown)[] = []
    worker.respond('work', (name, { signal }: Caller) => {
      ran.push(name)
      if (name !== 'blocker') return
      for (const abort of aborts.toReversed()) abort()
      const giveUpAt = performance.now() + 60_000
      while (!signal.aborted && performance.now() < giveUpAt)
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5)
      t.true(signal.aborted)
    })
    await caller.request('m1', 'work', 'connect', PATIENT)
    aborts = ['blocker', ...range(30)].map((name) => abortable(caller, 'work', name))
    await caller.request('m1', 'work', 'patient', PATIENT)
    await until(() => ran.includes('blocker'))
    t.deepEqual(ran.toSorted(), ['blocker', 'connect', 'patient'])
  },
)

test.serial("an abandoned request in an integration's namespace still runs", async (t) => {
  await using tc = await createSteadyCluster(2)
  const [caller, worker] = tc.clusters as [Cluster, Cluster]
  const [, responding] = [caller, worker].map((member) => new Inbound(member.namespace('sessions')))
  const [release, ran] = [Promise.withResolvers<void>(), [] as unknown[]]
  const isNumber = (value: unknown): value is number => typeof value === 'number'
  responding?.respond('work', isNumber, (n) => ran.push(n) && release.promise, {
    concurrency: 1,
    queueMax: 2,
  })
  const counts = respondUntilAborted(worker)
  const aborts = range(3).map((n) => abortable(caller.namespace('sessions'), 'work', n))
  aborts.push(abortable(caller, 'wait', null))
  await until(() => counts.started === 1)
  await Promise.all(aborts.map((abort) => abort()))
  await until(() => counts.aborted === 1)
  release.resolve()
  await until(() => ran.length === 3)
  t.deepEqual(ran.toSorted(), range(3))
})
