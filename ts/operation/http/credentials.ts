// Decides where the HTTP API needs a credential, and rejects options that provide none.
import { HearsayError } from '../../common/errors.ts'
import { internalsOf, keyringOf } from '../../internals.ts'
import { type AccessOptions, isLoopbackHost, isUnprotected } from './access.ts'

/** The minimum length of a required token, because nothing limits how fast a caller can guess. */
export const TOKEN_LENGTH_MIN = 16
export const TOKEN_REMEDY = 'Generate a token with `openssl rand -hex 16`'

const TOKEN_OPTIONS = ['token', 'readToken'] as const

/**
 * Returns why a server on `host` must authenticate its callers. Undefined if only local processes can reach
 * it, which could also join a cluster without keys.
 */
export function findExposure(host: string, hasKeys: boolean): string | undefined {
  if (!isLoopbackHost(host)) return `other machines can reach ${host}`
  return hasKeys ? 'this member has keys, which any local user could bypass over HTTP' : undefined
}

const findShortTokens = (options: AccessOptions): string[] =>
  TOKEN_OPTIONS.filter((name) => (options[name]?.length ?? TOKEN_LENGTH_MIN) < TOKEN_LENGTH_MIN)

function requireCredential(options: AccessOptions, exposure: string, alternative: string): void {
  if (isUnprotected(options)) {
    const remedy = `${TOKEN_REMEDY}, set it as the option token, and give it to the hearsay command as HEARSAY_TOKEN`
    throw new HearsayError('ERR_HEARSAY_OPTION', `token is needed: ${exposure}. ${remedy}. ${alternative}`)
  }
  const [short] = findShortTokens(options)
  if (short === undefined) return
  const text = `${short} must have at least ${TOKEN_LENGTH_MIN} characters: ${exposure}`
  throw new HearsayError('ERR_HEARSAY_OPTION', `${text}. ${TOKEN_REMEDY}`)
}

/** Throws `ERR_HEARSAY_OPTION` unless the options of `requestHandler` authenticate its callers. */
export function checkHandlerCredentials(options: AccessOptions): void {
  requireCredential(
    options,
    'requestHandler cannot distinguish local callers from the callers of a proxy',
    'If your own middleware authenticates every caller, set authorize: () => true instead',
  )
}

/**
 * Throws `ERR_HEARSAY_OPTION` if `listen` needs a credential and has none. Where it needs none, a short or
 * unset token only causes a warning, so that a program for production also runs in local development.
 */
export function checkServerCredentials(
  cluster: object,
  host: string,
  options: AccessOptions,
  unchecked: AccessOptions,
): void {
  const exposure = findExposure(host, keyringOf(cluster).keys.length > 0)
  if (exposure !== undefined) {
    requireCredential(options, exposure, 'For only probes, metrics and the live page, set readToken instead')
    return
  }
  const { log } = internalsOf(cluster)
  for (const option of findShortTokens(options))
    log?.advise({ option }, `an HTTP token has fewer than ${TOKEN_LENGTH_MIN} characters`, TOKEN_REMEDY)
  const unset = [...TOKEN_OPTIONS, 'authorize'].find((name) => name in unchecked)
  if (unset === undefined || !isUnprotected(options)) return
  const message = 'the credential of listen is undefined, so every local process has full access'
  log?.advise({ option: unset }, message, 'Set it before you put a proxy in front of this server.')
}
