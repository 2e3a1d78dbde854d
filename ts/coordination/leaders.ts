import { attempt } from '../common/errors.ts'
import { countMalformed, expectMalformed } from '../common/malformed.ts'
import type { Member } from '../common/member.ts'
import { isCount, isString, recordOf } from '../common/shapes.ts'
import { clearInterval, setInterval } from '../common/timers.ts'
import type { LoopOptions } from '../common/wait.ts'
import type { State } from '../state/state.ts'
import { checkKey } from './lock.ts'

/** @internal Name of the internal namespace in which leaders announce themselves. */
export const LEADERS_NAMESPACE = 'leaders'

/**
 * How often a leader retries writing its announcement to the shared state while the store is out of space.
 */
const ANNOUNCE_RETRY_INTERVAL_MS = 1_000

/** The leader of a task. */
export interface Leader {
  /** The member that runs the task. */
  readonly member: Member
  /** The fencing token of its leadership, which increases with each election. */
  readonly token: number
}

/** An item of `watchLeader`. */
export interface LeaderChange {
  /** The new leader, or `undefined` while this member knows none. */
  readonly leader: Leader | undefined
}

/** @internal What {@link Leaders} needs of its cluster. */
export interface LeadersHost {
  readonly self: Member
  member(name: string): Member | undefined
}

const isAnnouncement = recordOf<{ name: string; token: number }>({ name: isString, token: isCount })

/**
 * @internal Tracks the leader of each task. A leader announces itself with an ephemeral state value, which
 * disappears when that member leaves or dies.
 *
 * Each member writes to its own state key, and the announcement with the highest fencing token wins. With one
 * shared key, the last write by wall clock would win instead.
 */
export class Leaders {
  readonly #host: LeadersHost
  readonly #namespace: () => { state: State }

  constructor(host: LeadersHost, namespace: () => { state: State }) {
    this.#host = host
    this.#namespace = namespace
  }

  /**
   * Announces this member as the leader of a task, until the returned function is called. `space` is the name
   * of the namespace, or empty.
   */
  announce(space: string, task: string, token: number): () => void {
    const { state } = this.#namespace()
    const { id, name } = this.#host.self
    const key = taskKeyPrefix(space, task) + id
    const write = (): boolean =>
      attempt(() => state.set(key, { name, token }, { ephemeral: true })) !== undefined
    const retry: NodeJS.Timeout | undefined = write()
      ? undefined
      : setInterval(() => write() && clearInterval(retry), ANNOUNCE_RETRY_INTERVAL_MS).unref()
    return () => {
      clearInterval(retry)
      // Delete the announcement only if it has this token, because another `lead` call of this member may
      // have been elected since. An error means that the member has stopped, which removes the value anyway.
      attempt(() => (state.get(key) as { token?: number } | undefined)?.token === token && state.delete(key))
    }
  }

  /** See `Cluster.leader`. */
  get(space: string, task: string): Leader | undefined {
    checkKey(task, 'task')
    const { state } = this.#namespace()
    const prefix = taskKeyPrefix(space, task)
    let leader: Leader | undefined
    for (const key of state.keys({ prefix })) {
      const announced = this.#readAnnouncement(key)
      if (announced === undefined || announced.token <= (leader?.token ?? -1)) continue
      const member = attempt(() => this.#host.member(announced.name))
      if (member?.id === key.slice(prefix.length)) leader = { member, token: announced.token }
    }
    return leader
  }

  /** See `Cluster.watchLeader`. */
  watch(
    space: string,
    task: string,
    options?: LoopOptions,
  ): AsyncIterableIterator<LeaderChange> & AsyncDisposable {
    checkKey(task, 'task')
    const changes = this.#namespace().state.watch(taskKeyPrefix(space, task), options)
    let last: LeaderChange | undefined
    let isClosed = false
    const iterator: AsyncIterableIterator<LeaderChange> & AsyncDisposable = {
      next: async () => {
        // Yield the current leader without waiting for a change, unless the loop is already closed or
        // aborted.
        let isDue = last === undefined && !isClosed && !options?.signal?.aborted
        for (; isDue || !(await changes.next()).done; isDue = false) {
          // After this member has stopped, the queued changes drain and the loop ends.
          const change = attempt(() => ({ leader: this.get(space, task) }))
          if (change === undefined || (last !== undefined && last.leader?.token === change.leader?.token))
            continue
          last = change
          return { done: false, value: change }
        }
        return { done: true, value: undefined }
      },
      return: async () => {
        isClosed = true
        await changes.return?.()
        return { done: true, value: undefined }
      },
      [Symbol.asyncIterator]: () => iterator,
      [Symbol.asyncDispose]: async () => void (await iterator.return?.()),
    }
    return iterator
  }

  #readAnnouncement(key: string): { name: string; token: number } | undefined {
    const { state } = this.#namespace()
    const value: unknown = attempt(() => state.get(key))
    if (isAnnouncement(value)) return value
    if (state.has(key)) {
      expectMalformed(this.#namespace())
      countMalformed(this.#namespace())
    }
    return undefined
  }
}

/**
 * The prefix of the state keys in which a task's leaders announce themselves. It includes the length of the
 * task's name, so that it cannot match the keys of a task with a longer name.
 */
const taskKeyPrefix = (space: string, task: string): string => `${space}\0${task.length}\0${task}`

/** @internal A task and the name of its leader. `space` is the name of the namespace, or empty. */
export interface LedTask {
  readonly space: string
  readonly task: string
  readonly member: string
}

/** @internal Lists all tasks that one of these members leads. `state` is that of {@link LEADERS_NAMESPACE}. */
export function listLeaders(state: State, members: readonly Member[]): LedTask[] {
  const names = new Map(members.map(({ id, name }) => [id, name]))
  const tokenOf = (key: string): number => {
    const value: unknown = attempt(() => state.get(key))
    return isAnnouncement(value) ? value.token : -1
  }
  const newest = new Map<string, LedTask & { key: string }>()
  for (const key of state.keys()) {
    const [head = '', space = '', length] = /^([^\0]*)\0(\d+)\0/.exec(key) ?? []
    const end = head.length + Number(length)
    const member = head === '' ? undefined : names.get(key.slice(end))
    if (member === undefined) continue
    const found = { space, task: key.slice(head.length, end), member, key }
    const rival = newest.getOrInsertComputed(key.slice(0, end), () => found)
    // Reading a value costs more than listing its key, and few tasks have two announcements.
    if (rival !== found && tokenOf(key) > tokenOf(rival.key)) newest.set(key.slice(0, end), found)
  }
  return [...newest.values()]
}
