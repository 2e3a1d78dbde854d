import { createRequire } from 'node:module'

/**
 * The package version, which the build substitutes. It is undefined only when the sources run, in a clone,
 * where the package always has its plain name.
 */
declare const HEARSAY_VERSION: string | undefined

/** The version of this package. */
export function version(): string {
  return typeof HEARSAY_VERSION === 'undefined'
    ? (createRequire(import.meta.url)('hearsay/package.json') as { version: string }).version
    : HEARSAY_VERSION
}
