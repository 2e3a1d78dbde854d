// Encodes and validates the messages that rate limiters exchange.
import { HearsayError } from '../../common/errors.ts'
import { isBoolean, isCount as isRevision, optional, recordOf, type Shape } from '../../common/shapes.ts'
import type { Count, CountRequest, OverLimitPolicy } from './counts.ts'

/** Limiter names are truncated to this length. */
export const LIMITER_NAME_LENGTH_MAX = 128

/** A {@link Count} that is handed over to its new owner. */
export type TransferredCount = [
  key: string,
  hits: number,
  leftMs: number,
  limiter?: string,
  limit?: number,
  revision?: number,
  isCopy?: boolean,
]

const isNumber = (value: unknown): value is number => typeof value === 'number' && value >= 0
export const isCount: Shape<Count> = recordOf<Count>({
  hits: (hits): hits is number => Number.isFinite(hits),
  leftMs: isNumber,
  revision: optional(isRevision),
  isCopy: optional(isBoolean),
  wasZero: optional(isBoolean),
})

const isEvictionRank = (limiter: unknown = '', limit: unknown = 1): boolean =>
  typeof limiter === 'string' && limiter.length <= LIMITER_NAME_LENGTH_MAX && Number.isFinite(limit)

/** A request from another server. On the wire, all kinds have the fields of a {@link CountRequest}. */
export type LimiterRequest =
  /** The sender now runs a limiter. */
  | { kind: 'announcement' }
  /** The sender has become a key's owner, and requests the count that the receiver has. */
  | { kind: 'handover'; key: string }
  /** An operation for the key's owner. */
  | { kind: 'hit'; hit: CountRequest }

/** Encodes a request of the kind `handover`. */
export function handoverQuery(key: string, max = 0, over: OverLimitPolicy = 'nothing'): CountRequest {
  return { act: 'read', key, windowMs: 0, max, over, isPassedOn: true }
}

/** Tests whether a member runs a limiter: only a limiter answers a handover query. */
export const PROBE: CountRequest = handoverQuery('')
/** Encodes a request of the kind `announcement`. */
export const ANNOUNCEMENT: CountRequest & { isOpening: true } = { ...PROBE, isOpening: true }

/** Decodes a request from another server. Throws `ERR_HEARSAY_ARGUMENT` if it is malformed. */
export function decodeRequest(payload: unknown): LimiterRequest {
  const hit = checkRequest(payload)
  if ('isOpening' in hit && hit.isOpening) return { kind: 'announcement' }
  // A forwarded read can have the same fields, but it also names its limiter.
  const isHandover = hit.isPassedOn && hit.act === 'read' && hit.windowMs === 0 && hit.limiter === undefined
  return isHandover ? { kind: 'handover', key: hit.key } : { kind: 'hit', hit }
}

function checkRequest(request: unknown): CountRequest {
  const {
    key,
    windowMs,
    max,
    known,
    alone = 0,
    points = 1,
    blockMs = 0,
    limiter,
    limit,
  } = (request ?? {}) as Partial<CountRequest>
  const isValid =
    typeof key === 'string' &&
    isNumber(windowMs) &&
    isNumber(max) &&
    Number.isFinite(points) &&
    Number.isFinite(alone) &&
    isNumber(blockMs) &&
    isEvictionRank(limiter, limit) &&
    (known === undefined || isCount(known))
  if (isValid) return request as CountRequest
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', 'malformed rate limit request')
}

/** Validates counts that another server hands over. Throws `ERR_HEARSAY_ARGUMENT` if they are malformed. */
export function checkTransferred(batch: unknown): TransferredCount[] {
  const isValid = (one: unknown): boolean =>
    Array.isArray(one) &&
    typeof one[0] === 'string' &&
    isCount({ hits: one[1], leftMs: one[2], revision: one[5], isCopy: one[6] }) &&
    isEvictionRank(one[3], one[4])
  if (Array.isArray(batch) && batch.every(isValid)) return batch
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', 'malformed rate limit counts')
}
