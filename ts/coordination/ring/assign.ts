// Consistent hashing with bounded loads (Mirrokni, Thorup and Zadimoghaddam 2018), at the tightest bound.
//
// Members of different releases must compute the same result. Test vectors therefore fix the order of the
// keys, the number of rounds and the rounding of the quotas.
import { wrongArgument } from '../../common/check.ts'
import { HearsayError } from '../../common/errors.ts'
import { Quotas } from './quotas.ts'
import type { RingLookup } from './table.ts'

/** The most keys that one call reads, including duplicates. It must not exceed {@link INDEX_RANGE}. */
const KEYS_MAX = 2_000_000

/** A double has room for an index below this number beside a rank of 32 bits. */
const INDEX_RANGE = 2 ** 21

/**
 * How many points a key is offered to in step with the other keys. Keys that stay near their hash move less
 * when members change, but more rounds gain nothing measurable. Without a limit, keys with similar hashes
 * would each visit every point.
 */
const ROUNDS = 8

/** Copies the argument of `assign` into an array. Throws `ERR_HEARSAY_ARGUMENT` if it is invalid. */
export function readKeys(keys: Iterable<string>): string[] {
  // A string is iterable too, and would be read as its characters.
  if (typeof keys === 'string' || keys instanceof String || typeof keys?.[Symbol.iterator] !== 'function')
    throw wrongArgument('keys', 'an array or another iterable of strings', keys)
  const list: string[] = []
  for (const key of keys) {
    if (typeof key !== 'string') throw wrongArgument(`keys[${list.length}]`, 'a string', key)
    if (list.length === KEYS_MAX) {
      const text = `assign takes at most ${KEYS_MAX} keys, including duplicates. For more keys, use owner`
      throw new HearsayError('ERR_HEARSAY_ARGUMENT', text)
    }
    list.push(key)
  }
  return list
}

/**
 * Maps each distinct key to a node, so that each node has its share by weight, rounded up or down. Takes one
 * sort of the keys, and about one pass over the ring's points at most.
 */
export function assignKeys(
  keys: readonly string[],
  lookup: RingLookup,
  weights: ReadonlyMap<string, number>,
): Map<string, string> {
  const assigned = new Map<string, string>()
  const { owners, names } = lookup.table
  if (owners.length === 0) return assigned
  const { points, ranks } = lookup.locate(keys)
  const order = distinctByRank(keys, ranks)
  const quotas = new Quotas(order.length, names, weights)
  const ordered = new Array<string>(order.length)
  const keyPoints = new Uint32Array(order.length)
  // These reads miss the cache in a long list. In a loop of their own, the CPU overlaps them.
  for (let i = 0; i < order.length; i++) {
    ordered[i] = keys[order[i] as number] as string
    keyPoints[i] = points[order[i] as number] as number
  }
  const unplaced = placeInRounds(keyPoints, owners, quotas)
  placeOneByOne(unplaced, keyPoints, owners, quotas)
  for (let i = 0; i < order.length; i++) {
    const node = owners[keyPoints[i] as number] as number
    assigned.set(ordered[i] as string, names[node] as string)
  }
  return assigned
}

/**
 * The indexes of the distinct keys, sorted by rank and then by key. Sorting numbers is several times faster
 * than sorting strings.
 */
function distinctByRank(keys: readonly string[], ranks: Uint32Array): Uint32Array {
  // Each number has a key's rank in its high bits, and its index in the low bits.
  const packed = new Float64Array(keys.length)
  for (let index = 0; index < keys.length; index++)
    packed[index] = (ranks[index] as number) * INDEX_RANGE + index
  packed.sort()
  const order = new Uint32Array(keys.length)
  let count = 0
  for (let start = 0, end = 0; start < packed.length; start = end) {
    const base = Math.floor((packed[start] as number) / INDEX_RANGE) * INDEX_RANGE
    while (end < packed.length && (packed[end] as number) < base + INDEX_RANGE) end++
    if (end - start === 1) {
      order[count++] = (packed[start] as number) - base
      continue
    }
    // These keys share a rank: they are duplicates, or their hashes collide.
    const tied = new Map<string, number>()
    for (let at = start; at < end; at++) {
      const index = (packed[at] as number) - base
      tied.set(keys[index] as string, index)
    }
    for (const key of [...tied.keys()].sort()) order[count++] = tied.get(key) as number
  }
  return order.subarray(0, count)
}

/**
 * Offers every key to the node of its point, then the rejected keys to the node of the next point, and so on.
 * Advances `keyPoints`, and returns the positions in it of the keys that no node has accepted.
 */
function placeInRounds(keyPoints: Uint32Array, owners: Uint32Array, quotas: Quotas): Uint32Array {
  const waiting = new Uint32Array(keyPoints.length)
  for (let key = 0; key < waiting.length; key++) waiting[key] = key
  let count = waiting.length
  for (let round = 0; round < ROUNDS; round++) {
    let rejected = 0
    for (let i = 0; i < count; i++) {
      const key = waiting[i] as number
      const point = keyPoints[key] as number
      const node = owners[point] as number
      if (quotas.isFull(node)) {
        keyPoints[key] = (point + 1) % owners.length
        waiting[rejected++] = key
      } else {
        quotas.take(node)
      }
    }
    count = rejected
  }
  return waiting.subarray(0, count)
}

/** Advances the point of each unplaced key to the next node that is not full, and places the key there. */
function placeOneByOne(
  unplaced: Uint32Array,
  keyPoints: Uint32Array,
  owners: Uint32Array,
  quotas: Quotas,
): void {
  // For each point of a full node, how many of the points after it are known to belong to full nodes too.
  const skips = new Uint32Array(owners.length)
  const after = (point: number): number => (point + 1 + (skips[point] as number)) % owners.length
  for (const key of unplaced) {
    const start = keyPoints[key] as number
    let found = start
    while (quotas.isFull(owners[found] as number)) found = after(found)
    // Path compression: later keys jump over the points that this key has visited.
    for (let point = start; point !== found;) {
      const next = after(point)
      skips[point] = (found - point - 1 + owners.length) % owners.length
      point = next
    }
    keyPoints[key] = found
    quotas.take(owners[found] as number)
  }
}
