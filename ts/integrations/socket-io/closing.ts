import { getOrMake } from '../../common/maps.js'
import { perProcess } from '../../common/per-process.js'
import { queueMicrotask } from '../../common/timers.js'

/** A Socket.IO server, as far as closing is concerned. */
export interface ClosableIo {
  close(callback?: (error?: Error) => void): unknown
}

interface Closable {
  close(): Promise<void>
}

const adaptersOf = perProcess('closable adapters', () => new WeakMap<ClosableIo, Set<Closable>>())

/**
 * Makes `io.close()` close an adapter, which Socket.IO 4.6 and early 4.7 do not. Other servers would still count this one, and would not
 * get its sessions. Returns a function that forgets the adapter.
 */
export function closeWith(io: ClosableIo, adapter: Closable): () => void {
  const adapters = getOrMake(adaptersOf, io, () => {
    const all = new Set<Closable>()
    const close = io.close.bind(io)
    io.close = (callback) => {
      let closed: Promise<unknown> = Promise.resolve()
      const result = close(
        callback && ((error) => queueMicrotask(() => void closed.then(() => callback(error)))),
      )
      // Only now, because the server has just disconnected the clients whose sessions are handed over.
      closed = Promise.allSettled([...all].map((one) => one.close()))
      return closed.then(() => result)
    }
    return all
  })
  adapters.add(adapter)
  return () => adapters.delete(adapter)
}
