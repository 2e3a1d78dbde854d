import { EventEmitter } from 'node:events'
import { type Attached, type HandOver, internalsOf } from '../internals.js'

/** @internal Adds a cache to a cluster until the returned function is called. Names are unique in a cluster. */
export function attach(cluster: object, part: Attached): () => void {
  const parts = internalsOf(cluster).caches
  parts.set(part.name, part)
  expectListeners(cluster, 1)
  return () => {
    if (parts.delete(part.name)) expectListeners(cluster, -1)
  }
}

/** Raises the limit from which on Node.js takes the listeners of an event for a leak, because each cache listens to its cluster. */
function expectListeners(cluster: object, more: number): void {
  if (!(cluster instanceof EventEmitter)) return
  const limit = cluster.getMaxListeners()
  // 0 means any number.
  if (limit > 0) cluster.setMaxListeners(limit + more)
}

/** @internal The caches of a cluster. */
export const attachedTo = (cluster: object): Attached[] => [...internalsOf(cluster).caches.values()]

/** @internal Has `leave` call a function first. */
export function beforeLeaving(cluster: object, handOver: HandOver): void {
  internalsOf(cluster).handOvers.push(handOver)
}

/** @internal What `leave` has to call before the member leaves: for its caches, and for what {@link beforeLeaving} has added. */
export const handOversOf = (cluster: object): HandOver[] => [
  ...attachedTo(cluster).map((part) => part.handOver.bind(part)),
  ...internalsOf(cluster).handOvers,
]
