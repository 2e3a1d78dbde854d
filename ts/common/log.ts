import { debuglog, format } from 'node:util'
import { throwLater } from './errors.js'
import { plain } from './plain.js'
import { epochMs, setImmediate } from './timers.js'

/** A pino-compatible logger. Levels without a method are not logged. */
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

/** Levels of a log, least important first. */
export const LEVELS: readonly string[] = ['debug', 'info', 'warn', 'error']

/** One line of the log. */
export interface LogLine {
  /** Milliseconds since 1970. */
  readonly at: number
  readonly level: LogLevel
  readonly message: string
  readonly fields: object
}

/** `NODE_DEBUG=hearsay` prints the log to stderr. */
const debug = debuglog('hearsay')

type Follower = (line: LogLine) => void

/** Writes the log of one cluster to the user's logger, to stderr if `NODE_DEBUG` asks for it, and to those who follow it over HTTP. */
export class Log {
  readonly #logger: Logger
  readonly #hasLogger: boolean
  /** The member that writes the log, and its cluster. Every line has both. */
  readonly #about: { cluster: string; self: string }
  readonly #followers = new Set<Follower>()
  #setWanted: (wanted: boolean) => void = () => {}

  constructor(logger: Logger | undefined, common: { name: string; cluster: string }) {
    this.#logger = logger ?? {}
    this.#hasLogger = logger !== undefined
    this.#about = { cluster: common.cluster, self: common.name }
  }

  /** Calls `setWanted` now, and whenever somebody begins to read the log or nobody does any more. */
  onWanted(setWanted: (wanted: boolean) => void): void {
    this.#setWanted = setWanted
    this.#review()
  }

  /** Whether anybody gets lines of this level. */
  isWanted(level: LogLevel): boolean {
    return this.#followers.size > 0 || debug.enabled || this.#logger[level] !== undefined
  }

  #review(): void {
    this.#setWanted(LEVELS.some((level) => this.isWanted(level as LogLevel)))
  }

  /** Calls `follower` with each line from now on, until the returned function is called. */
  follow(follower: Follower): () => void {
    this.#followers.add(follower)
    this.#review()
    return () => {
      if (this.#followers.delete(follower)) this.#review()
    }
  }

  /** Writes one line. An error that the user's logger throws becomes an uncaught exception, so that the caller can go on. */
  write(level: LogLevel, fields: object, message: string): void {
    if (debug.enabled)
      debug('%s', plain(format('%s %s %j', level, message, withMessages({ ...this.#about, ...fields }))))
    for (const follower of this.#followers) {
      follower({ at: epochMs(), level, message, fields: withMessages(fields) })
    }
    try {
      // Messages of errors can quote another member's payload, and pretty printers do not escape them.
      this.#logger[level]?.(this.#forLogger(fields), plain(message))
    } catch (error) {
      throwLater(error)
    }
  }

  /**
   * The fields of a line as loggers take them: the whole of an error is only printed if it is called `err`, and `name` is the logger's own.
   * Loggers written for hearsay may read both under their other names, `error` and `name`, which no logger prints.
   */
  #forLogger(fields: { error?: unknown }): object {
    const { error, ...others } = fields
    const line = { ...this.#about, ...others, ...('error' in fields ? { err: error } : {}) }
    Object.defineProperty(line, 'name', { value: this.#about.self })
    return 'error' in fields ? Object.defineProperty(line, 'error', { value: error }) : line
  }

  /** Prints a problem that hinders this member to stderr, but only without a logger: nobody would hear of the problem otherwise. */
  alarm(message: string, remedy: string): void {
    if (this.#hasLogger || debug.enabled) return
    const line = `hearsay: ${this.#about.self}: ${message}. ${remedy}`
    // Names come from other members, and a line break in one must not begin a line of its own.
    print(`${plain(line.replaceAll(/\p{Cc}/gu, ' '))}\n`)
  }

  /** Warns of an unsafe setting: in the log, or on stderr if there is no logger. */
  advise(fields: object, message: string, remedy: string): void {
    this.write('warn', { ...fields, remedy }, message)
    this.alarm(message, remedy)
  }
}

const ignore = (): void => {}
let printing = 0

/** Writes to stderr. If nobody reads it any more, as after the end of a program behind a pipe, the error would otherwise end the process. */
function print(text: string): void {
  const { stderr } = process
  if (printing++ === 0) stderr.on('error', ignore)
  stderr.write(text, () => {
    setImmediate(() => {
      if (--printing === 0) stderr.off('error', ignore)
    })
  })
}

/** The fields with errors replaced by their messages, because JSON shows nothing of an error. */
export function withMessages(fields: object): object {
  const shown = Object.entries(fields).map(([name, value]) => {
    return [name, value instanceof Error ? value.message : value]
  })
  return Object.fromEntries(shown)
}
