import { HearsayError } from '../common/errors.ts'
import { isRecord } from '../common/shapes.ts'
import { checkWait, type Wait } from '../common/wait.ts'
import type { AnyOptions } from './balancer.ts'

/** Validates the options of a request to a named member. Its type also allows those of a request by tags. */
export function checkNamedRequest(options: AnyOptions): Wait {
  const hasBalancerOption = isRecord(options) && ('idempotent' in options || 'prefer' in options)
  if (!hasBalancerOption) return checkWait(options, 'request')
  const { idempotent, prefer, ...wait } = options
  if (!idempotent && prefer === undefined) return checkWait(wait, 'request')
  const name = prefer === undefined ? 'idempotent' : 'prefer'
  const why = 'a request to a named member never goes to another member'
  const text = `request.${name} applies only to a request by tags, because ${why}. Remove it, or pass { tags } instead of the name`
  throw new HearsayError('ERR_HEARSAY_OPTION', text)
}
