import { EventEmitter } from 'node:events'
import { type Attached, type HandOver, internalsOf } from '../internals.js'

/**
 * @internal Adds a cache to a cluster until the returned function is called. Names are unique in a cluster.
 */
export function attach(cluster: object, part: Attached): () => void {
  const parts = internalsOf(cluster).caches
  parts.set(part.name, part)
  expectListeners(cluster, 1)
  return () => {
    if (parts.delete(part.name)) expectListeners(cluster, -1)
  }
}

/**
 * Adjusts the cluster's listener limit. Each cache adds listeners, which would otherwise trigger the leak
 * warning of Node.js.
 */
function expectListeners(cluster: object, more: number): void {
  if (!(cluster instanceof EventEmitter)) return
  const limit = cluster.getMaxListeners()
  // 0 means unlimited.
  if (limit > 0) cluster.setMaxListeners(limit + more)
}

/** @internal The caches of a cluster. */
export const attachedTo = (cluster: object): Attached[] => [...internalsOf(cluster).caches.values()]

/** @internal Registers a callback that `leave` awaits before the member leaves. */
export function beforeLeaving(cluster: object, handOver: HandOver): void {
  internalsOf(cluster).handOvers.push(handOver)
}

/**
 * @internal The callbacks that `leave` awaits: those of the caches, then those from {@link beforeLeaving}.
 */
export const handOversOf = (cluster: object): HandOver[] => [
  ...attachedTo(cluster).map((part) => part.handOver.bind(part)),
  ...internalsOf(cluster).handOvers,
]
