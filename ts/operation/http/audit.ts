import type { IncomingMessage } from 'node:http'
import type { Log } from '../../common/log.ts'
import { performance } from '../../common/timers.ts'
import { internalsOf } from '../../internals.ts'
import { describeError } from './reply.ts'

/** Minimum interval between repeats of a log line that unauthenticated callers can trigger. */
const THROTTLE_INTERVAL_MS = 60_000
/**
 * Maximum characters of caller-supplied text in a log line. The longest state key fits without truncation.
 */
const LOGGED_TEXT_LENGTH_MAX = 512

const requestFields = (request: IncomingMessage): object => {
  const forwardedFor = request.headers['x-forwarded-for']?.toString().slice(0, LOGGED_TEXT_LENGTH_MAX)
  const { method, socket } = request
  return {
    method,
    remoteAddress: socket.remoteAddress,
    ...(forwardedFor === undefined ? {} : { forwardedFor }),
  }
}

/**
 * Writes the audit log of one HTTP handler. The lines never contain a state value, a payload, a token or an
 * encryption key.
 */
export class AuditLog {
  readonly #log: Log | undefined
  readonly #throttleByMessage = new Map<string, { nextAt: number; count: number }>()
  #hasWarnedOfNonBoolean = false

  constructor(cluster: object) {
    this.#log = internalsOf(cluster).log
  }

  /**
   * Logs a request that changes something, then runs it. Logging comes first, so that there is a record even
   * if the request stops the member or never finishes. `target` is the state key, topic or member name in the
   * path.
   */
  async change(
    request: IncomingMessage,
    target: string,
    facts: object,
    run: () => unknown,
  ): Promise<unknown> {
    const fields = {
      ...requestFields(request),
      ...facts,
      ...(target === '' ? {} : { target: target.slice(0, LOGGED_TEXT_LENGTH_MAX) }),
    }
    this.#log?.write('info', fields, 'change requested over HTTP')
    try {
      return await run()
    } catch (error) {
      const { status, code } = describeError(error)
      this.#log?.write('warn', { ...fields, status, code }, 'change over HTTP failed')
      throw error
    }
  }

  /** Logs that a caller was not allowed to make a change. */
  denied(request: IncomingMessage, error: unknown): void {
    const { status, message } = describeError(error)
    this.#warnThrottled('change over HTTP denied', { ...requestFields(request), status, reason: message })
  }

  authorizeFailed(error: unknown): void {
    this.#warnThrottled('authorize threw an error', { error })
  }

  /** Warns once that `authorize` returned something other than a boolean. */
  authorizeReturned(result: unknown): void {
    if (this.#hasWarnedOfNonBoolean) return
    this.#hasWarnedOfNonBoolean = true
    const remedy = 'The request was denied. Return true to admit a request, as in `user !== undefined`.'
    this.#log?.advise({ type: typeof result }, 'authorize did not return a boolean', remedy)
  }

  #warnThrottled(message: string, fields: object): void {
    const now = performance.now()
    const { nextAt, count } = this.#throttleByMessage.get(message) ?? { nextAt: now, count: 0 }
    if (now < nextAt) return void this.#throttleByMessage.set(message, { nextAt, count: count + 1 })
    this.#throttleByMessage.set(message, { nextAt: now + THROTTLE_INTERVAL_MS, count: 0 })
    this.#log?.write('warn', { ...fields, sinceLastLine: count + 1 }, message)
  }
}
