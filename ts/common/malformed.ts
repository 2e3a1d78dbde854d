import { perProcess } from './per-process.ts'

/**
 * The number of payloads from other members that failed validation, by namespace. Only namespaces that
 * hearsay or its integrations read have an entry.
 */
const counts = perProcess('malformed counts', () => new WeakMap<object, number>())

/**
 * @internal Starts counting a namespace's malformed payloads at 0, so that Prometheus alerts see the first
 * increase.
 */
export function expectMalformed(space: object): void {
  if (!counts.has(space)) counts.set(space, 0)
}

/**
 * @internal Counts a malformed payload in a namespace. Returns false, and counts nothing, if the namespace
 * belongs to the application.
 */
export function countMalformed(space: object): boolean {
  const count = counts.get(space)
  if (count !== undefined) counts.set(space, count + 1)
  return count !== undefined
}

/**
 * @internal Returns the number of malformed payloads in a namespace; undefined if the namespace belongs to
 * the application.
 */
export const malformedIn = (space: object): number | undefined => counts.get(space)
