import { internalsOf } from '../internals.js'

/**
 * @internal Adds to a cause in `metrics().dropped` of a cluster. Adding 0 creates the counter, so that alerts
 * see its first increase.
 */
export function countDropped(cluster: object, cause: string, more: number = 1): void {
  const causes = internalsOf(cluster).dropped
  causes[cause] = (causes[cause] ?? 0) + more
}

/** @internal The counts that a cluster's integrations have dropped, by cause. */
export const droppedBy = (cluster: object): Readonly<Record<string, number>> => internalsOf(cluster).dropped
