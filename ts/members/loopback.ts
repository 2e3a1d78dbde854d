import { networkInterfaces } from 'node:os'
import { HearsayError } from '../common/errors.ts'
import { reasonOf, withReason } from '../common/reasons.ts'

/** Whether the host of `host:port` is an address of this machine. */
export function isLocalAddress(address: string): boolean {
  const host = address.slice(0, address.lastIndexOf(':')).replace(/^\[|\]$/g, '')
  return Object.values(networkInterfaces()).some((list) => list?.some((one) => one.address === host))
}

/** The error of a member on loopback whose cluster has a member at `remote`, on another machine. */
export function loopbackRejection(remote: string): HearsayError {
  const text = `this member has a loopback address, which the member at ${remote} on another machine cannot reach. Set bind to a network address, such as '0.0.0.0:0'`
  return withReason(new HearsayError('ERR_HEARSAY_BIND', text), { is: 'beyond-loopback' })
}

/** Whether this is the error of {@link loopbackRejection}, or a copy of it. */
export const isLoopbackRejection = (error: unknown): boolean => reasonOf(error)?.is === 'beyond-loopback'
