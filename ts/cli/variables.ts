// The environment variables of the command line.
import { variable } from '../options/environment.ts'
import { type Args, UsageError } from './args.ts'

/**
 * Returns the address of the member's HTTP API: from `--http`, else from `HEARSAY_HTTP`, else the default.
 */
export const httpAddress = (args: Args): string =>
  args.text('http') ?? variable('HEARSAY_HTTP') ?? '127.0.0.1:7947'

/**
 * Reads a token from an environment variable; undefined if it is unset. Errors name the variable and never
 * show the token.
 */
export function readTokenVariable(name: 'HEARSAY_TOKEN' | 'HEARSAY_READ_TOKEN'): string | undefined {
  // Reject a token of only white space instead of treating it as unset, because the agent would then serve
  // without authentication.
  if (!process.env[name]) return undefined
  const token = variable(name) ?? ''
  if (/^[\x21-\x7e]{1,1024}$/.test(token)) return token
  throw new UsageError(`${name} must be 1..1024 visible ASCII characters without spaces`)
}

/**
 * Environment variables that the integrations or the examples read, but the command line ignores. Each maps
 * to the flag to use instead.
 */
const FLAG_BY_VARIABLE: Readonly<Record<string, string>> = {
  HEARSAY_KEYS: 'keys-file',
  HEARSAY_KEY: 'keys-file',
  HEARSAY_SEEDS: 'join',
  HEARSAY_CLUSTER: 'cluster',
  HEARSAY_BIND: 'bind',
  HEARSAY_ADVERTISE: 'advertise',
  HEARSAY_NAME: 'name',
  HEARSAY_BOOTSTRAP_EXPECT: 'bootstrap-expect',
  HEARSAY_DEPLOYMENT_SIZE: 'deployment-size',
}

/** The variables that are set but ignored, and whose equivalent flag was not passed. */
export function ignoredVariables(args: Args): { variable: string; flag: string }[] {
  return Object.entries(FLAG_BY_VARIABLE)
    .filter(
      ([name, flag]) => variable(name) !== undefined && !(flag === 'keys-file' && variable(name) === 'none'),
    )
    .filter(([, flag]) => args.text(flag) === undefined && args.texts(flag).length === 0)
    .map(([name, flag]) => ({ variable: name, flag: `--${flag}` }))
}
