import { createRequire } from 'node:module'

/**
 * Replaced by the build. It is undefined when the sources run directly, and `package.json` is read instead.
 */
declare const HEARSAY_VERSION: string | undefined

/** The version of this package. */
export function version(): string {
  if (typeof HEARSAY_VERSION !== 'undefined') return HEARSAY_VERSION
  return (createRequire(import.meta.url)('hearsay/package.json') as { version: string }).version
}
