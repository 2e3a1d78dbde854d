import { codeOf, HearsayError, stoppedError } from '../common/errors.js'
import type { Clock } from './clock.js'
import type { Memory } from './memory.js'
import type { Peers } from './peers.js'
import { type Drop, type Put, parts, type Question } from './wire.js'

/** Maximum time that deletes wait for earlier ones in flight. The waiting ones are then sent as one batch. */
const BATCH_DELAY_MS = 5

/** Deletes that are sent together, and the new values that follow them. */
export class Batch {
  readonly keys: Set<string> = new Set()
  readonly tags: Set<string> = new Set()
  all = false
  readonly puts: Map<string, Put> = new Map()
  /** Keys of values that were too long for a message to their owner: they are deleted, and not set. */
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
 * A delete is a question that every member with this cache has to answer, so that none misses it. In the first round all forget the values,
 * and in the second one the copies that were made meanwhile from members that had not heard of the first.
 */
export class Deletes {
  readonly #clock: Clock
  readonly #memory: Memory
  readonly #peers: Peers
  #waiting: Batch | undefined
  #before: Promise<unknown> = Promise.resolve()

  constructor(clock: Clock, memory: Memory, peers: Peers) {
    this.#clock = clock
    this.#memory = memory
    this.#peers = peers
  }

  /**
   * Resolves with the batch when all members have forgotten what `add` puts into it; rejects with `ERR_HEARSAY_TIMEOUT` after `timeoutMs`.
   */
  async drop(add: (batch: Batch) => void, timeoutMs: number): Promise<Batch> {
    const batch = this.#waiting ?? this.#gather()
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
   * The value that this process has set and not sent yet, null if it has deleted the key, and undefined if neither. Its own reads give it at
   * once. Later the owner answers them, which hears of the write first.
   */
  unsent(key: string): string | null | undefined {
    const batch = this.#waiting
    if (batch === undefined || !(batch.all || batch.keys.has(key))) return undefined
    return batch.puts.get(key)?.text ?? null
  }

  /** Lets all members forget all values, also while this one still greets them. */
  clearAll(): Promise<void> {
    const batch = new Batch()
    batch.clear()
    return this.#rounds(batch)
  }

  #gather(): Batch {
    const batch = new Batch()
    this.#waiting = batch
    batch.done = Promise.race([this.#before, this.#clock.pause(BATCH_DELAY_MS)]).then(async () => {
      // Until this member has greeted all others, it does not know whom to tell. If it stood still meanwhile, it greets them anew.
      // The look at the list of members comes last, as deletes may be added to the batch until then.
      let handshakes: Promise<void>
      do {
        handshakes = this.#peers.settled
        await handshakes
      } while (handshakes !== this.#peers.catchUp())
      this.#waiting = undefined
      if (!this.#peers.isSettled) throw stoppedError()
      const rounds = this.#rounds(batch)
      this.#before = rounds.catch(() => {})
      await rounds
    })
    batch.done.catch(() => {})
    return batch
  }

  async #rounds(batch: Batch): Promise<void> {
    const drop: Drop = { keys: [...batch.keys], tags: [...batch.tags], all: batch.all }
    const now = (): number => this.#clock.now()
    const began = now()
    // Whether a member may have copied an old value during the first round: only if some member gave one away after the round began.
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
    await this.#all(async (name, run) => {
      notified.add(run)
      const gave = await this.#notify(batch, name, run, first, drop, putsOf.get(name) ?? [])
      for (const gaveMs of gave) recordShared(gaveMs)
    })
    if (!wasCopied) return
    this.#memory.dropCopies(drop)
    await this.#all(async (name, run) => {
      // A member that came after the first round hears of the delete now.
      await this.#notify(batch, name, run, { ...first, isFirst: !notified.has(run) }, drop, [])
    })
  }

  /** Calls `notify` for every member with this cache, including members that appear meanwhile. */
  async #all(notify: (name: string, run: string) => Promise<void>): Promise<void> {
    const notified = new Set<string>()
    for (;;) {
      const next = [...this.#peers.runs].filter(([, run]) => !notified.has(run))
      if (next.length === 0) return
      for (const [, run] of next) notified.add(run)
      await Promise.all(next.map(([name, run]) => notify(name, run)))
    }
  }

  /**
   * Sends deletes to a member. For each part of the message, resolves with how many milliseconds ago that member last shared one of the
   * values.
   */
  async #notify(
    batch: Batch,
    name: string,
    run: string,
    round: Pick<Question & { ask: 'drop' }, 'ask' | 'isFirst' | 'batch'>,
    drop: Drop,
    puts: readonly Put[],
  ): Promise<number[]> {
    batch.silent.add(name)
    const gave: number[] = []
    for (const part of parts(drop, puts)) {
      const question = { ...round, ...part, ...this.#peers.stamp() }
      let reply = await this.#peers.notify(name, run, question).catch((error) => {
        if (codeOf(error) !== 'ERR_HEARSAY_VALUE') throw error
        return null
      })
      // The new value is longer than a message may be here.
      if (reply === null) for (const { key } of part.puts) batch.lost.add(key)
      if (reply === null) reply = await this.#peers.notify(name, run, { ...question, puts: [] })
      // A member that is gone may have given an old value to another one before it ended.
      gave.push(reply?.is === 'done' ? (reply.gaveMs ?? 0) : 0)
    }
    batch.silent.delete(name)
    return gave
  }
}
