import type { Clock } from '../common/clock.ts'
import { codeOf, HearsayError, stoppedError } from '../common/errors.ts'
import type { Memory } from './memory.ts'
import type { Peers } from './peers.ts'
import { Prefixes } from './prefixes.ts'
import { type CacheRequest, type Drop, type Put, parts } from './wire.ts'

/**
 * Maximum time that new deletes wait for the previous batch to finish. All deletes that accumulate meanwhile
 * are sent as one batch.
 */
const BATCH_DELAY_MS = 5

/** Deletes that are sent together, and the new values to store after them. */
export class Batch {
  readonly keys: Set<string> = new Set()
  readonly prefixes: Prefixes = new Prefixes()
  readonly tags: Set<string> = new Set()
  all = false
  readonly puts: Map<string, Put> = new Map()
  /**
   * Keys whose new value was too large to send to the key's owner. Their old value was deleted nevertheless.
   */
  readonly lost: Set<string> = new Set()
  /** Members that have not acknowledged this batch yet. */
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

  deletePrefix(prefix: string): void {
    this.prefixes.add(prefix)
    for (const key of this.puts.keys()) if (key.startsWith(prefix)) this.puts.delete(key)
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
 * A delete is sent to all members up to twice. The first round removes the values. During that round, a
 * member can still copy an old value from a member that the round has not reached. The second round removes
 * those copies.
 */
export class Deletes {
  readonly #clock: Clock
  readonly #memory: Memory
  readonly #peers: Peers
  #queuedBatch: Batch | undefined
  #previousBatch: Promise<unknown> = Promise.resolve()

  constructor(clock: Clock, memory: Memory, peers: Peers) {
    this.#clock = clock
    this.#memory = memory
    this.#peers = peers
  }

  /**
   * Queues an invalidation: the callback `add` puts it into the next batch. Resolves when all members have
   * applied that batch. Rejects with `ERR_HEARSAY_TIMEOUT` after `timeoutMs`.
   */
  async drop(add: (batch: Batch) => void, timeoutMs: number): Promise<Batch> {
    const batch = this.#queuedBatch ?? this.#startBatch()
    add(batch)
    const done = await this.#clock.within(
      batch.done.then(() => true),
      timeoutMs,
    )
    if (done === true) return batch
    const names = [...new Set([...batch.silent, ...this.#peers.handshakes.membersAwaitingHandshake])]
      .sort()
      .join(', ')
    const missing = names === '' ? 'members that are not yet known' : names
    const text = `${missing} may still serve the old value after ${timeoutMs} ms; the invalidation is retried until it is acknowledged`
    throw new HearsayError('ERR_HEARSAY_TIMEOUT', text)
  }

  /**
   * Returns the write of a key that is still queued in this process, for read-your-writes: the value's JSON,
   * null for a delete, or undefined if nothing is queued. Writes that were already sent need no such lookup,
   * because they reach the key's owner before any later read.
   */
  unsentWrite(key: string): string | null | undefined {
    const batch = this.#queuedBatch
    if (batch === undefined || !(batch.all || batch.keys.has(key) || batch.prefixes.covers(key)))
      return undefined
    return batch.puts.get(key)?.text ?? null
  }

  /** Clears the cache on all known members. Unlike `drop`, it does not wait for handshakes with new peers. */
  clearAll(): Promise<void> {
    const batch = new Batch()
    batch.clear()
    return this.#sendToAllMembers(batch)
  }

  #startBatch(): Batch {
    const batch = new Batch()
    this.#queuedBatch = batch
    batch.done = Promise.race([this.#previousBatch, this.#clock.pause(BATCH_DELAY_MS)]).then(async () => {
      // The batch must reach every member with this cache, and only the handshakes reveal which members have
      // it. So wait until no new handshake has started. Look for new members last, because callers can add
      // deletes to the batch until it is sent.
      let handshakes: Promise<void>
      do {
        handshakes = this.#peers.handshakes.settled
        await handshakes
      } while (handshakes !== this.#peers.catchUp())
      this.#queuedBatch = undefined
      if (!this.#peers.handshakes.isSettled) throw stoppedError()
      const rounds = this.#sendToAllMembers(batch)
      this.#previousBatch = rounds.catch(() => {})
      await rounds
    })
    batch.done.catch(() => {})
    return batch
  }

  async #sendToAllMembers(batch: Batch): Promise<void> {
    const drop: Drop = {
      keys: [...batch.keys],
      prefixes: batch.prefixes.toArray(),
      tags: [...batch.tags],
      all: batch.all,
    }
    const now = (): number => this.#clock.now()
    const began = now()
    // A second round of the delete is needed only if a member sent an old value to a peer during the first.
    let wasCopied = false
    const recordShared = (gaveMs: number): void => {
      wasCopied ||= gaveMs <= now() - began + 1
    }
    const putsOf = new Map<string, Put[]>()
    for (const put of batch.puts.values()) {
      const owner = this.#peers.ownership.ownerOf(put.key) ?? this.#peers.me
      const puts = putsOf.get(owner)
      if (puts === undefined) putsOf.set(owner, [put])
      else puts.push(put)
    }
    const by = this.#peers.stamp()
    recordShared(this.#memory.drop(drop, putsOf.get(this.#peers.me) ?? [], now(), by))
    const first = { ask: 'drop' as const, isFirst: true, batch: by.number }
    const notified = new Set<string>()
    await this.#forEachPeer(async (name, run) => {
      const sharedAgoMs = await this.#sendToMember(batch, name, run, first, drop, putsOf.get(name) ?? [])
      // Without a reply, assume the worst: the member sent an old value to a peer just before it fell silent.
      recordShared(sharedAgoMs ?? 0)
      if (sharedAgoMs !== undefined) notified.add(run)
      return sharedAgoMs !== undefined
    })
    if (!wasCopied) return
    this.#memory.dropCopies(drop)
    await this.#forEachPeer(async (name, run) => {
      // A member that joined or resumed after the first round has not seen the delete, so it must apply it in full.
      const round = { ...first, isFirst: !notified.has(run) }
      return (await this.#sendToMember(batch, name, run, round, drop, [])) !== undefined
    })
  }

  /**
   * Calls `notify` for every member with this cache, including members that appear or resume meanwhile. `notify`
   * resolves with whether the member has replied.
   */
  async #forEachPeer(notify: (name: string, run: string) => Promise<boolean>): Promise<void> {
    const hasReplied = new Map<string, boolean>()
    const isDue = ([name, run]: [string, string]): boolean =>
      !hasReplied.has(run) || !(hasReplied.get(run) || this.#peers.isSkipped(name))
    for (;;) {
      const next = [...this.#peers.instances].filter(isDue)
      if (next.length === 0) return
      await Promise.all(next.map(async ([name, run]) => hasReplied.set(run, await notify(name, run))))
    }
  }

  /**
   * Sends a delete to one member, in as many messages as its size needs. Resolves with how many
   * milliseconds ago that member last sent one of the deleted values to a peer, or with undefined if it is gone
   * or blocked.
   */
  async #sendToMember(
    batch: Batch,
    name: string,
    run: string,
    round: Pick<CacheRequest & { ask: 'drop' }, 'ask' | 'isFirst' | 'batch'>,
    drop: Drop,
    puts: readonly Put[],
  ): Promise<number | undefined> {
    batch.silent.add(name)
    let sharedAgoMs: number | undefined = Number.POSITIVE_INFINITY
    for (const part of parts(drop, puts)) {
      const request = { ...round, ...part, ...this.#peers.putsFor(name, part.puts), ...this.#peers.stamp() }
      let reply = await this.#peers.requests.notify(name, run, request).catch((error) => {
        if (codeOf(error) !== 'ERR_HEARSAY_VALUE') throw error
        return null
      })
      // The new values exceed the cluster's payload limit. Send the deletes without them.
      if (reply === null) for (const { key } of part.puts) batch.lost.add(key)
      if (reply === null) reply = await this.#peers.requests.notify(name, run, { ...request, puts: [] })
      if (reply === undefined) {
        sharedAgoMs = undefined
        break
      }
      sharedAgoMs = Math.min(sharedAgoMs, reply.is === 'done' ? (reply.gaveMs ?? 0) : 0)
    }
    batch.silent.delete(name)
    return sharedAgoMs
  }
}
