import { attempt, isError } from './errors.ts'
import { plainJson } from './plain.ts'

/** The winston methods for each log level, in order of preference. Syslog levels have no `warn`. */
const METHODS = { debug: ['debug'], info: ['info'], warn: ['warn', 'warning', 'error'], error: ['error'] }
/** Maximum depth of logged causes, which can form a cycle. */
const CAUSE_DEPTH_MAX = 4

/** Copies an error and its causes to plain objects, because winston prints an error as `{}`. */
function toPlainError(error: unknown, depth = 0): unknown {
  if (!isError(error)) return error
  if (depth === CAUSE_DEPTH_MAX) return error.message
  const { message, stack, cause, errors } = error as AggregateError
  const copy = (inner: unknown): unknown => toPlainError(inner, depth + 1)
  return {
    ...error,
    message,
    stack,
    ...(cause === undefined ? {} : { cause: copy(cause) }),
    ...(Array.isArray(errors) ? { errors: errors.map(copy) } : {}),
  }
}

/** Joins the messages of an error and its causes. */
function describeError(error: unknown, depth = 0): string {
  if (!isError(error)) return String(error)
  const cause = error.cause ?? (error as AggregateError).errors?.[0]
  const rest = cause === undefined || depth === CAUSE_DEPTH_MAX ? '' : describeError(cause, depth + 1)
  return [error.message, rest].filter((text) => text !== '').join(': ')
}

/** Builds one object for a line, so that winston does not treat `%` in its message as a placeholder. */
function toLine(fields: Record<string, unknown>, event: string): object {
  // Formats such as `cli()` print only the message, so it repeats the fields.
  const details = Object.entries(fields)
    .filter(([name, value]) => name !== 'cluster' && name !== 'self' && value !== undefined)
    .map(
      ([name, value]) => `${name}=${attempt(() => plainJson(isError(value) ? describeError(value) : value))}`,
    )
  const error = 'err' in fields && { err: toPlainError(fields.err) }
  return { eventName: event, ...fields, ...error, message: [event, ...details].join(' ') }
}

/** Wraps a winston logger in a pino-compatible one. */
export function adaptWinston(logger: object): object {
  const winston = logger as Record<string, ((line: object) => void) | undefined>
  const methods = Object.entries(METHODS).flatMap(([level, names]) => {
    const name = names.find((one) => winston[one] !== undefined)
    if (name === undefined) return []
    return [[level, (...line: Parameters<typeof toLine>) => winston[name]?.(toLine(...line))]]
  })
  return Object.fromEntries(methods)
}
