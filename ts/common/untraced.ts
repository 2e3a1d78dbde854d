// Detaches background work from the current trace. Timers, listeners and loops inherit the
// `AsyncLocalStorage` context of the request that happened to start them. They would otherwise add spans to
// that request's trace for as long as the process runs (`O7`).
import { perProcess } from './per-process.ts'

/** Runs a function outside any trace, and leaves other `AsyncLocalStorage` stores as they are. */
type LeaveTrace = <T>(act: () => T) => T

const tracer = perProcess<{ leave?: LeaveTrace }>('leave trace', () => ({}))

/**
 * Installs the function that {@link outsideTrace} uses to leave the current trace. It applies to all clusters
 * in the process, because the tracer's context is process-wide too.
 */
export function setLeaveTrace(leave: LeaveTrace): void {
  tracer.leave = leave
}

/** Runs `act` outside any trace, with all the work that it starts. */
export function outsideTrace<T>(act: () => T): T {
  return tracer.leave === undefined ? act() : tracer.leave(act)
}
