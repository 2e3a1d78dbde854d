// Validates the messages that rate limiters exchange.
import { HearsayError } from '../../common/errors.js'
import { isBoolean, isCount as isRevision, optional, recordOf, type Shape } from '../../common/shapes.js'
import type { Count, CountRequest } from './counts.js'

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
})

const isEvictionRank = (limiter: unknown = '', limit: unknown = 1): boolean =>
  typeof limiter === 'string' && limiter.length <= LIMITER_NAME_LENGTH_MAX && Number.isFinite(limit)

/** Validates a request from another server. Throws `ERR_HEARSAY_ARGUMENT` if it is malformed. */
export function checkRequest(request: unknown): CountRequest {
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
