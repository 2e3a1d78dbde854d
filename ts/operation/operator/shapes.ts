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
} from '../../common/shapes.ts'
import type { HeldLock } from '../../coordination/lock.ts'
import type { SlowCall } from '../../state/slow-calls.ts'
import type { FollowedBatch, FollowedMessage, FollowRequest } from './follow.ts'
import { isKeyId } from './key-id.ts'
import type { AwaitedLock, HeldLocks } from './locks.ts'
import type { Report } from './report.ts'
import type { MeasureRequest, TopicCount, TopicCounts, TopicName } from './topics.ts'
import type { UnassignedKeys } from './unassigned-keys.ts'

/** A query that a member sends to all others on behalf of the command line or the live page. */
export type OperatorRequest =
  | { ask: 'report' }
  | { ask: 'locks' }
  | { ask: 'flush' }
  | { ask: 'keys'; change?: 'use' | 'remove'; id?: string }
  | InspectRequest

/** The operator requests that are sent on `INSPECT_TOPIC`. */
export type InspectRequest =
  | { ask: 'slow' }
  | { ask: 'job'; name: string; namespace: string }
  | MeasureRequest
  | { ask: 'listens'; topics: TopicName[] }
  | FollowRequest
  | FollowedBatch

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
  slow: SlowCall[]
  job: UnassignedKeys
  topics: TopicCounts
  /** For each topic of the request, whether the member has a subscriber or a responder. */
  listens: boolean[]
  follow: boolean
  /** Whether the follower wants further batches. */
  followed: boolean
}

const isLock = recordOf<HeldLock>({
  key: isString,
  namespace: optional(isString),
  leads: isBoolean,
  token: isNumber,
  heldMs: isNumber,
})
const isAwaitedLock = recordOf<AwaitedLock>({
  key: isString,
  namespace: optional(isString),
  leads: isBoolean,
  waitedMs: isNumber,
})
const isHeldLocks = recordOf<HeldLocks>({
  held: listOf(isLock),
  more: isCount,
  waiting: optional(listOf(isAwaitedLock)),
  moreWaiting: optional(isCount),
})
const isNameList = listOf(isString)
/** Whether a value is a number of milliseconds that `Date` accepts. */
const isTime = (value: unknown): value is number => isNumber(value) && Math.abs(value) <= 8e15
const isPositive = (value: unknown): value is number => isNumber(value) && value > 0
const TOPIC_NAME = { namespace: optional(isString), topic: optional(isString) }
const isTopicCount = recordOf<TopicCount>({
  ...TOPIC_NAME,
  kinds: isNameList,
  messages: isCount,
  bytes: isCount,
})
const isSlowCall = recordOf<SlowCall>({
  operation: isString,
  namespace: optional(isString),
  key: isString,
  at: isTime,
  durationMs: isCount,
  outcome: isString,
  reason: isString,
  waitedFor: isNameList,
  roundTripMs: optional(isCount),
  calls: isCount,
})
const isFollowedMessage = recordOf<FollowedMessage>({
  at: isTime,
  kind: isString,
  topic: isString,
  to: optional(isString),
  bytes: isCount,
  base64: optional(isString),
  text: optional(isString),
  truncated: optional(isBoolean),
})

const INSPECT_VALIDATORS: Readonly<Record<InspectRequest['ask'], Shape<object>>> = {
  slow: recordOf({}),
  job: recordOf({ name: isString, namespace: isString }),
  topics: recordOf({ id: isString, durationMs: isCount, exposed: isNameList }),
  listens: recordOf({ topics: listOf(recordOf<TopicName>(TOPIC_NAME)) }),
  follow: recordOf<FollowRequest>({
    id: isString,
    namespace: optional(isString),
    topic: isString,
    isPrefix: isBoolean,
    batchMax: isCount,
  }),
  followed: recordOf<FollowedBatch>({ id: isString, messages: listOf(isFollowedMessage), skipped: isCount }),
}

/** Whether this kind of request is sent on `INSPECT_TOPIC`. */
export const isInspection = (ask: unknown): ask is InspectRequest['ask'] =>
  isString(ask) && Object.hasOwn(INSPECT_VALIDATORS, ask)

const ANSWER_VALIDATORS: { readonly [K in keyof Answers]: Shape<Answers[K]> } = {
  report: recordOf<Report>({
    version: isString,
    node: isString,
    size: isCount,
    root: isString,
    sees: optional(isNameList),
    suspects: isNameList,
    dead: isNameList,
    missing: optional(isNameList),
    locks: isHeldLocks,
  }),
  locks: isHeldLocks,
  flush: recordOf<Answers['flush']>({ onDisk: isBoolean }),
  keys: recordOf<KeysAnswer>({ keys: listOf(isKeyId), unsaved: optional(isString) }),
  slow: listOf(isSlowCall),
  job: recordOf<UnassignedKeys>({ listed: isNameList, stopping: isNameList }),
  topics: recordOf<TopicCounts>({
    topics: listOf(isTopicCount),
    messages: isCount,
    bytes: isCount,
    durationMs: isPositive,
  }),
  listens: listOf(isBoolean),
  follow: isBoolean,
  followed: isBoolean,
}

/** Whether a value is a well-formed answer to this kind of request. */
export const isAnswer = <K extends keyof Answers>(ask: K, value: unknown): value is Answers[K] =>
  ANSWER_VALIDATORS[ask](value)

/** Whether a value is a request that this version understands. */
export function isRequest(value: unknown): value is OperatorRequest {
  const { ask, change, id } = (value ?? {}) as Record<string, unknown>
  if (isInspection(ask)) return INSPECT_VALIDATORS[ask](value)
  if (ask !== 'keys') return ask === 'report' || ask === 'locks' || ask === 'flush'
  return change === undefined || ((change === 'use' || change === 'remove') && typeof id === 'string')
}
