import { performance, sleep } from '../../common/timers.ts'

/** The pause between two checks of a run's claim, lock or completion. */
export const POLL_INTERVAL_MS = 20

/** Resolves when `isDone` returns true, or after `timeoutMs`. */
export async function pollUntil(isDone: () => boolean, timeoutMs: number): Promise<void> {
  const deadline = performance.now() + timeoutMs
  while (!isDone() && performance.now() < deadline) await sleep(POLL_INTERVAL_MS)
}
