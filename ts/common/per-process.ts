import { version } from './version.js'

/**
 * Returns one value for all copies of this version of hearsay in a thread. A framework can put a copy into each of its bundles, and load
 * them again after a hot reload.
 */
export function perProcess<T extends object>(name: string, make: () => T): T {
  const globals = globalThis as Record<symbol, T | undefined>
  const key = Symbol.for(`hearsay ${version()} ${name}`)
  globals[key] ??= make()
  return globals[key]
}
