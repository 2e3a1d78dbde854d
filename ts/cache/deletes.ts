import { codeOf, HearsayError, stoppedError } from '../common/errors.js'
import type { Clock } from './clock.js'
import type { Memory } from './memory.js'
import type { Peers } from './peers.js'
import { type CacheRequest, type Drop, type Put, parts } from './wire.js'

/** Maximum time that deletes wait for earlier ones in flight. The waiting ones are then sent as one batch. */
const BATCH_DELAY_MS = 5

/** Deletes that are sent together, and the new values to store after them. */
export class Batch {
  readonly keys: Set<string> = new Set()
  readonly tags: Set<string> = new Set()
  all = false
  readonly puts: Map<string, Put> = new Map()
  /** Keys whose new value was too large to send to the owner. They were deleted but not set. */
  readonly lost: Set<string> = new Set()
  /** Members that have not answered yet. */
  readonly silent: Set<string> = new Set()
  done: Promise<void> = Promise.resolve()

  set(put: Put): void {
    this.keys.add(put.key)
    this.puts.set(put.key, put)
  }

  delete(key: string): void {
    this.keys.add(key)
    this.puts.delete(key)
  }

  deleteTag(tag: string): void {
    this.tags.add(tag)
    for (const { key, tags } of this.puts.values()) if (tags.includes(tag)) this.delete(key)
  }

  clear(): void {
    this.all = true
    this.puts.clear()
  }
}

/**
 * Invalidates values on all members. Every member with this cache must acknowledge each delete.
 *
 * The first round drops the values. A member that has not received it yet can still serve an old value to one
 * that has, so a second round drops such copies.
 */
export class Deletes {
  readonly #clock: Clock
  readonly #memory: Memory
  readonly #peers: Peers
  #waiting: Batch | undefined
  #previousBatch: Promise<unknown> = Promise.resolve()

  constructor(clock: Clock, memory: Memory, peers: Peers) {
    this.#clock = clock
    this.#memory = memory
    this.#peers = peers
  }

  /**
   * Lets `add` extend the next batch, and resolves when all members have applied that batch. Rejects with
   * `ERR_HEARSAY_TIMEOUT` after `timeoutMs`.
   */
  async drop(add: (batch: Batch) => void, timeoutMs: number): Promise<Batch> {
    const batch = this.#waiting ?? this.#startBatch()
    add(batch)
    const done = await this.#clock.within(
      batch.done.then(() => true),
      timeoutMs,
    )
    if (done === true) return batch
    const names = [...new Set([...batch.silent, ...this.#peers.unmet])].sort().join(', ')
    const missing = names === '' ? 'members that are not yet known' : names
    const text = `${missing} may still serve the old value after ${timeoutMs} ms; the invalidation is retried until it is acknowledged`
    throw new HearsayError('ERR_HEARSAY_TIMEOUT', text)
  }

  /**
   * Returns this process's unsent write of a key, for read-your-writes: the value, null for a delete, or
   * undefined if there is none. Once the batch is sent, the owner receives the write before any later read.
   */
  unsentWrite(key: string): string | null | undefined {
    const batch = this.#waiting
    if (batch === undefined || !(batch.all || batch.keys.has(key))) return undefined
    return batch.puts.get(key)?.text ?? null
  }

  /** Clears the cache on all members, without waiting for this member's handshakes. */
  clearAll(): Promise<void> {
    const batch = new Batch()
    batch.clear()
    return this.#sendRounds(batch)
  }

  #startBatch(): Batch {
    const batch = new Batch()
    this.#waiting = batch
    batch.done = Promise.race([this.#previousBatch, this.#clock.pause(BATCH_DELAY_MS)]).then(async () => {
      // The recipients are known only after the handshakes, which restart if this process is paused. Check
      // the member list last, because callers can add to the batch until then.
      let handshakes: Promise<void>
      do {
        handshakes = this.#peers.settled
        await handshakes
      } while (handshakes !== this.#peers.catchUp())
      this.#waiting = undefined
      if (!this.#peers.isSettled) throw stoppedError()
      const rounds = this.#sendRounds(batch)
      this.#previousBatch = rounds.catch(() => {})
      await rounds
    })
    batch.done.catch(() => {})
    return batch
  }

  async #sendRounds(batch: Batch): Promise<void> {
    const drop: Drop = { keys: [...batch.keys], tags: [...batch.tags], all: batch.all }
    const now = (): number => this.#clock.now()
    const began = now()
    // The second round is needed only if some member shared an old value after the first round began.
    let wasCopied = false
    const recordShared = (gaveMs: number): void => {
      wasCopied ||= gaveMs <= now() - began + 1
    }
    const putsOf = new Map<string, Put[]>()
    for (const put of batch.puts.values()) {
      const owner = this.#peers.ownerOf(put.key) ?? this.#peers.me
      const puts = putsOf.get(owner)
      if (puts === undefined) putsOf.set(owner, [put])
      else puts.push(put)
    }
    const by = this.#peers.stamp()
    recordShared(this.#memory.drop(drop, putsOf.get(this.#peers.me) ?? [], now(), by))
    const first = { ask: 'drop' as const, isFirst: true, batch: by.number }
    const notified = new Set<string>()
    await this.#forEachPeer(async (name, run) => {
      notified.add(run)
      const sharedAgoMs = await this.#notify(batch, name, run, first, drop, putsOf.get(name) ?? [])
      for (const gaveMs of sharedAgoMs) recordShared(gaveMs)
    })
    if (!wasCopied) return
    this.#memory.dropCopies(drop)
    await this.#forEachPeer(async (name, run) => {
      // A member that joined after the first round gets this message as its first round.
      await this.#notify(batch, name, run, { ...first, isFirst: !notified.has(run) }, drop, [])
    })
  }

  /** Calls `notify` for every member with this cache, including members that appear meanwhile. */
  async #forEachPeer(notify: (name: string, run: string) => Promise<void>): Promise<void> {
    const notified = new Set<string>()
    for (;;) {
      const next = [...this.#peers.instances].filter(([, run]) => !notified.has(run))
      if (next.length === 0) return
      for (const [, run] of next) notified.add(run)
      await Promise.all(next.map(([name, run]) => notify(name, run)))
    }
  }

  /**
   * Sends a round to one member, split into parts. For each part, resolves with how many milliseconds ago
   * that member last shared one of the values.
   */
  async #notify(
    batch: Batch,
    name: string,
    run: string,
    round: Pick<CacheRequest & { ask: 'drop' }, 'ask' | 'isFirst' | 'batch'>,
    drop: Drop,
    puts: readonly Put[],
  ): Promise<number[]> {
    batch.silent.add(name)
    const sharedAgoMs: number[] = []
    for (const part of parts(drop, puts)) {
      const request = { ...round, ...part, ...this.#peers.stamp() }
      let reply = await this.#peers.notify(name, run, request).catch((error) => {
        if (codeOf(error) !== 'ERR_HEARSAY_VALUE') throw error
        return null
      })
      // The new values exceed the cluster's payload limit. Send the deletes without them.
      if (reply === null) for (const { key } of part.puts) batch.lost.add(key)
      if (reply === null) reply = await this.#peers.notify(name, run, { ...request, puts: [] })
      // Without a reply, assume the worst: the member shared an old value just before it exited.
      sharedAgoMs.push(reply?.is === 'done' ? (reply.gaveMs ?? 0) : 0)
    }
    batch.silent.delete(name)
    return sharedAgoMs
  }
}
