// The real timers and clocks, captured when the library is loaded. Test runners replace the globals with fake
// timers, which would stall a member until the others declare it dead. All code except the command line must
// import its timers from this file.

import { scheduler } from 'node:timers/promises'
import { outsideTrace } from './untraced.ts'

/** Reads a property that may be faked already. The fakes of Sinon, Jest and Vitest link to their originals. */
function real<T, K extends keyof T & string>(owner: T, name: K): T[K] {
  const found = owner[name] as T[K] & { clock?: Record<string, T[K]> }
  return found?.clock?.[`_${name}`] ?? found
}

type SetTimer = (act: (_: undefined) => void, ms: number) => NodeJS.Timeout

/**
 * Wraps `setTimeout` or `setInterval` so that callbacks run outside any trace. They are background work, and
 * do not belong to the request that set the timer. Code that awaits a timer still continues in its own trace.
 */
const withUntracedCallback =
  (set: SetTimer): SetTimer =>
  (act, ms) =>
    set(() => outsideTrace(() => act(undefined)), ms)

export const setTimeout: SetTimer = /* @__PURE__ */ withUntracedCallback(real(globalThis, 'setTimeout'))
export const clearTimeout: typeof globalThis.clearTimeout = real(globalThis, 'clearTimeout')
export const setInterval: SetTimer = /* @__PURE__ */ withUntracedCallback(real(globalThis, 'setInterval'))
export const clearInterval: typeof globalThis.clearInterval = real(globalThis, 'clearInterval')
export const setImmediate: typeof globalThis.setImmediate = real(globalThis, 'setImmediate')
export const queueMicrotask: typeof globalThis.queueMicrotask = real(globalThis, 'queueMicrotask')
export const nextTick: typeof process.nextTick = real(process, 'nextTick').bind(process)

/**
 * Whether `node:test` had mocked a timer when this file was loaded. Its mocks have no link to their originals. They
 * are bound private methods, unlike the timers of any runtime.
 */
export const ARE_TIMERS_MOCKED: boolean = [globalThis.setTimeout, globalThis.setInterval, setImmediate].some(
  ({ name }) => name.startsWith('bound #'),
)

/** The part of the global `performance` that the library uses. */
interface Clock {
  now(): number
}

// Declare the type explicitly. In a program that also loads the DOM types, TypeScript would infer the
// browser's `Performance` type.
const clock: Clock & { timeOrigin: number } = real(globalThis, 'performance')

/** The {@link Clock} as captured when the library was loaded. */
export const performance: Clock = {
  // When Sinon fakes the global, it also shadows this method on the real object.
  now: (clock === globalThis.performance ? clock : Object.getPrototypeOf(clock)).now.bind(clock),
}

/** Maximum delay of a Node.js timer. Longer delays fire after 1 ms. */
export const DELAY_MAX_MS = 2_147_483_647

/** Milliseconds since the Unix epoch. */
export const epochMs: () => number = real(globalThis, 'Date').now

/**
 * Like {@link epochMs}, but follows fake timers. Use it only to convert between durations and the dates that the
 * application's libraries create or read.
 */
export const applicationEpochMs = (): number => Date.now()

const { timeOrigin } = clock

/** Like {@link epochMs}, but unaffected by steps of the wall clock since the process started. */
export const monotonicEpochMs = (): number => timeOrigin + performance.now()

// Sinon's fake of the promise version of `setTimeout` has no link to its original, but it leaves `scheduler` alone.
const wait = scheduler.wait.bind(scheduler)

/**
 * Resolves after `ms` milliseconds, capped at 24 days, or rejects when `signal` is aborted. With `ref: false`
 * it does not keep the process alive.
 */
export const sleep = (ms: number, options?: { ref?: boolean; signal?: AbortSignal }): Promise<void> =>
  wait(Math.min(ms, DELAY_MAX_MS), options)

/** A pending call of {@link after}. */
export interface Timer {
  /** Prevents the call. */
  cancel(): void
  /** Lets the process exit before the call. */
  unref(): this
}

/**
 * Calls `act` once after `ms` milliseconds. Unlike `setTimeout`, it supports delays above
 * {@link DELAY_MAX_MS}.
 */
export function after(ms: number, act: () => void): Timer {
  let keepsProcess = true
  let timer: NodeJS.Timeout
  const arm = (left: number): void => {
    const next = Math.min(left, DELAY_MAX_MS)
    timer = setTimeout(() => (left > next ? arm(left - next) : act()), next)
    if (!keepsProcess) timer.unref()
  }
  arm(ms)
  return {
    cancel: () => clearTimeout(timer),
    unref() {
      keepsProcess = false
      timer.unref()
      return this
    },
  }
}

/** Resolves in the next turn of the event loop, so that a long task lets other work run. */
export const nextTurn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve))

/**
 * Defers a retry or a rejection, so that answers that arrived while this thread was busy are read first. That
 * takes two turns of the event loop: a stream that the addon hands over in this turn is first read in the next.
 */
export function afterPendingReads(act: () => void): void {
  setImmediate(() => setImmediate(act))
}
