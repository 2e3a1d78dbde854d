import { getOrMake } from './maps.js'
import { perProcess } from './per-process.js'

/** @internal A module that batches its writes to the shared state, and caches what it reads there. */
export interface WriteBuffer {
  /** Writes everything that is buffered. Throws as `state.set`, and keeps what it could not write. */
  flush(): void
  /** Makes the next reads use the local replica, which can be ahead of the module's watcher. */
  dropCache(): void
}

const buffers = perProcess('write buffers', () => new WeakMap<object, WriteBuffer[]>())

/** @internal Registers a buffer for the life of a cluster. */
export function addWriteBuffer(cluster: object, buffer: WriteBuffer): void {
  getOrMake(buffers, cluster, () => []).push(buffer)
}

/** @internal The buffers of a cluster. */
export const writeBuffersOf = (cluster: object): readonly WriteBuffer[] => buffers.get(cluster) ?? []
