// A member that stops its own process between a read and a write. `SEED` is the address to join.
import { Cluster, type HearsayError } from '../../ts/index.ts'
import { answer } from '../support/calls.mjs'

const cluster = await Cluster.start({ name: 'child', seeds: [process.env.SEED ?? ''] })
const { state } = cluster

function pause(): void {
  process.send?.('pausing')
  process.kill(process.pid, 'SIGSTOP')
}

function pausedIncrement(n = 0): number {
  pause()
  return n + 1
}

const recipes: Record<string, () => Promise<unknown>> = {
  update: () => state.update('orders', pausedIncrement),
  set: () =>
    cluster.lock('orders', (lock) =>
      state.set('orders', pausedIncrement(state.get('orders') as number), { lock }),
    ),
  delete: () =>
    cluster.lock('orders', (lock) => {
      pause()
      return state.delete('orders', { lock })
    }),
  'fenced update': () =>
    cluster.lock('orders', (lock) => {
      const next = pausedIncrement(state.get('orders') as number)
      return state.update('orders', () => next, { lock })
    }),
}

await cluster.ready({ timeoutMs: 60_000 })
answer({
  async run(recipe: string) {
    const failure = await recipes[recipe]?.().catch((error: HearsayError) => error)
    const { code, mayHaveRun } = failure as HearsayError
    // An update reads the newest value of all members, so it would return a stale write of this one.
    return { code, mayHaveRun, value: await state.update('orders', (n) => n, { timeoutMs: 90_000 }) }
  },
})
