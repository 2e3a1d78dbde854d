// Waits for what members are to show, and checks it.
import { setTimeout as sleep } from 'node:timers/promises'

export function check(condition, message) {
  if (!condition) throw new Error(message)
}

/**
 * Waits until `probe` returns true, and returns the ms that this took. Otherwise `probe` may return a text that says what it found, for the
 * error at the timeout.
 *
 * @param {string} what
 * @param {number} timeoutMs
 * @param {() => Promise<boolean | string>} probe
 * @param {number} [everyMs]
 */
export async function until(what, timeoutMs, probe, everyMs = 20) {
  const start = performance.now()
  for (;;) {
    const found = await probe()
    const ms = Math.round(performance.now() - start)
    if (found === true) return ms
    check(ms < timeoutMs, `${what}: not within ${timeoutMs} ms${found ? ` (${found})` : ''}`)
    await sleep(everyMs)
  }
}

export const sum = (numbers) => numbers.reduce((a, b) => a + b, 0)
