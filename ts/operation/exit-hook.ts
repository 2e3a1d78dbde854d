/** The undocumented parts of `process`, which Bun and Deno have too. */
const exiting = process as NodeJS.Process & { reallyExit(code?: number): never; _exiting?: boolean }
const runtime = globalThis as unknown as EventTarget & {
  Deno?: { exitCode: number; exit(code?: number): never }
}

/**
 * Calls `hook` after the exit listeners of `process.exit`, also if one of them exits or throws, and at `Deno.exit`.
 * `hook` can change `process.exitCode`, and can be called twice. Returns a function that removes it.
 */
export function hookExit(hook: () => void): () => void {
  const unwrap = wrapReallyExit(hook)
  const unwrapDeno = wrapDenoExit(hook)
  // After an error in a listener, Node.js skips `reallyExit` and keeps the exit code 0.
  const onError = (): void => {
    if (exiting._exiting) hook()
  }
  process.on('uncaughtExceptionMonitor', onError)
  return () => {
    unwrap()
    unwrapDeno?.()
    process.off('uncaughtExceptionMonitor', onError)
  }
}

/**
 * Every `process.exit` ends in `process.reallyExit`. The wrapper is an accessor, because signal-exit (as in execa)
 * assigns to that property without calling a wrapper that is newer than its import.
 */
function wrapReallyExit(hook: () => void): () => void {
  let assigned = exiting.reallyExit
  const get = (): typeof assigned => {
    const inner = assigned
    return (code) => {
      process.exitCode = code
      // If a listener has exited, signal-exit's callbacks are still due. It runs them once, after this event.
      process.removeAllListeners('exit').emit('exit', Number(code ?? 0))
      hook()
      return inner.call(process, Number(process.exitCode ?? 0))
    }
  }
  const set = (value: typeof assigned): void => {
    assigned = value
  }
  Object.defineProperty(process, 'reallyExit', { configurable: true, get, set })
  return () => {
    // Another version of hearsay may have wrapped it since.
    if (Object.getOwnPropertyDescriptor(process, 'reallyExit')?.get === get)
      Object.defineProperty(process, 'reallyExit', { writable: true, value: assigned })
  }
}

/** `Deno.exit` emits only `unload`. A listener that is added at the call runs after those of the application. */
function wrapDenoExit(hook: () => void): (() => void) | undefined {
  const { Deno } = runtime
  if (Deno === undefined) return undefined
  const { exit } = Deno
  const wrapper: typeof exit = (code) => {
    runtime.addEventListener('unload', () => {
      process.exitCode = Deno.exitCode
      hook()
    })
    return exit(code)
  }
  Deno.exit = wrapper
  return () => {
    if (Deno.exit === wrapper) Deno.exit = exit
  }
}
