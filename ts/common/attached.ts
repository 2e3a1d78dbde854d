import { type AttachedCache, type HandOver, internalsOf } from '../internals.js'

/**
 * @internal Registers a cache with its cluster, and returns a function that unregisters it. Cache names are
 * unique in a cluster.
 */
export function attach(cluster: object, part: AttachedCache): () => void {
  const parts = internalsOf(cluster).caches
  parts.set(part.name, part)
  return () => void parts.delete(part.name)
}

/** @internal The caches of a cluster. */
export const attachedCaches = (cluster: object): AttachedCache[] => [...internalsOf(cluster).caches.values()]

/** @internal Registers a callback that `leave` awaits before the member leaves. */
export function beforeLeaving(cluster: object, handOver: HandOver): void {
  internalsOf(cluster).handOvers.push(handOver)
}

/**
 * @internal Returns the callbacks that `leave` awaits: first each cache's hand-over, then the callbacks that
 * were registered with {@link beforeLeaving}.
 */
export const handOversOf = (cluster: object): HandOver[] => [
  ...attachedCaches(cluster).map((part) => part.handOver.bind(part)),
  ...internalsOf(cluster).handOvers,
]

/** @internal Hands data over while the application still works, unless the final handover has begun. */
export function handOverEarly(cluster: object, timeoutMs: number): void {
  internalsOf(cluster).firstHandOver ??= Promise.all(
    handOversOf(cluster).map((handOver) => handOver(timeoutMs, false)),
  )
}

/** @internal Hands over all data that an early handover has not, for at most `timeoutMs`. */
export function handOverFinally(cluster: object, timeoutMs: number): Promise<unknown> {
  const done = Promise.all(handOversOf(cluster).map((handOver) => handOver(timeoutMs, true)))
  internalsOf(cluster).firstHandOver ??= done
  return done
}
