import { until as poll } from './until.mjs'

/**
 * Waits until a condition is truthy. The error at the timeout quotes the condition's source. The default
 * timeout is generous for busy machines, and shorter than ava's own, which would not say what the test was
 * waiting for.
 */
export async function until(holds: () => unknown, { timeoutMs = 100_000, everyMs = 5 } = {}): Promise<void> {
  await poll(`waiting until ${holds}`, timeoutMs, async () => Boolean(await holds()), everyMs)
}
