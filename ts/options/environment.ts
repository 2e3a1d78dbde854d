import { codeOf, HearsayError, messageOf } from '../common/errors.js'
import type { ClusterOptions } from './options.js'

/** A variable without the white space around it, such as the line end of a secret or a `.env` file; undefined if nothing remains. */
export const variable = (name: string, env: NodeJS.ProcessEnv = process.env): string | undefined =>
  env[name]?.trim() || undefined

const list = (text: string | undefined): string[] =>
  (text ?? '').split(/[\s,]+/).filter((part) => part !== '')

/**
 * The options of a cluster that `HEARSAY_SEEDS`, `HEARSAY_KEYS`, `HEARSAY_BIND`, `HEARSAY_ADVERTISE`, `HEARSAY_CLUSTER` and
 * `HEARSAY_NAME` hold; undefined if there is neither a seed nor an address to bind. Without `HEARSAY_KEYS` the option `keys` is named and
 * undefined, so `health()` warns if others reach the member. `none` says that no encryption is wanted.
 */
export function environmentOptions(env: NodeJS.ProcessEnv = process.env): ClusterOptions | undefined {
  const [seeds, keys] = [list(env.HEARSAY_SEEDS), list(env.HEARSAY_KEYS)]
  const [bind, advertise, cluster, name] = ['BIND', 'ADVERTISE', 'CLUSTER', 'NAME'].map((option) =>
    variable(`HEARSAY_${option}`, env),
  )
  if (seeds.length === 0 && bind === undefined) return undefined
  return {
    seeds,
    ...(keys.join() === 'none' ? {} : { keys: keys.length === 0 ? undefined : keys }),
    bind: bind ?? '0.0.0.0:7946',
    ...(advertise === undefined ? {} : { advertise }),
    ...(cluster === undefined ? {} : { cluster }),
    ...(name === undefined ? {} : { name }),
  }
}

/** Rethrows the error of a start with {@link environmentOptions}. The error for a wrong option then names its variable. */
export function nameVariable(error: unknown): never {
  const [option] = /^(?:seeds|keys|bind|advertise|cluster|name)\b/.exec(messageOf(error)) ?? []
  if (option === undefined || codeOf(error) !== 'ERR_HEARSAY_OPTION') throw error
  throw new HearsayError('ERR_HEARSAY_OPTION', `HEARSAY_${option.toUpperCase()}: ${messageOf(error)}`, {
    cause: error,
  })
}
