import type { NoSchema, SchemaShape } from '../../ts/common/schema.ts'
import type { ClusterOptions } from '../../ts/index.ts'
import { createTestCluster, type TestCluster } from '../../ts/testing.ts'

/**
 * A test cluster for tests in which no member fails. With the profile `local`, a stall of about 3 s on a busy
 * machine gets a member declared dead; these members get 30 s.
 */
export function createPatientCluster<S extends SchemaShape = NoSchema>(
  count: number,
  options?: ClusterOptions,
): Promise<TestCluster<S>> {
  return createTestCluster<S>(count, { failureDetector: { patienceMs: 30_000 }, ...options })
}

/**
 * Waits for replication only if an integration has timed out or may have skipped a suspect, as on a busy
 * machine. Otherwise the test's next read still checks that the write itself waited.
 */
export async function catchUpAfterFallback(tc: TestCluster): Promise<void> {
  const metrics = tc.running.map((cluster) => cluster.metrics())
  if (metrics.some(({ fallbacks, detector }) => fallbacks.replication || detector.suspicions))
    await tc.converged({ timeoutMs: 60_000 })
}
