import { debuglog, format } from 'node:util'
import { throwLater } from './errors.ts'
import { plain } from './plain.ts'
import { epochMs, setImmediate } from './timers.ts'
import { adaptWinston } from './winston.ts'

/** A pino-compatible logger, or a winston logger. Levels without a method are not logged. */
export interface Logger {
  /** Logs details, such as each member that joins or leaves. */
  debug?(fields: object, message: string): void
  /** Logs rare events and decisions, such as why a member is suspected. */
  info?(fields: object, message: string): void
  /** Logs conditions that may need attention, such as a dead member or a health problem. */
  warn?(fields: object, message: string): void
  /** Logs errors that reached neither a caller nor an `error` listener. */
  error?(fields: object, message: string): void
}

export type LogLevel = 'debug' | 'info' | 'warn' | 'error'

/** The log levels, least severe first. */
export const LEVELS: readonly string[] = ['debug', 'info', 'warn', 'error']

/** One line of the log. */
export interface LogLine {
  /** Milliseconds since the Unix epoch. */
  readonly at: number
  readonly level: LogLevel
  readonly message: string
  readonly fields: object
}

/** `NODE_DEBUG=hearsay` prints the log to stderr. */
const debug = debuglog('hearsay')

type LogFollower = (line: LogLine) => void

/**
 * Writes one cluster's log to the user's logger, to HTTP clients that follow it, and to stderr if
 * `NODE_DEBUG` is set.
 */
export class Log {
  readonly #logger: Logger
  readonly #hasLogger: boolean
  /** The names of the cluster and of this member, which every line includes. */
  readonly #identity: { cluster: string; self: string }
  readonly #followers = new Set<LogFollower>()
  #setWanted: (wanted: boolean) => void = () => {}

  constructor(logger: Logger | undefined, common: { name: string; cluster: string }) {
    this.#logger = logger !== undefined && 'transports' in logger ? adaptWinston(logger) : (logger ?? {})
    this.#hasLogger = logger !== undefined
    this.#identity = { cluster: common.cluster, self: common.name }
  }

  /**
   * Reports to `setWanted` whether anything reads this log, so that the addon can skip producing log lines.
   * It reports immediately, and again whenever a follower is added or removed.
   */
  onWanted(setWanted: (wanted: boolean) => void): void {
    this.#setWanted = setWanted
    this.#reportWhetherWanted()
  }

  /** Whether the user's logger, an HTTP client or `NODE_DEBUG` would receive a line of this level. */
  isWanted(level: LogLevel): boolean {
    return this.#followers.size > 0 || debug.enabled || this.#logger[level] !== undefined
  }

  #reportWhetherWanted(): void {
    this.#setWanted(LEVELS.some((level) => this.isWanted(level as LogLevel)))
  }

  /** Calls `follower` with each future line, until the returned function is called. */
  follow(follower: LogFollower): () => void {
    this.#followers.add(follower)
    this.#reportWhetherWanted()
    return () => {
      if (this.#followers.delete(follower)) this.#reportWhetherWanted()
    }
  }

  /**
   * Writes one line. If the user's logger throws, the error becomes an uncaught exception and the caller
   * continues.
   */
  write(level: LogLevel, fields: object, message: string): void {
    if (debug.enabled)
      debug(
        '%s',
        plain(format('%s %s %j', level, message, withErrorsAsMessages({ ...this.#identity, ...fields }))),
      )
    for (const follower of this.#followers) {
      follower({ at: epochMs(), level, message, fields: withErrorsAsMessages(fields) })
    }
    try {
      // Escape control characters, because the message can quote another member's payload, and log formatters
      // print it verbatim.
      this.#logger[level]?.(this.#toPinoFields(fields), plain(message))
    } catch (error) {
      throwLater(error)
    }
  }

  /** Adapts log fields to pino, which serializes an error only under `err`. */
  #toPinoFields(fields: { error?: unknown }): object {
    const { error, ...others } = fields
    return { ...this.#identity, ...others, ...('error' in fields ? { err: error } : {}) }
  }

  /** Prints a serious problem to stderr if there is no logger, because it would otherwise go unnoticed. */
  alarm(message: string, remedy: string): void {
    if (this.#hasLogger || debug.enabled) return
    const line = `hearsay: ${this.#identity.self}: ${message}. ${remedy}`
    // Names come from other members, so replace control characters that could forge a log line.
    printToStderr(`${plain(line.replaceAll(/\p{Cc}/gu, ' '))}\n`)
  }

  /** Warns of an unsafe setting: in the log, or on stderr if there is no logger. */
  advise(fields: object, message: string, remedy: string): void {
    this.write('warn', { ...fields, remedy }, message)
    this.alarm(message, remedy)
  }
}

const ignore = (): void => {}
let pendingStderrWrites = 0

/** Writes to stderr and ignores write errors. A closed pipe would otherwise crash the process. */
function printToStderr(text: string): void {
  const { stderr } = process
  if (pendingStderrWrites++ === 0) stderr.on('error', ignore)
  stderr.write(text, () => {
    setImmediate(() => {
      if (--pendingStderrWrites === 0) stderr.off('error', ignore)
    })
  })
}

/** Replaces errors in the fields by their messages, because JSON serializes an error as `{}`. */
export function withErrorsAsMessages(fields: object): object {
  const shown = Object.entries(fields).map(([name, value]) => {
    return [name, value instanceof Error ? value.message : value]
  })
  return Object.fromEntries(shown)
}
