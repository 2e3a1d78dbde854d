/** For each signal, its callbacks and the single listener that calls them. */
const callbacksBySignal = new WeakMap<AbortSignal, { callbacks: Set<() => void>; listener: () => void }>()

/**
 * Calls `callback` once when the signal is aborted, unless {@link offAbort} removes it first. All callbacks
 * of a signal share one listener, because `addEventListener` searches all earlier ones: 30,000 take 3 s.
 */
export function onAbort(signal: AbortSignal | undefined, callback: () => void): void {
  if (signal === undefined) return
  const entry = callbacksBySignal.get(signal)
  if (entry !== undefined) {
    entry.callbacks.add(callback)
    return
  }
  const callbacks = new Set([callback])
  const listener = (): void => {
    for (const call of callbacks) call()
    callbacksBySignal.delete(signal)
  }
  callbacksBySignal.set(signal, { callbacks, listener })
  signal.addEventListener('abort', listener, { once: true })
}

/** Removes a callback that {@link onAbort} added. */
export function offAbort(signal: AbortSignal | undefined, callback: () => void): void {
  const entry = signal && callbacksBySignal.get(signal)
  if (entry === undefined || !entry.callbacks.delete(callback) || entry.callbacks.size > 0) return
  callbacksBySignal.delete(signal as AbortSignal)
  signal?.removeEventListener('abort', entry.listener)
}

/**
 * Returns a controller that is also aborted when `signal` is, until `unlink` is called. It avoids
 * `AbortSignal.any`, whose signals are not collected while they have a listener.
 */
export function linkedAbortController(signal: AbortSignal | undefined): {
  controller: AbortController
  unlink: () => void
} {
  const controller = new AbortController()
  const abort = (): void => controller.abort(signal?.reason)
  if (signal?.aborted) abort()
  else onAbort(signal, abort)
  return { controller, unlink: () => offAbort(signal, abort) }
}
