import { internalsOf } from '../internals.ts'

/**
 * @internal Increases the counter `metrics().dropped[cause]` by `more`. Adding 0 creates the counter in
 * advance, so that Prometheus alerts see its first increase.
 */
export function countDropped(cluster: object, cause: string, more: number = 1): void {
  const causes = internalsOf(cluster).dropped
  causes[cause] = (causes[cause] ?? 0) + more
}

/** @internal Returns how many items a cluster's integrations have dropped, by cause. */
export const droppedBy = (cluster: object): Readonly<Record<string, number>> => internalsOf(cluster).dropped
