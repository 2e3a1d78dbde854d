import { boolean, knownOptions } from '../../common/check.ts'
import { numberOrDefault } from '../common/host-number.ts'

/** Recovery waits for up to twice the timeout, which must fit in a timer. */
const REQUESTS_TIMEOUT_MAX_MS = 1_000_000_000
/** Stands in for `Infinity`, because servers exchange and subtract times that derive from it. */
const KEEP_MAX_MS = 100 * 365 * 86_400_000

/** Options of {@link createAdapter}. */
export interface AdapterOptions {
  /**
   * Servers with the same name share their rooms and broadcasts, so use one name per application. Default
   * `socket.io`.
   */
  name?: string | undefined
  /**
   * Marks a process that emits but has no clients, such as a job worker. Default `false`.
   *
   * It does not count as a server: `fetchSockets` and acknowledgements do not wait for it, and it receives no
   * `serverSideEmit`.
   */
  emitOnly?: boolean | undefined
  /** Has no effect, because servers send no periodic heartbeats. */
  heartbeatInterval?: number | undefined
  /**
   * Time after which an unresponsive server counts as gone, in milliseconds. Default 10,000.
   *
   * It matters only for a server that hangs while its member stays alive. The cluster reports members that
   * die or leave.
   */
  heartbeatTimeout?: number | undefined
  /**
   * How long `fetchSockets`, `serverSideEmit` and session recovery wait for other servers, in milliseconds.
   * Default 5,000.
   *
   * `io.timeout(ms).fetchSockets()` overrides it.
   *
   * `io.close()` waits as long for the requests of `disconnect` handlers, and for the handover of dynamic
   * namespaces. Raise it if a server has thousands of those.
   */
  requestsTimeout?: number | undefined
  /**
   * Memory limit for the messages retained for `connectionStateRecovery`, in bytes per Socket.IO namespace.
   * Default 16,000,000.
   *
   * The oldest are evicted first.
   */
  recoveryBytesMax?: number | undefined
}

const OPTION_NAMES = [
  'name',
  'emitOnly',
  'heartbeatInterval',
  'heartbeatTimeout',
  'requestsTimeout',
  'recoveryBytesMax',
] as const
const REDIS_OPTION_HINTS = { key: 'name?', channelPrefix: 'name?', streamName: 'name?' }

/** The validated options of an adapter. */
export interface AdapterSettings {
  emitOnly: boolean
  heartbeatTimeoutMs: number
  requestsTimeoutMs: number
  recoveryBytesMax: number
}

/** Applies the defaults. Throws `ERR_HEARSAY_OPTION` for an unknown or invalid option. */
export function checkOptions(options: AdapterOptions): AdapterSettings {
  const { emitOnly, heartbeatTimeout, requestsTimeout, recoveryBytesMax } = knownOptions(
    options,
    OPTION_NAMES,
    REDIS_OPTION_HINTS,
  )
  return {
    emitOnly: boolean(emitOnly ?? false, 'emitOnly'),
    heartbeatTimeoutMs: numberOrDefault(heartbeatTimeout, 'heartbeatTimeout', 10_000),
    // The Redis adapter also uses its default for 0.
    requestsTimeoutMs: numberOrDefault(
      requestsTimeout === 0 ? undefined : requestsTimeout,
      'requestsTimeout',
      5_000,
      REQUESTS_TIMEOUT_MAX_MS,
    ),
    recoveryBytesMax: numberOrDefault(recoveryBytesMax, 'recoveryBytesMax', 16_000_000),
  }
}

/** Socket.IO's option `connectionStateRecovery`. */
export interface StateRecoveryOptions {
  maxDisconnectionDuration?: unknown
}

/** Returns how long recovery retains packets and sessions. Throws `ERR_HEARSAY_OPTION` for an invalid value. */
export function keepMsOf({ maxDisconnectionDuration }: StateRecoveryOptions): number {
  const name = 'connectionStateRecovery.maxDisconnectionDuration'
  return numberOrDefault(maxDisconnectionDuration, name, 120_000, KEEP_MAX_MS)
}
