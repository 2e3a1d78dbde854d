import { offAbort, onAbort } from './abort.ts'
import { AbortError, HearsayError } from './errors.ts'
import { sleep } from './timers.ts'

/**
 * Awaits `promise` for at most `ms` milliseconds, then rejects with `ERR_HEARSAY_TIMEOUT`. The underlying
 * work continues.
 */
export async function within<T>(promise: Promise<T>, ms: number | undefined, missing: string): Promise<T> {
  if (ms === undefined) return promise
  const settled = new AbortController()
  const late = sleep(ms, { signal: settled.signal }).then(() => {
    throw new HearsayError('ERR_HEARSAY_TIMEOUT', `${missing} within ${ms} ms`)
  })
  try {
    return await Promise.race([promise, late])
  } finally {
    settled.abort()
  }
}

/**
 * Awaits `promise`, or rejects with an {@link AbortError} if the signal is aborted first. The underlying work
 * continues.
 */
export async function untilAborted<T>(promise: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  if (signal === undefined) return promise
  let abort = (): void => {}
  const aborted = new Promise<never>((_, reject) => {
    abort = () => reject(new AbortError(signal.reason))
    if (signal.aborted) abort()
    else onAbort(signal, abort)
  })
  try {
    return await Promise.race([promise, aborted])
  } finally {
    offAbort(signal, abort)
  }
}
