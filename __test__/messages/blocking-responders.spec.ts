import test from 'ava'
import { nativeOf } from '../../ts/addon/natives.ts'
import { afterPendingReads } from '../../ts/common/timers.ts'
import type { Cluster } from '../../ts/index.ts'
import { Dispatcher } from '../../ts/messages/dispatcher.ts'
import { TurnLimit } from '../../ts/messages/pacing.ts'
import { ReadPause } from '../../ts/messages/read-pause.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

const PATIENT = { timeoutMs: 60_000 }
const ignore = (): void => {}
const range = (length: number): number[] => Array.from({ length }, (_, n) => n)

/** Blocks the event loop, by default for longer than a time slice. */
const block = (ms = 25): void => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)

/** Opens the streams between two members, so that a burst arrives in one read. */
async function connect(clusters: readonly Cluster[]) {
  const [caller, worker] = clusters as [Cluster, Cluster]
  worker.respond('echo', (payload) => payload)
  await until(async () => {
    await caller.request('m1', 'echo', 'x'.repeat(5_000), PATIENT)
    return clusters.every((cluster) => cluster.metrics().messages.streamsOpen > 0)
  })
  const burst = (count: number) =>
    Promise.allSettled(range(count).map((n) => caller.request('m1', 'work', n, PATIENT)))
  return { caller, worker, burst }
}

/** Calls `listener` before each call of a method of the member's addon. */
function spy(cluster: Cluster, method: 'answer' | 'answerRequest' | 'flushMessages', listener: () => void) {
  const native = nativeOf(cluster)
  const original = native[method]
  const value = (...args: unknown[]) => {
    listener()
    return Reflect.apply(original, native, args)
  }
  Object.defineProperty(native, method, { value })
}

/** Counts the turns of the event loop until the result is disposed. */
function countTurns(): { turns: number } & Disposable {
  const tick = (): void => {
    counter.turns++
    next = setImmediate(tick)
  }
  let next = setImmediate(tick)
  const counter = { turns: 0, [Symbol.dispose]: () => clearImmediate(next) }
  return counter
}

for (const [kind, isAsync, options] of [
  ['a plain responder', false, {}],
  ['an async responder', true, {}],
  ['a plain responder with a limit', false, { concurrency: 1 }],
  ['a responder below its limit', true, { concurrency: 100 }],
  ['a responder with a queue', true, { concurrency: 1, queueMax: 100 }],
] as const) {
  test.serial(`${kind} sends its answer and yields before it blocks for the next call`, async (t) => {
    await using tc = await createSteadyCluster(2)
    const { caller, worker, burst } = await connect(tc.clusters)
    let [queued, sent] = [0, 0]
    spy(worker, 'answerRequest', () => queued++)
    spy(worker, 'answer', () => sent++)
    spy(worker, 'flushMessages', () => {
      sent += queued
      queued = 0
    })
    const sentBefore: number[] = []
    const turns = new Set<number>()
    using loop = countTurns()
    const work = (): void => {
      sentBefore.push(sent)
      turns.add(loop.turns)
      block()
    }
    worker.respond('work', isAsync ? async () => work() : work, options)
    await burst(4)
    t.deepEqual(sentBefore, range(4))

    const queries = range(4).map((n) => caller.query('work', n, PATIENT))
    // The native threads deliver the queries meanwhile.
    block(100)
    for (const answers of queries) for await (const { error } of answers) t.falsy(error)
    t.deepEqual(sentBefore, range(8))
    // The first call of each burst can share its turn with the call that resumes after it.
    t.true(turns.size >= 6, `${turns.size} turns`)
  })
}

for (const awaitsFirst of [false, true]) {
  const when = awaitsFirst ? 'after an await' : 'immediately'
  test.serial(`an overloaded responder that blocks ${when} rejects the surplus first`, async (t) => {
    await using tc = await createSteadyCluster(2)
    const { worker, burst } = await connect(tc.clusters)
    let answers = 0
    spy(worker, 'answerRequest', () => answers++)
    const answersBefore: number[] = []
    const work = async (): Promise<void> => {
      answersBefore.push(answers)
      if (awaitsFirst) await null
      block()
    }
    worker.respond('work', work, { concurrency: 1, queueMax: 2 })
    const outcomes = (await burst(10)).map((one) => (one.status === 'fulfilled' ? 'ok' : one.reason.code))
    t.deepEqual(outcomes, [...Array(3).fill('ok'), ...Array(7).fill('ERR_HEARSAY_BUSY')])
    t.deepEqual(answersBefore, [0, 8, 9])
  })
}

for (const options of [{ concurrency: 1, queueMax: 2 }, { queueMax: 2 }]) {
  test.serial(
    `a plain responder with ${JSON.stringify(options)} rejects the surplus of a burst`,
    async (t) => {
      await using tc = await createSteadyCluster(2)
      const { worker, burst } = await connect(tc.clusters)
      const work = (n: unknown): void => {
        block()
        if (n === 0) throw new Error('a failed call counts too')
      }
      worker.respond('work', work, options)
      const outcomes = (await burst(10)).map((one) => (one.status === 'fulfilled' ? 'ok' : one.reason.code))
      t.deepEqual(outcomes, ['ERR_HEARSAY_RESPONDER', 'ok', 'ok', ...Array(7).fill('ERR_HEARSAY_BUSY')])
    },
  )
}

test.serial('queueMax without concurrency does not limit an async responder', async (t) => {
  await using tc = await createSteadyCluster(2)
  const { worker, burst } = await connect(tc.clusters)
  let started = 0
  const work = async (): Promise<void> => {
    started++
    await until(() => started === 10)
  }
  worker.respond('work', work, { queueMax: 0 })
  t.deepEqual(new Set((await burst(10)).map(({ status }) => status)), new Set(['fulfilled']))
})

test.serial('a member that stops during a slow burst runs no further responder', async (t) => {
  await using tc = await createSteadyCluster(2)
  const { caller, worker, burst } = await connect(tc.clusters)
  const handled: unknown[] = []
  let stopped: Promise<void> | undefined
  worker.respond('work', (n) => {
    block()
    if (handled.push(n) === 2) stopped = worker.stop()
  })
  const outcomes = burst(5)
  await until(() => stopped !== undefined)
  await stopped
  await caller.stop()
  await outcomes
  t.deepEqual(handled, [0, 1])
})

test.serial('requests and broadcasts keep their order, even if more arrive during a pause', async (t) => {
  const order: number[] = []
  const handlers = {
    onBroadcast: ({ topic }: { topic: string }) => order.push(Number(topic)),
    onRequest: ({ ticket }: { ticket: number }) => {
      order.push(ticket)
      block()
    },
    onAnswer: () => {},
    wouldOverflow: () => false,
  }
  const dispatcher = new Dispatcher(handlers, ignore, ignore)
  const messages = range(8).map((n) => ({
    from: 'peer',
    topic: `${n}`,
    bytes: Buffer.alloc(0),
    ...(n % 2 === 0 && { ticket: n }),
  }))
  dispatcher.dispatch(messages.slice(0, 4))
  dispatcher.dispatch(messages.slice(4))
  t.deepEqual(order, [0])
  await until(() => !dispatcher.isPaused)
  t.deepEqual(order, range(8))
})

test.serial('a timeout waits for the answers that a paused batch has kept unread', async (t) => {
  const steps: string[] = []
  let isPaused = false
  const reads = new ReadPause({
    isPaused: () => isPaused,
    resumeStreams: () => steps.push('resume'),
    drainInbox: () => {
      steps.push('read')
      // The responder stays overloaded, so each read pauses again.
      isPaused = true
    },
  })
  const turns = () => new Promise<void>(afterPendingReads)
  reads.afterReads(() => steps.push('timeout without a pause'))
  await turns()
  reads.afterReads(() => steps.push('timeout'))
  isPaused = true
  for (let batch = 0; batch < 2; batch++) {
    await turns()
    isPaused = false
    reads.resume()
  }
  t.deepEqual(steps, ['timeout without a pause', 'resume', 'read', 'timeout', 'resume'])
})

test.serial('bursts of the addon wait for the next turn only after a whole time slice', async (t) => {
  const limit = new TurnLimit()
  t.true(limit.hasTime())
  block()
  t.false(limit.hasTime())
  await new Promise(setImmediate)
  t.true(limit.hasTime())
})

test.serial('cheap requests are not spread over turns of the event loop', async (t) => {
  let handled = 0
  const handlers = {
    onBroadcast: ignore,
    onRequest: () => handled++,
    onAnswer: ignore,
    wouldOverflow: () => false,
  }
  const dispatcher = new Dispatcher(handlers, ignore, ignore)
  const batch = range(4).map((ticket) => ({ from: 'peer', topic: 'work', bytes: Buffer.alloc(0), ticket }))
  // A stall of the process can use up any one time slice.
  await until(() => {
    handled = 0
    if (!dispatcher.isPaused) dispatcher.dispatch(batch)
    return handled === batch.length
  })
  t.false(dispatcher.isPaused)
})
