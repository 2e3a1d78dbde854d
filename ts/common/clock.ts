import { beginWait, endWait } from './alive.ts'
import { after, performance, type Timer } from './timers.ts'

/** A source of time, which tests replace with virtual time. Its timers do not keep the process alive. */
export class Clock {
  /** Monotonic time in milliseconds. */
  now(): number {
    return performance.now()
  }

  /** Calls `act` once, after `ms` milliseconds. */
  after(ms: number, act: () => void): Timer {
    return after(ms, act).unref()
  }

  /** Calls `act` at this interval until the returned function is called. */
  every(ms: number, act: () => void): () => void {
    let timer: Timer
    const arm = (): void => {
      timer = this.after(ms, () => {
        arm()
        act()
      })
    }
    arm()
    return () => timer.cancel()
  }

  /** Resolves after `ms` milliseconds. */
  pause(ms: number): Promise<void> {
    return new Promise((resolve) => {
      this.after(ms, resolve)
    })
  }

  /** Keeps the process running until the returned function is called. */
  hold(): () => void {
    beginWait()
    return endWait
  }

  /**
   * Settles like `promise`, or resolves with undefined after `ms` milliseconds. Keeps the process alive
   * meanwhile, because a caller is waiting.
   */
  within<T>(promise: Promise<T>, ms: number): Promise<T | undefined> {
    const end = this.hold()
    return new Promise<T | undefined>((resolve, reject) => {
      const timer = this.after(ms, () => resolve(undefined))
      promise.then(resolve, reject).finally(() => timer.cancel())
    }).finally(end)
  }
}
