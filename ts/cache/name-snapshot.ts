import { createHash } from 'node:crypto'

/** More groups make the digests longer. Fewer make each difference between two snapshots cost more names. */
const GROUP_COUNT = 64
/** Base64 characters in the digest of a group: 48 bits. */
const DIGEST_LENGTH = 8
/** Names of up to this total length fit in a datagram unpacked. */
const UNPACKED_LENGTH_MAX = 600

/** A set of names: `bits` marks those that the receiver's snapshot has, and `names` lists the rest. */
export interface PackedNames {
  names: readonly string[]
  bits?: string | undefined
}

/**
 * A snapshot of the members' names, with which a handshake reply lists its peers in one bit each. The reply
 * then fits in a datagram.
 *
 * Two snapshots differ while members join, so names are hashed into groups, and only equal groups use bits.
 */
export class NameSnapshot {
  /** The digests of all groups; undefined if the snapshot is too short to need packing. */
  readonly digests: string | undefined
  readonly #groups: string[][] = Array.from({ length: GROUP_COUNT }, () => [])

  constructor(names: Iterable<string>) {
    const sorted = [...names].sort()
    if (JSON.stringify(sorted).length <= UNPACKED_LENGTH_MAX) return
    for (const name of sorted) this.#groups[groupOf(name)]?.push(name)
    this.digests = this.#groups.map(digestOf).join('')
  }

  /**
   * Packs names for the member whose snapshot has `otherDigests`. Each group has one bit, which is set if both
   * snapshots agree on it, and in that case one more bit for each of its names.
   */
  pack(names: Iterable<string>, otherDigests: string | undefined): PackedNames {
    const { digests } = this
    if (digests === undefined || otherDigests === undefined) return { names: [...names] }
    const rest = new Set(names)
    const bits: boolean[] = []
    for (const [i, group] of this.#groups.entries()) {
      const at = i * DIGEST_LENGTH
      const isEqual = otherDigests.startsWith(digests.slice(at, at + DIGEST_LENGTH), at)
      bits.push(isEqual)
      if (isEqual) for (const name of group) bits.push(rest.delete(name))
    }
    const bytes = Buffer.alloc(Math.ceil(bits.length / 8))
    for (const [i, isSet] of bits.entries()) if (isSet) bytes[i >> 3] = (bytes[i >> 3] ?? 0) | (1 << (i & 7))
    return { names: [...rest], bits: bytes.toString('base64') }
  }

  /** Reverses `pack` of another snapshot, which was passed this one's digests. Throws if `bits` is malformed. */
  unpack({ names, bits }: PackedNames): readonly string[] {
    if (bits === undefined) return names
    const bytes = Buffer.from(bits, 'base64')
    let at = 0
    const nextBit = (): boolean => (bytes.readUInt8(at >> 3) & (1 << (at++ & 7))) !== 0
    return [...names, ...this.#groups.flatMap((group) => (nextBit() ? group.filter(nextBit) : []))]
  }
}

/** Uses FNV-1a, because every join can cause all names to be hashed again. */
function groupOf(name: string): number {
  let hash = 0x811c_9dc5
  for (let i = 0; i < name.length; i++) hash = Math.imul(hash ^ name.charCodeAt(i), 0x0100_0193)
  return ((hash ^ (hash >>> 16)) >>> 0) % GROUP_COUNT
}

function digestOf(group: readonly string[]): string {
  return createHash('sha256').update(JSON.stringify(group)).digest('base64').slice(0, DIGEST_LENGTH)
}
