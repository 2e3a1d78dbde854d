// Texts of the health problems about storage limits. Their remedy depends on whether values or tombstones
// fill the store.
import type { Finding } from '../addon/reader.ts'

/**
 * Message and remedy of the health problem `store-filling`, which warns that the store is nearing a limit.
 */
export function storeFillingText({ detail, facts }: Finding): [message: string, remedy: string] {
  const { max = 1, used = 0, byTombstones = 0, fullInMs } = facts
  const level = `the store is at ${Math.floor((100 * used) / max)}% of \`${detail}\` (${used} of ${max}, including ${byTombstones} for deleted and expired keys)`
  const forecast =
    fullInMs === undefined ? '' : `; at this rate it will be full within ${Math.ceil(fullInMs / 3_600_000)} h`
  const raise = `raise \`${detail}\` on all members, to the same value.`
  if (fullInMs !== undefined || byTombstones > used / 2) {
    const shorten = '`set` short-lived keys with `ttlMs` in a namespace that has `shortTombstones: true`'
    return [
      level + forecast,
      `A deleted or expired key leaves a tombstone for a day. Either ${shorten}, or ${raise}`,
    ]
  }
  const frees =
    detail === 'limits.entriesMax' ? 'frees their entries a day later' : 'frees their values immediately'
  return [level, `Delete keys, which ${frees}, or ${raise}`]
}

/**
 * The first sentence of the remedy for `quota-reached`, the problem that a namespace's quota rejects writes.
 */
export function quotaRemedy({ facts }: Finding): string {
  const { tombstoneBytes = 0, bytesMax = Number.POSITIVE_INFINITY } = facts
  return tombstoneBytes > bytesMax / 2
    ? 'Tombstones of deleted and expired keys take most of `bytesMax`: wait until they expire, or raise the `quota` on all members.'
    : 'Delete keys of the namespace, or raise its `quota` on all members.'
}
