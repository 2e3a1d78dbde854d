import { internalsOf } from '../internals.ts'

const listenersOf = new WeakMap<object, Set<() => void>>()

/**
 * Calls `listener` when a member stops, or in a microtask if it has stopped. Returns a function that cancels the
 * call and frees the listener, which a `then` on the member's promise could not do.
 */
export function onMemberStop(cluster: object, listener: () => void): () => void {
  const listeners = listenersOf.getOrInsertComputed(cluster, () => {
    const added = new Set<() => void>()
    void internalsOf(cluster).stopped?.then(() => {
      listenersOf.delete(cluster)
      for (const one of added) one()
    })
    return added
  })
  listeners.add(listener)
  return () => void listeners.delete(listener)
}
