import { warnOnce } from '../common/check.js'
import { codeOf, HearsayError, messageOf } from '../common/errors.js'
import type { ClusterOptions } from './options.js'

/**
 * Reads an environment variable and trims it, because secrets and `.env` files often add a newline. Undefined
 * if it is unset or empty.
 */
export const variable = (name: string, env: NodeJS.ProcessEnv = process.env): string | undefined =>
  env[name]?.trim() || undefined

const list = (text: string | undefined): string[] =>
  (text ?? '').split(/[\s,]+/).filter((part) => part !== '')

/** Parses a number. Other text stays as it is, so that `Cluster.start` shows it in its error. */
const numeric = (text: string): number => (Number.isNaN(Number(text)) ? text : Number(text)) as number

/**
 * Reads cluster options from `HEARSAY_SEEDS`, `HEARSAY_KEYS`, `HEARSAY_BIND`, `HEARSAY_ADVERTISE`,
 * `HEARSAY_CLUSTER`, `HEARSAY_NAME`, `HEARSAY_BOOTSTRAP_EXPECT` and `HEARSAY_DEPLOYMENT_SIZE`. Returns
 * undefined if neither seeds nor a bind address are set.
 */
export function environmentOptions(env: NodeJS.ProcessEnv = process.env): ClusterOptions | undefined {
  const [seeds, keys] = [list(env.HEARSAY_SEEDS), list(env.HEARSAY_KEYS)]
  const [bind, advertise, cluster, name] = ['BIND', 'ADVERTISE', 'CLUSTER', 'NAME'].map((option) =>
    variable(`HEARSAY_${option}`, env),
  )
  const expected = variable('HEARSAY_BOOTSTRAP_EXPECT', env)
  const size = variable('HEARSAY_DEPLOYMENT_SIZE', env)
  if (seeds.length === 0 && bind === undefined) {
    const text = `HEARSAY_BOOTSTRAP_EXPECT is ignored, because HEARSAY_SEEDS is empty: this process runs standalone, and grants its own locks. Set HEARSAY_SEEDS`
    if (expected !== undefined && expected !== '1') warnOnce('HEARSAY_BOOTSTRAP_EXPECT', () => text)
    return undefined
  }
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
  const [option] =
    /^(?:seeds|keys|bind|advertise|cluster|name|bootstrapExpect|deploymentSize)\b/.exec(messageOf(error)) ??
    []
  if (option === undefined || codeOf(error) !== 'ERR_HEARSAY_OPTION') throw error
  const name = option.replace(/[A-Z]/g, '_$&').toUpperCase()
  throw new HearsayError('ERR_HEARSAY_OPTION', `HEARSAY_${name}: ${messageOf(error)}`, {
    cause: error,
  })
}
