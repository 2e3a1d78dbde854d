import { inspect } from 'node:util'
import { attempt, isError } from './errors.js'
import { plainJson } from './plain.js'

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

/**
 * Omits the text in `event` from a line's JSON, because the Elastic Common Schema reserves that name for an
 * object. A non-enumerable `event` would not reach filters, because child loggers and transports copy each line.
 */
function toJSON(this: Record<string, unknown>, parentKey = ''): object {
  const { event, toJSON: _, ...others } = this
  // The name is free inside another field, such as `metadata`. An index means a batch of lines.
  const isTopLevel = /^\d*$/.test(parentKey)
  // A copy would hide a circular reference from winston.
  if (!isTopLevel) return this
  return event === this.eventName ? others : { event, ...others }
}

/** Hides a line's methods from `prettyPrint` and `console.log`. */
function withoutMethods(this: Record<PropertyKey, unknown>): object {
  const { toJSON: _, [inspect.custom]: __, ...fields } = this
  // A reference to the line itself must stay circular, or each level would be printed anew.
  for (const [name, value] of Object.entries(fields)) if (value === this) fields[name] = fields
  return fields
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
  return { event, eventName: event, ...fields, ...error, message: [event, ...details].join(' ') }
}

/** Wraps a winston logger in a pino-compatible one. */
export function adaptWinston(logger: object): object {
  const winston = logger as Record<string, ((line: object) => void) | undefined>
  // A format such as logfmt would otherwise print the function's source code in every line.
  Object.assign(toJSON, { toString: () => '' })
  let hidesEvent = true
  const write = (method: string, line: object): void => {
    try {
      winston[method]?.(hidesEvent ? { ...line, toJSON, [inspect.custom]: withoutMethods } : line)
    } catch (error) {
      // A format that calls `structuredClone` cannot copy a function.
      if (!hidesEvent || (error as Error | undefined)?.name !== 'DataCloneError') throw error
      hidesEvent = false
      write(method, line)
    }
  }
  const methods = Object.entries(METHODS).flatMap(([level, names]) => {
    const name = names.find((one) => winston[one] !== undefined)
    if (name === undefined) return []
    return [[level, (...line: Parameters<typeof toLine>) => write(name, toLine(...line))]]
  })
  return Object.fromEntries(methods)
}
