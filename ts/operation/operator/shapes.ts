// The requests and answers that members exchange for the command line and the live web page, with their
// validators. Unknown fields are accepted, so that later releases can add some.
import {
  isBoolean,
  isCount,
  isNumber,
  isString,
  listOf,
  optional,
  recordOf,
  type Shape,
} from '../../common/shapes.js'
import type { HeldLock } from '../../coordination/lock.js'
import { isKeyId } from './key-id.js'
import type { HeldLocks, Report } from './report.js'

/** A query that a member sends to all others on behalf of the command line or the live page. */
export type OperatorRequest =
  | { ask: 'report' }
  | { ask: 'locks' }
  | { ask: 'flush' }
  | { ask: 'keys'; change?: 'use' | 'remove'; id?: string }

/** The error message for an unknown request. It identifies older releases, so it must not change. */
export const UNSUPPORTED_REQUEST = 'this version does not support the request'

/** The fingerprints of one member's encryption keys. The member encrypts with the first key. */
export interface KeysAnswer {
  keys: string[]
  /** The reason why the member could not save these keys. If it is set, a restart would revert them. */
  unsaved?: string
}

/** The answer to each kind of {@link OperatorRequest}. */
export interface Answers {
  report: Report
  locks: HeldLocks
  /** `onDisk` is false if the member has no `storage`. */
  flush: { onDisk: boolean }
  keys: KeysAnswer
}

const isLock = recordOf<HeldLock>({
  key: isString,
  namespace: optional(isString),
  leads: isBoolean,
  token: isNumber,
  heldMs: isNumber,
})
const isHeldLocks = recordOf<HeldLocks>({ held: listOf(isLock), more: isCount })
const isNameList = listOf(isString)

const ANSWER_VALIDATORS: { readonly [K in keyof Answers]: Shape<Answers[K]> } = {
  report: recordOf<Report>({
    version: isString,
    node: isString,
    size: isCount,
    root: isString,
    sees: optional(isNameList),
    suspects: isNameList,
    dead: isNameList,
    locks: isHeldLocks,
  }),
  locks: isHeldLocks,
  flush: recordOf<Answers['flush']>({ onDisk: isBoolean }),
  keys: recordOf<KeysAnswer>({ keys: listOf(isKeyId), unsaved: optional(isString) }),
}

/** Whether a value is a well-formed answer to this kind of request. */
export const isAnswer = <K extends keyof Answers>(ask: K, value: unknown): value is Answers[K] =>
  ANSWER_VALIDATORS[ask](value)

/** Whether a value is a request that this version understands. */
export function isRequest(value: unknown): value is OperatorRequest {
  const { ask, change, id } = (value ?? {}) as Record<string, unknown>
  if (ask !== 'keys') return ask === 'report' || ask === 'locks' || ask === 'flush'
  return change === undefined || ((change === 'use' || change === 'remove') && typeof id === 'string')
}
