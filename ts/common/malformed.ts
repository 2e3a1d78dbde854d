import { perProcess } from './per-process.js'

/**
 * The number of inbound payloads that failed validation, by namespace. Only namespaces that hearsay itself
 * reads have an entry.
 */
const counts = perProcess('malformed counts', () => new WeakMap<object, number>())

/** @internal Starts the count of a namespace at 0, so that alerts see its first increase. */
export function expectMalformed(space: object): void {
  if (!counts.has(space)) counts.set(space, 0)
}

/**
 * @internal Counts a dropped payload. Returns false for a namespace of the application, which has no count.
 */
export function countMalformed(space: object): boolean {
  const count = counts.get(space)
  if (count !== undefined) counts.set(space, count + 1)
  return count !== undefined
}

/** @internal A namespace's count; undefined for a namespace of the application. */
export const malformedIn = (space: object): number | undefined => counts.get(space)
