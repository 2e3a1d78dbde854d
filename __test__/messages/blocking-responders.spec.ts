import test from 'ava'
import { nativeOf } from '../../ts/addon/natives.js'
import type { Cluster } from '../../ts/index.js'
import { Dispatcher } from '../../ts/messages/dispatcher.js'
import { createSteadyCluster } from '../support/steady.js'
import { until } from '../support/until.js'

const PATIENT = { timeoutMs: 60_000 }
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

for (const [kind, isAsync, options] of [
  ['a plain responder', false, {}],
  ['an async responder', true, {}],
  ['a plain responder with a limit', false, { concurrency: 1 }],
  ['a responder below its limit', true, { concurrency: 100 }],
  ['a responder with a queue', true, { concurrency: 1, queueMax: 100 }],
] as const) {
  test.serial(`${kind} sends each answer before it blocks for the next request or query`, async (t) => {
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
    const work = (): void => {
      sentBefore.push(sent)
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
  const dispatcher = new Dispatcher(handlers, () => {})
  const messages = range(8).map((n) => ({
    from: 'peer',
    topic: `${n}`,
    bytes: Buffer.alloc(0),
    ...(n % 2 === 0 && { ticket: n }),
  }))
  dispatcher.dispatch(messages.slice(0, 4))
  dispatcher.dispatch(messages.slice(4))
  t.deepEqual(order, [0])
  await new Promise(setImmediate)
  t.deepEqual(order, range(8))
})
