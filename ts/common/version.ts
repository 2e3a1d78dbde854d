import { createRequire } from 'node:module'

/**
 * The package version, which the build substitutes. When the sources run directly it is undefined, and the
 * version is read from `package.json`.
 */
declare const HEARSAY_VERSION: string | undefined

/** The version of this package. */
export function version(): string {
  return typeof HEARSAY_VERSION === 'undefined'
    ? (createRequire(import.meta.url)('../../package.json') as { version: string }).version
    : HEARSAY_VERSION
}
