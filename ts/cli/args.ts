import { closestName, distance } from '../common/check.ts'

/** The command line is invalid. The exit code is 2, and the output points to the help. */
export class UsageError extends Error {}

/**
 * Returns a hint such as `; did you mean 'members'?` if `name` looks like a typo of a known name, and
 * otherwise an empty string.
 */
export function didYouMean(name: string, known: readonly string[], before = ''): string {
  const near = closestName(name, known)
  const typo = near !== '' && (distance(name, near) <= Math.max(1, near.length / 3) || near.startsWith(name))
  return typo ? `; did you mean '${before}${near}'?` : ''
}

/** The command ran but did not succeed, for example because the member is unhealthy. The exit code is 1. */
export class CommandFailed extends Error {}

/** The parsed command-line options, by name. */
export class Args {
  readonly #values: Readonly<Record<string, unknown>>

  constructor(values: Readonly<Record<string, unknown>>) {
    this.#values = values
  }

  text(name: string): string | undefined {
    const value = this.#values[name]
    return typeof value === 'string' ? value : undefined
  }

  texts(name: string): string[] {
    const value = this.#values[name]
    return Array.isArray(value) ? value.map(String) : []
  }

  flag(name: string): boolean {
    return this.#values[name] === true
  }

  /** Parses the option `name` as a number in `min..max`. Returns `fallback` if the option is missing. */
  number(name: string, fallback: number, min: number, max: number): number {
    const text = this.text(name)
    if (text === undefined) return fallback
    const value = text.trim() === '' ? Number.NaN : Number(text)
    if (value >= min && value <= max) return value
    throw new UsageError(`--${name} must be a number in ${min}..${max}, got '${text}'`)
  }

  /** Parses the option `name` as an integer in `min..max`. Returns `fallback` if the option is missing. */
  whole(name: string, fallback: number, min: number, max: number): number {
    const value = this.number(name, fallback, min, max)
    if (Number.isInteger(value)) return value
    throw new UsageError(`--${name} must be a whole number, got '${value}'`)
  }

  /** Values of the form KEY=VALUE of an option that may be repeated, such as `--tag`. */
  pairs(name: string): [string, string][] {
    return this.texts(name).map((pair) => {
      const at = pair.indexOf('=')
      if (at < 1) throw new UsageError(`--${name} must be KEY=VALUE, got '${pair}'`)
      return [pair.slice(0, at), pair.slice(at + 1)]
    })
  }
}

/** The names that occur with different values, so that all but one of the values would have no effect. */
export function namesWithSeveralValues(pairs: readonly (readonly [string, string])[]): string[] {
  const last = new Map(pairs)
  const overridden = pairs.filter(([name, value]) => last.get(name) !== value)
  return [...new Set(overridden.map(([name]) => name))]
}

/** An address as `host` and `port`, from an option of the form HOST:PORT. */
export interface Address {
  readonly host: string
  readonly port: number
}

/** Reads the value of an option of the form HOST:PORT. */
export function parseAddress(text: string, option: string): Address {
  const [, host, port] = /^(.+):(\d{1,5})$/.exec(text) ?? []
  if (host !== undefined && Number(port) <= 65_535) {
    return { host: host.replace(/^\[(.*)\]$/, '$1'), port: Number(port) }
  }
  throw new UsageError(`--${option} must be HOST:PORT, got '${text}'`)
}

/** The duration units, in milliseconds. */
const MS_PER_UNIT: Readonly<Record<string, number>> = { ms: 1, s: 1e3, m: 6e4, h: 3.6e6, d: 8.64e7 }

/** Formats a duration in the largest unit that needs no fraction, such as `10m`. */
function formatDuration(ms: number): string {
  const [unit, size] = Object.entries(MS_PER_UNIT).findLast(([, size]) => ms > 0 && ms % size === 0) ?? [
    'ms',
    1,
  ]
  return `${ms / size}${unit}`
}

/**
 * Parses a duration such as `500ms`, `30s`, `5m`, `12h` or `7d` to milliseconds in `min..max`. A number
 * without a unit means seconds.
 */
export function parseDuration(text: string, option: string, min: number, max: number): number {
  const [, number, unit = 's'] = /^(\d+(?:\.\d+)?)(ms|s|m|h|d)?$/.exec(text) ?? []
  if (number === undefined)
    throw new UsageError(`--${option} must be a duration such as 500ms, 30s, 5m, 12h or 7d, got '${text}'`)
  const ms = Math.round(Number(number) * (MS_PER_UNIT[unit] ?? 1))
  if (ms >= min && ms <= max) return ms
  throw new UsageError(
    `--${option} must be a duration in ${formatDuration(min)}..${formatDuration(max)}, got '${text}'`,
  )
}

/** Formats an address as HOST:PORT, with brackets around an IPv6 host. */
export const formatAddress = ({ host, port }: Address): string =>
  host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`

/** Converts `--tag` to query parameters. */
export const tagQueryParameters = (args: Args): [string, string][] =>
  args.pairs('tag').map(([key, value]) => ['tag', `${key}=${value}`])
