// Random choices that a seed determines.
import { seeded } from '../../support/seeded.ts'

export class Dice {
  readonly #next: () => number

  constructor(seed: number) {
    this.#next = seeded(seed)
  }

  chance(probability: number): boolean {
    return this.#next() < probability
  }

  between(least: number, most: number): number {
    return least + Math.floor(this.#next() * (most - least + 1))
  }

  pick<T>(items: readonly T[]): T {
    return items[this.between(0, items.length - 1)] as T
  }

  /** Up to `count` different items, in random order. */
  some<T>(items: readonly T[], count = items.length): T[] {
    const left = [...items]
    const length = Math.min(count, left.length)
    return Array.from({ length }, () => left.splice(this.between(0, left.length - 1), 1)[0] as T)
  }
}
