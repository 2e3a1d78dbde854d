// Lists and counts state keys without blocking the event loop or copying the whole state.
import { nativeOf } from '../../addon/natives.ts'
import { readKeys } from '../../addon/packed.ts'
import { HearsayError } from '../../common/errors.ts'
import { nextTurn, performance } from '../../common/timers.ts'
import { SPACES } from '../../state/watchers.ts'
import type { OperatedCluster } from '../operated.ts'

/** How long a scan runs before it yields to the event loop. */
const TIME_SLICE_MS = 5
/**
 * A key count is cached only if it is at least this large. Recounting fewer keys is as cheap as listing one
 * page.
 */
const CACHED_COUNT_MIN = 10_000
/**
 * How long the later pages of a key listing reuse the first page's key count, even if the state has changed.
 */
const COUNT_TTL_MS = 60_000
/** Maximum prefixes per cluster whose count is cached. */
const CACHED_PREFIXES_MAX = 64

/**
 * The keys that start with `prefix` in one namespace. `space` is the namespace's key prefix, or empty for
 * `cluster.state`.
 */
export interface KeyRange {
  readonly space: string
  readonly prefix: string
}

/** Yields the keys of a range that sort after `after`, in ordered batches. */
async function* scanKeys(
  cluster: OperatedCluster,
  { space, prefix }: KeyRange,
  after: string | null,
): AsyncGenerator<string[]> {
  // Refuse to list the internal keys of namespaces through `cluster.state`: they contain secrets such as
  // session IDs.
  if (space === '' && prefix.startsWith(SPACES)) {
    throw new HearsayError(
      'ERR_HEARSAY_KEY',
      'keys that begin with U+10FFFF U+10FFFF hearsay/ are reserved for namespaces',
    )
  }
  const native = nativeOf(cluster)
  let last = after === null ? undefined : Buffer.from(space + after)
  let pauseAt = performance.now() + TIME_SLICE_MS
  for (;;) {
    const found = readKeys(native.scan(space + prefix, last, false))
    const next = Buffer.from(found.at(-1) ?? '')
    // A key that is not valid UTF-8 changes when it is decoded and encoded again. Stop if the cursor then
    // fails to advance, because the scan would loop forever.
    if (found.length === 0 || (last !== undefined && Buffer.compare(next, last) <= 0)) return
    yield space === '' ? found : found.map((key) => key.slice(space.length))
    last = next
    if (performance.now() < pauseAt) continue
    await nextTurn()
    pauseAt = performance.now() + TIME_SLICE_MS
  }
}

/**
 * Returns up to `count` keys that sort after `after`. Throws `ERR_HEARSAY_KEY` for the reserved namespace
 * prefix.
 */
export async function keysAfter(
  cluster: OperatedCluster,
  range: KeyRange,
  after: string | null,
  count: number,
): Promise<string[]> {
  const keys: string[] = []
  for await (const found of scanKeys(cluster, range, after)) {
    for (const key of found) keys.push(key)
    if (keys.length >= count) break
  }
  return keys.slice(0, count)
}

interface CachedKeyCount {
  readonly size: number
  readonly at: number
  /** A fingerprint of the state at the time of counting. If it still matches, the count is current. */
  readonly state: string
}

const countCacheByCluster = new WeakMap<object, Map<string, CachedKeyCount>>()

/**
 * Counts the keys of a range, up to `max`. `continues` is true for the later pages of a listing, which may
 * reuse a cached count even if the state has changed.
 */
export async function countKeys(
  cluster: OperatedCluster,
  range: KeyRange,
  max: number,
  continues: boolean,
): Promise<number> {
  const cached = countCacheByCluster.getOrInsertComputed(cluster, () => new Map<string, CachedKeyCount>())
  // The Merkle root alone is not a sufficient fingerprint: a dead member's ephemeral keys disappear before
  // the root changes.
  const state = `${cluster.root()} ${cluster.state.size}`
  const at = performance.now()
  // Include the length of the namespace prefix, so that a key prefix that looks like a namespace gets a
  // different cache entry.
  const id = `${range.space.length} ${range.space}${range.prefix}`
  const known = cached.get(id)
  if (known !== undefined && at - known.at < COUNT_TTL_MS && (continues || known.state === state)) {
    return Math.min(known.size, max)
  }
  cached.delete(id)
  let size = 0
  for await (const found of scanKeys(cluster, range, null)) {
    size += found.length
    if (size >= max) return max
  }
  if (size >= CACHED_COUNT_MIN) cached.set(id, { size, at, state })
  for (const oldest of cached.keys()) if (cached.size > CACHED_PREFIXES_MAX) cached.delete(oldest)
  return size
}
