import { types } from 'node:util'
import { checkKey, wrongArgument } from '../common/check.js'
import { binding, type NativeMerkle } from '../native.js'

/**
 * A map with a Merkle root, for comparing two maps quickly.
 *
 * Equal maps have equal roots, regardless of the order of changes. It stores keys and BLAKE3 hashes of
 * values, not the values. Strings are hashed as UTF-8.
 *
 * @example
 * ```ts
 * import { MerkleTree } from 'hearsay'
 *
 * const [a, b] = [new MerkleTree(), new MerkleTree()]
 * a.set('key', 'value')
 * a.diff(b) // ['key']
 * ```
 */
export class MerkleTree {
  readonly #native: NativeMerkle

  constructor() {
    this.#native = binding().NativeMerkle.create()
  }

  /** Sets a key, and returns whether its value changed. */
  set(key: string, value: string | Uint8Array): boolean {
    checkKey(key)
    if (typeof value === 'string' && value.isWellFormed()) return this.#native.setText(key, value)
    if (types.isUint8Array(value)) return this.#native.setBytes(key, value)
    throw wrongArgument('value', 'a well-formed string or a Uint8Array', value)
  }

  /** Removes a key, and returns whether it existed. */
  delete(key: string): boolean {
    checkKey(key)
    return this.#native.delete(key)
  }

  /** Returns whether the key exists. */
  has(key: string): boolean {
    checkKey(key)
    return this.#native.has(key)
  }

  /** Removes all keys. */
  clear(): void {
    this.#native.clear()
  }

  /** Number of keys. */
  get size(): number {
    return this.#native.size
  }

  /** Returns the root hash as 64 hex digits. */
  root(): string {
    return this.#native.root()
  }

  /**
   * Lists the keys that are in only one tree or have different values, sorted. The cost grows with the number
   * of differences.
   */
  diff(other: MerkleTree): string[] {
    if (typeof other !== 'object' || other === null || !(#native in other))
      throw wrongArgument('other', 'a MerkleTree', other)
    return this.#native.diff(other.#native)
  }
}
