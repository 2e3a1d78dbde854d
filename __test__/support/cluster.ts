import type { NoSchema, SchemaShape } from '../../ts/common/schema.js'
import type { ClusterOptions } from '../../ts/index.js'
import { createTestCluster, type TestCluster } from '../../ts/testing.js'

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
