// The names under which the addon knows locks.

/** Internal namespace prefix of the locks that `state.update` takes. The state key follows. */
export const UPDATE_SPACE = '\0update'

/** Internal namespace prefix of the locks under which claims are decided. */
export const CLAIM_SPACE = 'hearsay/claims'

/** Prefixes the length of the namespace, so that lock names of different namespaces cannot collide. */
export const fullLockName = (space: string, key: string): string => `${space.length}\0${space}${key}`

/** The full name of the lock under which `state.update` changes a key. */
export const stateKeyLockName = (key: string): string => fullLockName(UPDATE_SPACE + key, 'update')

/** Reverses {@link fullLockName}. */
export function splitLockName(full: string): { space: string; key: string } {
  const start = full.indexOf('\0') + 1
  const end = start + Number.parseInt(full, 10)
  return { space: full.slice(start, end), key: full.slice(end) }
}
