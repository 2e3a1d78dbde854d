/** A set of key prefixes. Testing a key costs one lookup per distinct length, not one per prefix. */
export class Prefixes {
  readonly #prefixes = new Set<string>()
  readonly #lengths = new Set<number>()

  constructor(prefixes: readonly string[] = []) {
    for (const prefix of prefixes) this.add(prefix)
  }

  add(prefix: string): void {
    this.#prefixes.add(prefix)
    this.#lengths.add(prefix.length)
  }

  /** Whether the key starts with one of the prefixes. */
  covers(key: string): boolean {
    for (const length of this.#lengths) if (this.#prefixes.has(key.slice(0, length))) return true
    return false
  }

  toArray(): string[] {
    return [...this.#prefixes]
  }
}
