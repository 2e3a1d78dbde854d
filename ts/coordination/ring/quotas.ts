/** A share this close to a whole number, relative to its size, differs from it only by rounding errors. */
const ROUNDING_ERROR_MAX = 1e-10

/**
 * Counts how many more keys each node of a ring accepts. Nodes are identified by their index in `names`.
 *
 * A node's quota is its share by weight, rounded down. The keys that this rounding leaves over are spare: each
 * goes to the first node that is offered a key beyond its quota, unless that node's share is a whole number.
 * All keys are therefore placed exactly when the last node is full.
 */
export class Quotas {
  /** The unused part of each node's quota. */
  readonly #room: Uint32Array
  /** 1 for each node that can still take a spare key. */
  readonly #canRoundUp: Uint8Array
  #spareKeys: number

  /** A name without a weight accepts no key. */
  constructor(keyCount: number, names: readonly string[], weights: ReadonlyMap<string, number>) {
    // A floating-point sum depends on its order, which must not be the order in which the nodes were added.
    const totalWeight = Float64Array.from(weights.values())
      .sort()
      .reduce((sum, weight) => sum + weight, 0)
    this.#room = new Uint32Array(names.length)
    this.#canRoundUp = new Uint8Array(names.length)
    this.#spareKeys = keyCount
    for (const [node, name] of names.entries()) {
      const share = (keyCount * (weights.get(name) ?? 0)) / totalWeight
      const isWhole = Math.abs(share - Math.round(share)) <= share * ROUNDING_ERROR_MAX
      const quota = isWhole ? Math.round(share) : Math.floor(share)
      this.#room[node] = quota
      this.#canRoundUp[node] = isWhole ? 0 : 1
      this.#spareKeys -= quota
    }
  }

  /** Whether a node accepts no more keys. A full node stays full. */
  isFull(node: number): boolean {
    return this.#room[node] === 0 && (this.#spareKeys === 0 || this.#canRoundUp[node] === 0)
  }

  /** Counts one more key for a node that is not full. */
  take(node: number): void {
    const room = this.#room[node] as number
    if (room > 0) {
      this.#room[node] = room - 1
    } else {
      this.#canRoundUp[node] = 0
      this.#spareKeys--
    }
  }
}
