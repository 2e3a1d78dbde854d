/**
 * Returns the controller's signal, patched so that each read of `aborted` first calls `refresh`, which may
 * abort it. After a process pause, timers can run before any event arrives, and their code would otherwise
 * still see a lost lock as held.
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
