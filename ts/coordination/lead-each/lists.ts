// Tells operators which jobs this member works for. An announcement cannot do that: it disappears with the seat,
// so a job would vanish exactly when none of its keys has a worker.
import { randomUUID } from 'node:crypto'
import { attempt } from '../../common/errors.ts'
import { fullLockName } from '../../common/lock-names.ts'
import { perProcess } from '../../common/per-process.ts'
import { isCount, isString, recordOf, type Shape } from '../../common/shapes.ts'
import { hostOf, type State } from '../../state/state.ts'
import { LEAD_SPACE, type Locks } from '../lock.ts'
import type { KeptLists } from './kept-lists.ts'

/** The prefix of the state keys of {@link ListRecord}s. The rest is like that of the other records of a job. */
export const LIST_PREFIX = 'list\0'

/** Written by a worker from its start to its stop, with or without a seat. No worker reads it. */
export interface ListRecord {
  member: string
  /** The number of distinct keys in the worker's list. */
  keys: number
}

export const isListRecord: Shape<ListRecord> = recordOf<ListRecord>({ member: isString, keys: isCount })

/** What a {@link WorkerList} needs of its cluster. */
export interface ListHost {
  /** The name of this member. */
  member: string
  locks: Locks
  /** The internal namespace with the records of all jobs. */
  namespace: { state: State }
  keptLists: KeptLists
}

/** The current keys of each member's workers, by the member's locks and then by {@link lockPrefix}. */
const lists = perProcess(
  'worker lists',
  () => new WeakMap<Locks, Map<string, Map<WorkerList, ReadonlySet<string>>>>(),
)

/** How the full names of the locks of a job's keys begin. */
const lockPrefix = (space: string, name: string): string => fullLockName(LEAD_SPACE + space, `${name}/`)

/** The keys that one member's workers of a job list. `space` is the name of the user's namespace, or empty. */
export function listedKeys(locks: Locks, space: string, name: string): string[] {
  const own = lists.get(locks)?.get(lockPrefix(space, name))?.values() ?? []
  return [...new Set([...own].flatMap((keys) => [...keys]))]
}

/** Shows one worker to operators, from the first `set` until `delete`. */
export class WorkerList {
  readonly #host: ListHost
  readonly #stateKey: string
  readonly #keptKey: string
  readonly #lockPrefix: string
  readonly #jobs: Map<string, Map<WorkerList, ReadonlySet<string>>>

  constructor(host: ListHost, space: string, name: string) {
    this.#host = host
    this.#stateKey = `${LIST_PREFIX}${space}\0${name}/${randomUUID()}`
    this.#keptKey = host.keptLists.createKey(space, name)
    this.#lockPrefix = lockPrefix(space, name)
    this.#jobs = lists.getOrInsertComputed(host.locks, () => new Map())
  }

  set(keys: ReadonlySet<string>): void {
    this.#jobs.getOrInsertComputed(this.#lockPrefix, () => new Map()).set(this, keys)
    this.#hideLocks(true)
    const record: ListRecord = { member: this.#host.member, keys: keys.size }
    // A full state must not stop the worker. Operators then see the job only through its announcements.
    attempt(() => this.#host.namespace.state.set(this.#stateKey, record, { ephemeral: true }))
    this.#host.keptLists.set(this.#keptKey, keys)
  }

  delete(): void {
    const workers = this.#jobs.get(this.#lockPrefix)
    if (!workers?.delete(this)) return
    // This fails only if the member has stopped, which removes the entry too.
    attempt(() => this.#host.namespace.state.delete(this.#stateKey))
    this.#host.keptLists.delete(this.#keptKey)
    if (workers.size > 0) return
    this.#jobs.delete(this.#lockPrefix)
    this.#hideLocks(false)
  }

  /** Lock lists are limited, so the keys of a job would crowd out the other locks. */
  #hideLocks(isHidden: boolean): void {
    attempt(() => hostOf(this.#host.namespace.state).native().hideLocks(this.#lockPrefix, isHidden))
  }
}
