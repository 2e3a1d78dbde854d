/**
 * The signal of `controller`, which finds out whether it must be aborted whenever somebody asks. After a process has stood still, code that
 * waited for a timer may run before any event, and would otherwise go on for a while with what it no longer has. `refresh` aborts the controller
 * if that is due.
 */
export function honest(controller: AbortController, refresh: () => void): AbortSignal {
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
