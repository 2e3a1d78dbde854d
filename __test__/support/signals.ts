import test from 'ava'

/**
 * Whether a process can handle SIGTERM and SIGINT, and be stopped and continued. On Windows a signal ends it
 * at once.
 */
export const hasSignals = process.platform !== 'win32'

/** A test that needs this. */
export const unix = hasSignals ? test : test.skip

/** The exit code of a process that handles a signal and ends with this code. */
export const afterSignal = (code: number): number | null => (hasSignals ? code : null)
