import type { RingTable } from '../../native.ts'

const utf8 = new TextEncoder()
/** Scratch buffer for hashing keys, with a word view and a byte view. Longer keys get their own buffer. */
const keyWords = new Uint32Array(256)
const keyBytes = new Uint8Array(keyWords.buffer)

/**
 * The upper and lower 32 bits of the latest hash. {@link hash} writes them to these variables, because
 * returning two numbers would allocate.
 */
let high = 0
let low = 0

/** The final mix of MurmurHash3. */
function mix(h: number): number {
  let x = Math.imul(h ^ (h >>> 16), 0x85ebca6b)
  x = Math.imul(x ^ (x >>> 13), 0xc2b2ae35)
  return x ^ (x >>> 16)
}

/**
 * The first 64 bits of MurmurHash3_x86_128 with seed 0, as `key_hash` of the protocol crate computes them.
 * `words` holds `length` bytes, and then zeros up to a multiple of 16.
 */
function hash(words: Uint32Array, length: number): void {
  let [h1, h2, h3, h4] = [0, 0, 0, 0]
  for (let at = 0; at < length; at += 16) {
    const i = at >>> 2
    let a = Math.imul(words[i] as number, 0x239b961b)
    a = Math.imul((a << 15) | (a >>> 17), 0xab0e9789)
    let b = Math.imul(words[i + 1] as number, 0xab0e9789)
    b = Math.imul((b << 16) | (b >>> 16), 0x38b34ae5)
    let c = Math.imul(words[i + 2] as number, 0x38b34ae5)
    c = Math.imul((c << 17) | (c >>> 15), 0xa1e38b93)
    let d = Math.imul(words[i + 3] as number, 0xa1e38b93)
    d = Math.imul((d << 18) | (d >>> 14), 0x239b961b)
    h1 ^= a
    if (at + 16 > length) {
      h2 ^= b
      h3 ^= c
      h4 ^= d
      break
    }
    // Mix a 16-byte block into the four state words. Each word adds the next, as in the reference
    // implementation.
    h1 = (Math.imul(((h1 << 19) | (h1 >>> 13)) + h2, 5) + 0x561ccd1b) | 0
    h2 ^= b
    h2 = (Math.imul(((h2 << 17) | (h2 >>> 15)) + h3, 5) + 0x0bcaa747) | 0
    h3 ^= c
    h3 = (Math.imul(((h3 << 15) | (h3 >>> 17)) + h4, 5) + 0x96cd1c35) | 0
    h4 ^= d
    h4 = (Math.imul(((h4 << 13) | (h4 >>> 19)) + h1, 5) + 0x32ac3b17) | 0
  }
  h2 ^= length
  h3 ^= length
  h4 ^= length
  h1 = ((h1 ^ length) + h2 + h3 + h4) | 0
  const f1 = mix(h1)
  const f2 = mix((h2 + h1) | 0)
  const f3 = mix((h3 + h1) | 0)
  const f4 = mix((h4 + h1) | 0)
  high = (f1 + f2 + f3 + f4) >>> 0
  low = (f2 + high) >>> 0
}

/** Hashes a key's UTF-8 bytes into `high` and `low`. */
function hashKey(key: string): void {
  let [words, bytes] = [keyWords, keyBytes]
  let length = key.length
  if (length * 3 + 16 > bytes.length) {
    words = new Uint32Array((length * 3 + 19) >>> 2)
    bytes = new Uint8Array(words.buffer)
  }
  for (let i = 0; i < length; i++) {
    const code = key.charCodeAt(i)
    if (code > 127) {
      length = utf8.encodeInto(key, bytes).written
      break
    }
    bytes[i] = code
  }
  const padded = (length + 15) & ~15
  for (let i = length; i < padded; i++) bytes[i] = 0
  hash(words, length)
}

/**
 * Looks up the owners of keys in a copy of a ring's points. It is written in TypeScript, because a call into
 * the addon costs more than the lookup.
 */
export class RingLookup {
  readonly #table: RingTable
  /**
   * Right shift that turns the upper 32 bits of a hash into an index in `starts`, the table that says where
   * to begin the search on the ring.
   */
  readonly #shift: number

  constructor(table: RingTable) {
    this.#table = table
    this.#shift = 32 - Math.log2(table.starts.length)
  }

  /** The ring's points and their nodes. */
  get table(): RingTable {
    return this.#table
  }

  /** The node of the first ring point at or after the key's hash; undefined if the ring is empty. */
  owner(key: string): string | undefined {
    const { owners, names } = this.#table
    return owners.length === 0 ? undefined : names[owners[this.#firstPointIndex(key)] as number]
  }

  /** The first `n` distinct nodes on the ring at or after the key's hash. */
  owners(key: string, n: number): string[] {
    const { owners, names } = this.#table
    const found: string[] = []
    if (owners.length === 0) return found
    let at = this.#firstPointIndex(key)
    // Stop at the last node, or a small cluster would walk all points of its ring.
    const wanted = Math.min(n, names.length)
    for (let left = owners.length; left > 0 && found.length < wanted; left--) {
      const name = names[owners[at] as number] as string
      if (!found.includes(name)) found.push(name)
      if (++at === owners.length) at = 0
    }
    return found
  }

  /**
   * For each key, the index of the first point at or after its hash, and its rank: the lower 32 bits of the
   * hash, which are unrelated to its position on the ring.
   */
  locate(keys: readonly string[]): { points: Uint32Array; ranks: Uint32Array } {
    const [points, ranks] = [new Uint32Array(keys.length), new Uint32Array(keys.length)]
    for (let i = 0; i < keys.length; i++) {
      points[i] = this.#firstPointIndex(keys[i] as string)
      ranks[i] = low
    }
    return { points, ranks }
  }

  /** Each node's share of the hash space, from 0 to 1, sorted by name. */
  shares(): [name: string, share: number][] {
    const { high: points, owners, names } = this.#table
    const shares = new Map<string, number>()
    // A point owns the arc that ends at it. The upper 32 bits are precise enough.
    let previous = (points.at(-1) ?? 0) - 2 ** 32
    for (const [at, point] of points.entries()) {
      const name = names[owners[at] as number] as string
      shares.set(name, (shares.get(name) ?? 0) + (point - previous) / 2 ** 32)
      previous = point
    }
    return [...shares].sort(([a], [b]) => (a < b ? -1 : 1))
  }

  /** Index of the first point at or after the key's hash. */
  #firstPointIndex(key: string): number {
    hashKey(key)
    const { high: upper, low: lower, starts } = this.#table
    const { length } = upper
    let at = starts[high >>> this.#shift] as number
    while (at < length) {
      const point = upper[at] as number
      if (point > high || (point === high && (lower[at] as number) >= low)) return at
      at++
    }
    return 0
  }
}
