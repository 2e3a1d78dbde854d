import { AsyncResource } from 'node:async_hooks'
import type { EventEmitter } from 'node:events'
import { show } from './check.ts'
import { HearsayError } from './errors.ts'
import { outsideTrace } from './untraced.ts'

type Listener = (...args: unknown[]) => unknown

/**
 * Wraps a callback so that it always runs in the current `AsyncLocalStorage` context. Callbacks for addon
 * events would otherwise run in the context in which the cluster was started, which may belong to an
 * unrelated HTTP request.
 */
export function bound<F extends (...args: never[]) => unknown>(callback: F): F {
  const scope = new AsyncResource('hearsay')
  // `AsyncResource.bind` does the same, but is ten times slower.
  const inScope = function (this: unknown, ...args: never[]): unknown {
    return scope.runInAsyncScope(callback as never, this, ...args)
  }
  return inScope as F
}

/**
 * Maps each wrapper that `emitter.once` creates to the context-bound listener that was registered in its
 * place. Node.js passes the wrapper to `removeListener`, which must then remove the bound listener.
 */
const boundWrappers = new WeakMap<Listener, Listener>()

/**
 * Patches an emitter class, so that each listener runs in the async context in which it was added, but
 * outside its trace. `off` and `listeners` still take and return the user's own functions. Adding a listener
 * throws unless its event is in `events`, because it would never be called.
 */
export function bindListeners(prototype: EventEmitter, events: readonly string[]): void {
  // `events.once` and `events.on` listen for `error` on any emitter.
  const allowed = new Set([...events, 'error', 'newListener', 'removeListener'])
  const { on, prependListener, removeListener } = prototype
  const binding = (add: typeof on) =>
    function (this: EventEmitter, name: string | symbol, listener: Listener & { listener?: Listener }) {
      if (typeof name === 'string' && !allowed.has(name))
        throw new HearsayError(
          'ERR_HEARSAY_ARGUMENT',
          `there is no event ${show(name)}; use one of: ${events.join(', ')}`,
        )
      // Pass an invalid listener through, so that Node.js throws its usual error.
      if (typeof listener !== 'function') return add.call(this, name, listener)
      const inContext = bound(function (this: unknown, ...args: unknown[]) {
        return outsideTrace(() => listener.apply(this, args))
      })
      if (listener.listener !== undefined) boundWrappers.set(listener, inContext)
      return add.call(this, name, Object.assign(inContext, { listener: listener.listener ?? listener }))
    }
  const remove = function (this: EventEmitter, name: string | symbol, listener: Listener) {
    return removeListener.call(this, name, boundWrappers.get(listener) ?? listener)
  }
  const [append, prepend] = [binding(on), binding(prependListener)]
  const methods = {
    on: append,
    addListener: append,
    prependListener: prepend,
    removeListener: remove,
    off: remove,
  }
  for (const [name, value] of Object.entries(methods)) {
    Object.defineProperty(prototype, name, { value, writable: true, configurable: true })
  }
}
