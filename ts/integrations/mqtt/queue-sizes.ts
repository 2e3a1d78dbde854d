/**
 * Tracks the size of each MQTT client's queue, as seen by this broker. The messages themselves are in the
 * shared state.
 */
export class QueueSizes {
  readonly #messagesMax: number
  readonly #bytesMax: number
  /** By hash of the client ID: the size in bytes of each queued message, and the total of those sizes. */
  readonly #queues = new Map<string, { messages: Map<string, number>; bytes: number }>()

  constructor(messagesMax: number, bytesMax: number) {
    this.#messagesMax = messagesMax
    this.#bytesMax = bytesMax
  }

  has(client: string, key: string): boolean {
    return this.#queues.get(client)?.messages.has(key) === true
  }

  /** Whether a message fits in the client's queue. An update of a queued message always fits. */
  admits(client: string, key: string, bytes: number): boolean {
    const queue = this.#queues.get(client)
    if (queue?.messages.has(key)) return true
    return (queue?.messages.size ?? 0) < this.#messagesMax && (queue?.bytes ?? 0) + bytes <= this.#bytesMax
  }

  set(client: string, key: string, bytes: number): void {
    const queue = this.#queues.getOrInsertComputed(client, () => ({
      messages: new Map<string, number>(),
      bytes: 0,
    }))
    queue.bytes += bytes - (queue.messages.get(key) ?? 0)
    queue.messages.set(key, bytes)
  }

  delete(client: string, key: string): void {
    const queue = this.#queues.get(client)
    if (queue === undefined) return
    queue.bytes -= queue.messages.get(key) ?? 0
    queue.messages.delete(key)
    if (queue.messages.size === 0) this.#queues.delete(client)
  }
}
