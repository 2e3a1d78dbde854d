// What the parts of the application share: the member, its journal, and loops that can be stopped.
import { setTimeout as sleep } from 'node:timers/promises'
import type { Cluster } from '../../../../ts/index.ts'
import { type Call, now } from '../history.ts'
import type { Topology } from '../topology.ts'
import type { Journal } from './journal.ts'

export const draw = (below: number): number => Math.floor(Math.random() * below)

/** In a larger cluster, each member makes fewer calls, so that one machine can run all members. */
const FULL_PACE_MEMBERS = 6

export class Workload {
  readonly cluster: Cluster
  readonly journal: Journal
  readonly topology: Topology
  readonly #open = new Set<Promise<unknown>>()
  readonly #stopped = new AbortController()
  /** When this member last suspected each other member, and last declared it dead, by ID. */
  readonly #suspectedAt = new Map<string, number>()
  readonly #diedAt = new Map<string, number>()

  constructor(cluster: Cluster, journal: Journal, topology: Topology) {
    this.cluster = cluster
    this.journal = journal
    this.topology = topology
    cluster.on('memberSuspected', ({ id }) => this.#suspectedAt.set(id, now()))
    cluster.on('memberDied', ({ id }) => this.#diedAt.set(id, now()))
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
    const { hosts, pauseMinMs = 0 } = this.topology
    const pauseMs = Math.max(pauseMinMs, ms * Math.max(1, hosts.length / FULL_PACE_MEMBERS))
    const repeat = async () => {
      while (!this.stopped.aborted) {
        const pending = Promise.resolve(act())
        this.track(pending)
        await pending
        await sleep(pauseMs * (0.5 + Math.random()))
      }
    }
    void repeat()
  }

  /** Runs `act`, and records in `call.sees` the members that were live meanwhile or, with `alive`, not even suspected. */
  async seeing(call: Call, act: () => Promise<unknown>, liveness?: 'alive'): Promise<void> {
    const listed = () => this.cluster.members({ liveness }).map(({ id }) => id)
    const before = listed()
    await act()
    const doubts = liveness === 'alive' ? [this.#diedAt, this.#suspectedAt] : [this.#diedAt]
    call.sees = listed().filter(
      (id) => before.includes(id) && doubts.every((times) => (times.get(id) ?? 0) < call.start),
    )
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
