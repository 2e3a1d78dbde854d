import { internalsOf, type WriteBuffer } from '../internals.ts'

/**
 * @internal Registers a buffer of pending state writes, so that backups, tests and an exiting process can
 * flush it.
 */
export function addWriteBuffer(cluster: object, buffer: WriteBuffer): void {
  internalsOf(cluster).writeBuffers.push(buffer)
}

/** @internal Returns the write buffers that were registered with {@link addWriteBuffer}. */
export const writeBuffersOf = (cluster: object): readonly WriteBuffer[] => internalsOf(cluster).writeBuffers
