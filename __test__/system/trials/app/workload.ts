// What the parts of the application share: the member, its journal, and loops that can be stopped.
import { setTimeout as sleep } from 'node:timers/promises'
import type { Cluster } from '../../../../ts/index.js'
import type { Topology } from '../plan.js'
import type { Journal } from './journal.js'

export const draw = (below: number): number => Math.floor(Math.random() * below)

export class Workload {
  readonly cluster: Cluster
  readonly journal: Journal
  readonly topology: Topology
  readonly #open = new Set<Promise<unknown>>()
  readonly #stopped = new AbortController()

  constructor(cluster: Cluster, journal: Journal, topology: Topology) {
    this.cluster = cluster
    this.journal = journal
    this.topology = topology
  }

  get stopped(): AbortSignal {
    return this.#stopped.signal
  }

  /** Calls `act` about every `ms`, without waiting for earlier calls, as a server's requests do. */
  every(ms: number, act: () => unknown): void {
    this.loop(ms, () => this.track(Promise.resolve(act())))
  }

  /** Calls `act` again and again, with a pause of about `ms` after each call. */
  loop(ms: number, act: () => unknown): void {
    const repeat = async () => {
      while (!this.stopped.aborted) {
        const pending = Promise.resolve(act())
        this.track(pending)
        await pending
        await sleep(ms * (0.5 + Math.random()))
      }
    }
    void repeat()
  }

  /** Makes `stop` wait for this promise. */
  track(pending: Promise<unknown>): void {
    this.#open.add(pending)
    void pending.then(() => this.#open.delete(pending))
  }

  /** Begins no more calls, and resolves when the open ones have finished. */
  async stop(): Promise<void> {
    this.#stopped.abort()
    await Promise.all(this.#open)
  }
}
