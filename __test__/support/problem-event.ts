import type { Cluster, Problem, ProblemCode } from '../../ts/index.ts'

/**
 * Resolves with the problem when `cluster` emits the event `type` for `code`. A loop over `once` would miss all
 * but the first event of a health check.
 */
export function problemEvent(
  cluster: Cluster,
  code: ProblemCode,
  type: 'problem' | 'problemEnded' = 'problem',
): Promise<Problem> {
  return new Promise((resolve) => {
    cluster.on(type, function listener(problem: Problem) {
      if (problem.code !== code) return
      cluster.off(type, listener)
      resolve(problem)
    })
  })
}
