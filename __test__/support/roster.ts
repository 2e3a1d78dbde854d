// A replicated store on a roster, for tests. A Map stands for each member's disk.
import { join } from 'node:path'
import type { ExecutionContext } from 'ava'
import type { Cluster, ClusterOptions, Placement, Roster, RosterFill } from '../../ts/index.ts'
import { scratch } from './backups.ts'
import { until } from './until.ts'

export const KEYS = Array.from({ length: 64 }, (_, index) => `k${index}`)

export const ownerTable = (placement: Placement) => KEYS.map((key) => placement.owners(key, 3).join())

/** Lists the members like `m0 m1:joining`. */
export const summaryOf = (roster: Roster) =>
  roster
    .members()
    .map(({ name, status }) => (status === 'active' ? name : `${name}:${status}`))
    .join(' ')

/** Waits until all these rosters have exactly these active members, and no pending change. */
export const untilSettled = (rosters: Roster[], members: string) =>
  until(() =>
    rosters.every(
      (roster) => !roster.next && summaryOf(roster) === members && roster.version === rosters[0]?.version,
    ),
  )

/** Returns the options of test members that have a storage directory each. Stop the members before the test finishes. */
export function withStorage(t: ExecutionContext): (index: number | string) => ClusterOptions {
  const directory = scratch(t)
  return (index) => ({ logger: {}, storage: { path: join(directory, `${index}`) } })
}

type Call = { version: number; key: string; value?: number }

/** Stores the highest number of each key on two of three replicas, which is the worst that a quorum allows. */
export class Store {
  readonly roster: Roster
  readonly disk: Map<string, number>
  readonly #cluster: Cluster
  #calls = 0

  constructor(cluster: Cluster, disk = new Map<string, number>()) {
    this.#cluster = cluster
    this.roster = cluster.roster('users')
    this.disk = disk
    cluster.respond('row', (call) => {
      const { version, key, value } = call as Call
      if (!this.roster.accepts(version)) return 'rejected'
      if (value !== undefined) this.#merge(key, value)
      return disk.get(key) ?? 0
    })
  }

  readonly fill: RosterFill = async ({ current, next }) => {
    const [{ name }, { version }] = [this.#cluster.self, this.roster]
    const needed = KEYS.filter((key) => {
      const [before, after] = [current.owners(key, 3), next.owners(key, 3)]
      return after.includes(name) && (!before.includes(name) || after.length < before.length)
    })
    await Promise.all(
      needed.map(async (key) => this.#merge(key, await this.#quorum(current, { version, key }))),
    )
  }

  read(key: string): Promise<number> {
    return this.#quorum(this.roster, { version: this.roster.version, key })
  }

  async write(key: string, value: number): Promise<void> {
    const { version, next } = this.roster
    await Promise.all([this.roster, next].map((one) => one && this.#quorum(one, { version, key, value })))
  }

  #merge(key: string, value: number): void {
    this.disk.set(key, Math.max(value, this.disk.get(key) ?? 0))
  }

  /** Calls the owners one by one, starting with a different one each time, until two have accepted. */
  async #quorum(placement: Placement, call: Call): Promise<number> {
    const owners = placement.owners(call.key, 3)
    const first = this.#calls++ % 3
    const answers: number[] = []
    for (const owner of [...owners.slice(first), ...owners.slice(0, first)]) {
      const answer = await this.#cluster.request(owner, 'row', call).catch(() => 'failed')
      if (typeof answer === 'number' && answers.push(answer) === 2) break
    }
    if (answers.length < Math.min(2, owners.length)) throw new Error('no quorum')
    return Math.max(0, ...answers)
  }
}
