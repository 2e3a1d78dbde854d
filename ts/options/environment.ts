import { distance } from '../common/check.ts'
import { HearsayError, messageOf } from '../common/errors.ts'
import { reasonOf } from '../common/reasons.ts'
import type { ClusterOptions } from './options.ts'

/**
 * Reads an environment variable and trims it, because secrets and `.env` files often add a newline. Undefined
 * if it is unset or empty.
 */
export const variable = (name: string, env: NodeJS.ProcessEnv = process.env): string | undefined =>
  env[name]?.trim() || undefined

/** The script of package.json that `node --run` or a package manager has started this process for; empty if none. */
export const packageScriptName = (): string =>
  process.env.NODE_RUN_SCRIPT_NAME ?? process.env.npm_lifecycle_event ?? ''

const list = (text: string | undefined): string[] =>
  (text ?? '').split(/[\s,]+/).filter((part) => part !== '')

/** Parses a number. Other text stays as it is, so that `Cluster.start` shows it in its error. */
const numeric = (text: string): number => (Number.isNaN(Number(text)) ? text : Number(text)) as number

const SIZE_VARIABLES = ['HEARSAY_BOOTSTRAP_EXPECT', 'HEARSAY_DEPLOYMENT_SIZE'] as const
const OPTION_VARIABLES = [
  'HEARSAY_SEEDS',
  'HEARSAY_KEYS',
  'HEARSAY_BIND',
  'HEARSAY_ADVERTISE',
  'HEARSAY_CLUSTER',
  'HEARSAY_NAME',
  ...SIZE_VARIABLES,
] as const

/** In a name up to this length, two edits can give an unrelated word, such as HOME for NAME. */
const SHORT_NAME_LENGTH_MAX = 'HEARSAY_SEEDS'.length

const sortLetters = (name: string): string => [...name.toUpperCase()].sort().join('')

/** Whether `name` differs from `known` only in case, by one edit or swap, or by two edits of a long name. */
function isNearMiss(name: string, known: string): boolean {
  if (Math.abs(name.length - known.length) > 2) return false
  const allowsTwo = known.length > SHORT_NAME_LENGTH_MAX || sortLetters(name) === sortLetters(known)
  return distance(name, known) <= (allowsTwo ? 2 : 1)
}

/** The safe step comes first, because a key or label that is added in a rolling update splits the cluster. */
function misspellingRemedy(misspelled: string, known: string): string {
  const rename = 'because a member with one cannot join it. Otherwise rename the variable'
  if (known === 'HEARSAY_KEYS')
    return `If the cluster already runs without a key, unset ${misspelled} and set HEARSAY_KEYS=none, ${rename}`
  if (known === 'HEARSAY_CLUSTER')
    return `If the cluster already runs without a label, unset ${misspelled}, ${rename}`
  return 'Unset the variable to keep running without its value, or rename it'
}

/** Throws if a variable is set whose name is a near miss of an unset one, so that its value would be ignored. */
function rejectMisspelledVariable(env: NodeJS.ProcessEnv): void {
  const names = Object.keys(env).filter((name) => variable(name, env) !== undefined)
  // A standalone process ignores the other variables, so the application may use similar names for its own member.
  const read = configuresMember(env) ? OPTION_VARIABLES : ['HEARSAY_SEEDS', 'HEARSAY_BIND', ...SIZE_VARIABLES]
  for (const known of read.filter((name) => variable(name, env) === undefined)) {
    const misspelled = names.find((name) => isNearMiss(name, known))
    if (misspelled === undefined) continue
    const text = `${misspelled} is set, but hearsay reads ${known}, which is empty. ${misspellingRemedy(misspelled, known)}`
    throw new HearsayError('ERR_HEARSAY_OPTION', text)
  }
}

/** Throws if a variable says that this standalone process has peers, each of which would grant its own locks. */
function rejectMissingSeeds(env: NodeJS.ProcessEnv): void {
  for (const name of SIZE_VARIABLES) {
    if (Number(variable(name, env) ?? 1) <= 1) continue
    const text = `HEARSAY_SEEDS is empty, but ${name} is ${variable(name, env)}: each process would grant its own locks and claims. Set HEARSAY_SEEDS, or unset ${name} to run standalone`
    throw new HearsayError('ERR_HEARSAY_OPTION', text)
  }
}

/** Whether the environment configures a member, which takes seeds or a bind address. */
export const configuresMember = (env: NodeJS.ProcessEnv = process.env): boolean =>
  list(env.HEARSAY_SEEDS).length > 0 || variable('HEARSAY_BIND', env) !== undefined

/**
 * Reads cluster options from `HEARSAY_SEEDS`, `HEARSAY_KEYS`, `HEARSAY_BIND`, `HEARSAY_ADVERTISE`,
 * `HEARSAY_CLUSTER`, `HEARSAY_NAME`, `HEARSAY_BOOTSTRAP_EXPECT` and `HEARSAY_DEPLOYMENT_SIZE`. Returns
 * undefined if neither seeds nor a bind address are set.
 *
 * @throws `ERR_HEARSAY_OPTION` for a misspelled variable, or for a cluster size without seeds.
 */
export function environmentOptions(env: NodeJS.ProcessEnv = process.env): ClusterOptions | undefined {
  rejectMisspelledVariable(env)
  if (!configuresMember(env)) {
    rejectMissingSeeds(env)
    return undefined
  }
  const [seeds, keys] = [list(env.HEARSAY_SEEDS), list(env.HEARSAY_KEYS)]
  const [bind, advertise, cluster, name] = ['BIND', 'ADVERTISE', 'CLUSTER', 'NAME'].map((option) =>
    variable(`HEARSAY_${option}`, env),
  )
  const expected = variable('HEARSAY_BOOTSTRAP_EXPECT', env)
  const size = variable('HEARSAY_DEPLOYMENT_SIZE', env)
  return {
    seeds,
    ...(keys.length === 0 ? {} : { keys }),
    bind: bind ?? '0.0.0.0:7946',
    ...(advertise === undefined ? {} : { advertise }),
    ...(cluster === undefined ? {} : { cluster }),
    ...(name === undefined ? {} : { name }),
    ...(expected === undefined ? {} : { bootstrapExpect: numeric(expected) }),
    ...(size === undefined ? {} : { deploymentSize: numeric(size) }),
  }
}

/**
 * Rethrows the error of a start with {@link environmentOptions}, adding the name of the variable behind an
 * invalid option.
 */
export function nameVariable(error: unknown): never {
  const reason = reasonOf(error)
  if (reason?.is !== 'invalid-option') throw error
  const [option] =
    /^(?:seeds|keys|bind|advertise|cluster|name|bootstrapExpect|deploymentSize)\b/.exec(reason.path) ?? []
  if (option === undefined) throw error
  const name = option.replace(/[A-Z]/g, '_$&').toUpperCase()
  throw new HearsayError('ERR_HEARSAY_OPTION', `HEARSAY_${name}: ${messageOf(error)}`, {
    cause: error,
  })
}
