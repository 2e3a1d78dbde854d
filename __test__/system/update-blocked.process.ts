// A member that blocks its event loop during an update, until a file exists. `SEED` is the address to join.
import { existsSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { Cluster, type HearsayError } from '../../ts/index.ts'
import { answer } from '../support/calls.mjs'

// After `blockedMaxMs` a member loses all its locks, which would also free the key of its update.
const locks = { blockedMaxMs: 600_000 }
const cluster = await Cluster.start({ name: 'child', seeds: [process.env.SEED ?? ''], locks })
await cluster.state.update('orders', () => 1, { timeoutMs: 90_000 })

function block(file: string): void {
  process.send?.('blocking')
  while (!existsSync(file)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20)
}

const isReported = () => cluster.health().problems.some(({ code }) => code === 'event-loop-blocked')

answer({
  /** Returns whether `health()` reports a block before, during and after an update that it delays. */
  async report(idleMs: number) {
    await sleep(idleMs)
    // After this phase of the event loop, timers measure the block before the update can continue.
    await new Promise(setImmediate)
    let [isPending, during] = [true, false]
    const change = (): number => {
      during ||= isReported()
      return 2
    }
    const call = cluster.state.update('orders', change, { timeoutMs: 90_000 }).finally(() => {
      isPending = false
    })
    const before = isReported()
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10_500)
    while (isPending && !during) {
      during ||= isReported()
      await new Promise(setImmediate)
    }
    await call
    return [before, during, isReported()]
  },
  /** Returns whether `health()` blames a block that ended before a slow update began. */
  async reportEarlierBlock(idleMs: number) {
    await sleep(idleMs)
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 7_000)
    void cluster.state.update('orders', () => 2, { timeoutMs: 90_000 }).catch(() => {})
    await sleep(10_500)
    return isReported()
  },
  async update(step: string, file: string) {
    let runs = 0
    const change = (n = 0): number => {
      runs++
      if (step === 'in its function') block(file)
      else if (step === 'after its write') queueMicrotask(() => block(file))
      return n + 1
    }
    const call = cluster.state.update('orders', change, { timeoutMs: 90_000 })
    if (step === 'after its call') block(file)
    const outcome = await call.catch(({ code, mayHaveRun }: HearsayError) => ({ code, mayHaveRun }))
    return { outcome, runs }
  },
})
