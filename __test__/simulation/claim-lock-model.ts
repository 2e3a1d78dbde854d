// The locks under which simulated members decide claims. The model keeps only what the manual guarantees of a
// lock: one valid lease, on the side with the quorum. A holder never waits for the writes of earlier holders.
import { AbortError, HearsayError, stoppedError } from '../../ts/common/errors.ts'
import type { ClaimLock, LockVoter } from '../../ts/coordination/claim/quorum.ts'
import type { Member, World } from './claim-model.ts'

/** A holder without contact loses its lease, and somewhat later the coordinator frees the lock (L6). */
const LEASE_MS = 4_500
const FREED_AFTER_MS = 5_250
/** A voter without contact is replaced after this time. */
const REPLACED_AFTER_MS = 8_000
const TICK_MS = 250

interface Request {
  member: Member
  grant(): void
  reject(error: Error): void
  isGranted: boolean
}

export class LockModel {
  readonly #world: World
  /** The requests for each key in order of arrival. The first one is granted. */
  readonly #queues = new Map<string, Request[]>()
  /** The first voter is the coordinator. */
  #voters: Member[] = []
  /** When each member last had contact with the quorum. */
  readonly #contacts = new Map<Member, number>()
  #updatedAt = Number.NEGATIVE_INFINITY
  #isTicking = false

  constructor(world: World) {
    this.#world = world
  }

  acquire(member: Member, key: string, wait: { timeoutMs: number; signal: AbortSignal }): Promise<ClaimLock> {
    const world = this.#world
    return new Promise((resolve, reject) => {
      let isSettled = false
      const holds = (): boolean => this.#queues.get(key)?.[0] === request && this.#silentMs(member) < LEASE_MS
      const release = async (): Promise<void> => this.#release(key, request)
      const request: Request = {
        member,
        isGranted: false,
        grant() {
          isSettled = true
          resolve({
            get valid() {
              return holds()
            },
            release,
          })
        },
        reject(error) {
          if (isSettled) return
          isSettled = true
          reject(error)
          void release()
        },
      }
      wait.signal.addEventListener('abort', () => request.reject(new AbortError(wait.signal.reason)))
      member.soon(wait.timeoutMs, () => request.reject(new HearsayError('ERR_HEARSAY_NO_QUORUM', 'no lock')))
      world.at(this.#latencyMs(), () => {
        if (isSettled) return
        this.#queues.set(key, [...(this.#queues.get(key) ?? []), request])
        this.#update()
      })
    })
  }

  votersSeenBy(member: Member): LockVoter[] {
    return this.#voters.map((voter, index) => {
      const gone = voter.isRunning ? 'dead' : 'exited'
      return { name: voter.name, coordinator: index === 0, status: member.view.has(voter) ? 'alive' : gone }
    })
  }

  #latencyMs(): number {
    return this.#world.upTo(this.#world.latencyMs + this.#world.regions.farthestMs)
  }

  #release(key: string, request: Request): void {
    request.isGranted = true
    this.#world.at(this.#latencyMs(), () => {
      this.#remove(key, request)
      this.#update()
    })
  }

  #remove(key: string, request: Request): void {
    const rest = (this.#queues.get(key) ?? []).filter((other) => other !== request)
    if (rest.length > 0) this.#queues.set(key, rest)
    else this.#queues.delete(key)
  }

  /** Whether a member's native thread runs, and is on the side of a partition that has the quorum. */
  #hasContact(member: Member): boolean {
    const isUp = (one: Member): boolean => one.isRunning && (!one.isPaused || one.isBlocked)
    const voters = this.#voters.filter(({ isRunning }) => isRunning)
    const side = voters.filter((voter) => isUp(voter) && voter.isCutOff === member.isCutOff)
    const surplus = 2 * side.length - voters.length
    return isUp(member) && (surplus > 0 || (surplus === 0 && side.includes(this.#voters[0] as Member)))
  }

  #silentMs(member: Member): number {
    return this.#hasContact(member) ? 0 : this.#world.time - (this.#contacts.get(member) ?? 0)
  }

  /** Replaces the voters that have exited or lost contact. The group has three voters, or five of seven members. */
  #updateVoters(): void {
    const { running, time } = this.#world
    if (!this.#voters.some(({ isRunning }) => isRunning)) this.#voters = running.slice(0, 1)
    // No update runs while no lock is requested, so a longer gap proves no silence.
    const wasIdle = time - this.#updatedAt > 2 * TICK_MS
    this.#updatedAt = time
    const reachable = running.filter((member) => this.#hasContact(member))
    for (const member of wasIdle ? running : reachable) this.#contacts.set(member, time)
    if (reachable.length === 0) return
    const kept = this.#voters.filter((voter) => voter.isRunning && this.#silentMs(voter) < REPLACED_AFTER_MS)
    const known = reachable.filter((member) => !kept.includes(member) && kept[0]?.view.has(member))
    this.#voters = [...kept, ...known.reverse()].slice(0, Math.max(kept.length, running.length < 7 ? 3 : 5))
  }

  #update(): void {
    this.#updateVoters()
    for (const key of [...this.#queues.keys()]) this.#advance(key)
    if (this.#isTicking || this.#queues.size === 0) return
    this.#isTicking = true
    this.#world.at(TICK_MS, () => {
      this.#isTicking = false
      this.#update()
    })
  }

  #advance(key: string): void {
    const queue = this.#queues.get(key) ?? []
    const [first] = queue
    if (first?.isGranted) {
      const { member } = first
      const hasLeft = !member.isRunning && !member.hasCrashed
      if (!hasLeft && this.#silentMs(member) < FREED_AFTER_MS) return
      this.#remove(key, first)
    }
    for (const request of queue) if (!request.member.isRunning) request.reject(stoppedError())
    const waiting = this.#queues.get(key) ?? []
    const next = waiting.find(({ member, isGranted }) => !isGranted && this.#hasContact(member))
    if (next === undefined) return
    next.isGranted = true
    this.#queues.set(key, [next, ...waiting.filter((other) => other !== next)])
    next.member.soon(this.#latencyMs(), next.grant)
  }
}
