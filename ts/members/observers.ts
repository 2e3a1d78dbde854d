import { attempt, callAddon } from '../common/errors.ts'
import type { NativeCluster } from '../native.ts'

/**
 * Reference counts for `cluster.observe`: heartbeats with a member stop when its last observer is removed.
 */
export class Observers {
  readonly #native: () => NativeCluster
  readonly #counts = new Map<string, number>()

  /** `native` returns the running member, or throws `ERR_HEARSAY_STOPPED`. */
  constructor(native: () => NativeCluster) {
    this.#native = native
  }

  /** Adds an observer of a member, and returns a function that removes it. */
  add(name: string): () => void {
    callAddon(this.#native(), (native) => native.observe(name))
    this.#counts.set(name, (this.#counts.get(name) ?? 0) + 1)
    let isRemoved = false
    return () => {
      if (isRemoved) return
      isRemoved = true
      const remaining = (this.#counts.get(name) ?? 1) - 1
      if (remaining > 0) return void this.#counts.set(name, remaining)
      this.#counts.delete(name)
      attempt(() => this.#native().unobserve(name))
    }
  }
}
