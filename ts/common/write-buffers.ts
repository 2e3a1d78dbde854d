import { internalsOf, type WriteBuffer } from '../internals.js'

/** @internal Registers a buffer for the life of a cluster. */
export function addWriteBuffer(cluster: object, buffer: WriteBuffer): void {
  internalsOf(cluster).writeBuffers.push(buffer)
}

/** @internal The buffers of a cluster. */
export const writeBuffersOf = (cluster: object): readonly WriteBuffer[] => internalsOf(cluster).writeBuffers
