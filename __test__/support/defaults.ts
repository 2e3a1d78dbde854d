// For tests whose members keep their default options. A stall makes such members fall back, as they are documented to.
import type { Cluster } from '../../ts/index.ts'
import { createTestCluster, type TestCluster } from '../../ts/testing.ts'
import { until } from './until.ts'

/** Like `createTestCluster`, with the default profile instead of `local`. */
export const createDefaultCluster = (count: number): Promise<TestCluster> =>
  createTestCluster(count, { profile: 'lan' })

/**
 * Plays numbered rounds until `count` of them have met a guarantee's assumptions, and throws if too few do. A round
 * asserts the guarantee and returns true, or returns false if a stall has broken an assumption.
 */
export function playRounds(count: number, round: (number: number) => Promise<boolean>): Promise<void> {
  let [played, checked] = [0, 0]
  return until(async () => (await round(played++)) && ++checked === count)
}

/** Returns a function that tells whether one of these members has fallen back or suspected a peer since this call. */
export function watchFallbacks(clusters: readonly Cluster[]): () => boolean {
  const read = (): string =>
    JSON.stringify(
      clusters.map((one) => one.metrics()).map(({ fallbacks, detector }) => [fallbacks, detector.suspicions]),
    )
  const before = read()
  return () => read() !== before
}
