/**
 * Returns the controller's signal, patched to call `refresh` before each read of `aborted`.
 *
 * A lock uses `refresh` to check its lease, and to abort the signal if the lease has expired. After a process
 * pause, the application's timers can run before the event that reports the lost lock, and would otherwise
 * see the lock as still held.
 */
export function refreshingSignal(controller: AbortController, refresh: () => void): AbortSignal {
  const { signal } = controller
  const isAborted = (): boolean => {
    refresh()
    return Reflect.get(AbortSignal.prototype, 'aborted', signal)
  }
  return Object.defineProperties(signal, {
    aborted: { configurable: true, get: isAborted },
    throwIfAborted: {
      configurable: true,
      value: () => {
        if (isAborted()) throw signal.reason
      },
    },
  })
}
