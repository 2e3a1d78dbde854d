import { type AttachedCache, type DataHandover, internalsOf } from '../internals.ts'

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
export function beforeLeaving(cluster: object, handOver: DataHandover): void {
  internalsOf(cluster).handOvers.push(handOver)
}

/**
 * @internal Returns the callbacks that `leave` awaits: first each cache's handover, then the callbacks that
 * were registered with {@link beforeLeaving}.
 */
export const dataHandoversOf = (cluster: object): DataHandover[] => [
  ...attachedCaches(cluster).map((part) => part.handOver.bind(part)),
  ...internalsOf(cluster).handOvers,
]

/** @internal Hands data over while the application still works, unless the final handover has begun. */
export function handOverDataEarly(cluster: object, timeoutMs: number): void {
  internalsOf(cluster).firstHandOver ??= Promise.all(
    dataHandoversOf(cluster).map((handOver) => handOver(timeoutMs, false)),
  )
}

/** @internal Hands over all data that an early handover has not, for at most `timeoutMs`. */
export function handOverDataFinally(cluster: object, timeoutMs: number): Promise<unknown> {
  const done = Promise.all(dataHandoversOf(cluster).map((handOver) => handOver(timeoutMs, true)))
  internalsOf(cluster).firstHandOver ??= done
  return done
}
