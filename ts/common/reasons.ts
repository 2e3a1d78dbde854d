// Code decides by the reason of a failure, never by its message, so that every message can be reworded.
import { perProcess } from './per-process.ts'

/** @internal The exact cause of a failure whose public code covers several causes. */
export type Reason =
  /** `path` is that of the invalid or missing option, such as `keys[0]`. */
  | { readonly is: 'invalid-option'; readonly path: string }
  /** This member is bound to loopback, and a seed or peer is on another machine. */
  | { readonly is: 'beyond-loopback' }
  /** Another member or process has locked the storage directory. */
  | { readonly is: 'directory-locked' }
  /** The name of an awaited voter now belongs to a later process. */
  | { readonly is: 'name-reused' }
  /** A known member holds the lock. */
  | { readonly is: 'lock-held' }
  /** The lock was not granted, and no holder is known. `cause` says why, without the lock's name. */
  | { readonly is: 'lock-not-granted'; readonly cause: string }
  /** Why a queried member has no usable answer. */
  | { readonly is: 'member-gone' | 'no-answer-in-time' | 'no-responder' | 'malformed-answer' }
  | HttpReason

/** @internal The reasons that the HTTP API passes to the command line. Their names and fields must not change. */
export type HttpReason =
  | { readonly is: 'unknown-path' }
  /** The entry at `index` of a batch was rejected. `cause` says why, without that index. */
  | { readonly is: 'rejected-entry'; readonly index: number; readonly cause: string }

// A table instead of a property keeps reasons out of logs, JSON and the comparisons in users' tests.
const reasons = perProcess('reasons', () => new WeakMap<object, Reason>())

/** @internal Attaches a reason, if there is one, to an error or a problem, and returns that object. */
export function withReason<T extends object>(failure: T, reason: Reason | undefined): T {
  if (reason !== undefined) reasons.set(failure, reason)
  return failure
}

/** @internal The reason that any loaded copy of this version has attached to a value. */
export const reasonOf = (failure: unknown): Reason | undefined => reasons.get(failure as object)
