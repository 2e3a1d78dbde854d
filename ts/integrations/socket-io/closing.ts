import { getOrMake } from '../../common/maps.js'
import { perProcess } from '../../common/per-process.js'
import { queueMicrotask } from '../../common/timers.js'

/** The `close` method of a Socket.IO server. */
export interface ClosableIo {
  close(callback?: (error?: Error) => void): unknown
}

interface Closable {
  close(): Promise<void>
}

const adaptersOf = perProcess('closable adapters', () => new WeakMap<ClosableIo, Set<Closable>>())

/**
 * Patches `io.close()` so that it also closes an adapter, which Socket.IO 4.6 and early 4.7 fail to do. Other
 * servers would otherwise keep waiting for this server, and never receive its clients' sessions. Returns a
 * function that unregisters the adapter.
 */
export function closeAdapterWithServer(io: ClosableIo, adapter: Closable): () => void {
  const adapters = getOrMake(adaptersOf, io, () => {
    const all = new Set<Closable>()
    const close = io.close.bind(io)
    io.close = (callback) => {
      let closed: Promise<unknown> = Promise.resolve()
      const result = close(
        callback && ((error) => queueMicrotask(() => void closed.then(() => callback(error)))),
      )
      // Close the adapters after the server has disconnected its clients, so that their sessions are handed
      // over.
      closed = Promise.allSettled([...all].map((one) => one.close()))
      return closed.then(() => result)
    }
    return all
  })
  adapters.add(adapter)
  return () => adapters.delete(adapter)
}
