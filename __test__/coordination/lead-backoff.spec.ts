import '../support/virtual-time.ts'
import test from 'ava'
import { sleep } from '../../ts/common/timers.ts'
import { type LeadHost, lead } from '../../ts/coordination/lead.ts'
import { Loop } from '../support/virtual-time.ts'

/** Runs a task that fails after each of these durations. Returns the seconds between its starts. */
async function startIntervals(durationsMs: number[], retryMaxMs?: number): Promise<number[]> {
  const loop = new Loop(1)
  const lock = { valid: true, signal: new AbortController().signal, release: async () => {} }
  const locks = { acquire: async () => lock, alias: (_: unknown, alias: unknown) => alias }
  const host = { locks, retryMaxMs, self: () => ({ tags: {} }), failed() {} } as unknown as LeadHost
  const starts: number[] = []
  lead(host, '', 'task', async () => {
    const durationMs = durationsMs[starts.push(loop.time) - 1]
    await (durationMs === undefined ? new Promise(() => {}) : sleep(durationMs))
    throw new Error('no database')
  })
  await loop.run(600_000)
  return starts.slice(1).map((at, index) => Math.round((at - (starts[index] ?? 0)) / 1_000))
}

test.serial('a key that keeps failing backs off, but not after it has worked for a while', async (t) => {
  t.deepEqual(
    await startIntervals([1, 1, 1, 1, 1, 1, 10_000, 60_000, 1], 16_000),
    [1, 2, 4, 8, 16, 16, 16, 61, 2],
  )
})

test.serial('a task of lead is a candidate again after a second, however often it fails', async (t) => {
  t.deepEqual(await startIntervals([1, 1, 1, 1]), [1, 1, 1, 1])
})
