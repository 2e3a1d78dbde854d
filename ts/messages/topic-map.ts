import type { Topic } from './topic.ts'

/** @internal Topics by their names on the wire. It counts them by namespace, so that no lookup scans them. */
export class TopicMap<T extends Topic = Topic> extends Map<string, T> {
  readonly #counts = new Map<string | undefined, number>()

  hasNamespace(namespace: string | undefined): boolean {
    return (this.#counts.get(namespace) ?? 0) > 0
  }

  override set(full: string, topic: T): this {
    if (!this.has(full)) this.#count(topic, 1)
    return super.set(full, topic)
  }

  override getOrInsertComputed(full: string, make: (full: string) => T): T {
    // The inherited method would not call `set`.
    if (!this.has(full)) this.set(full, make(full))
    return this.get(full) as T
  }

  override delete(full: string): boolean {
    const topic = this.get(full)
    if (topic !== undefined) this.#count(topic, -1)
    return super.delete(full)
  }

  override clear(): void {
    this.#counts.clear()
    super.clear()
  }

  #count({ namespace }: Topic, change: number): void {
    this.#counts.set(namespace, (this.#counts.get(namespace) ?? 0) + change)
  }
}
