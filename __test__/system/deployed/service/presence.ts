import type { Patience } from './api.ts'
import type { Counts } from './counts.ts'

interface Observer {
  name: string
  people: ReadonlySet<string>
}

interface Status {
  isOnline: boolean
  deadline: number
  /** Whether each observer was last right. It has no entry while it may still show the previous status. */
  shown: Map<Observer, boolean>
}

/** Counts each time that a tab starts to show a user wrongly: by a flicker, or by missing a change for too long. */
export class PresenceCheck {
  readonly #counts: Counts
  readonly #patience: Patience
  readonly #users = new Map<string, Status>()

  constructor(counts: Counts, patience: Patience) {
    this.#counts = counts
    this.#patience = patience
  }

  /** Records that a user has opened or closed the lobby. */
  set(user: string, isOnline: boolean, now = performance.now()): void {
    const { joinMs, leaveMs } = this.#patience
    this.#users.set(user, { isOnline, deadline: now + (isOnline ? joinMs : leaveMs), shown: new Map() })
  }

  isRight({ people }: Observer): boolean {
    return [...this.#users].every(([user, { isOnline }]) => people.has(user) === isOnline)
  }

  /** Whether each observer has shown this user's status, or has been counted as wrong. */
  isJudged(user: string, observers: Observer[]): boolean {
    return observers.every((observer) => this.#users.get(user)?.shown.has(observer))
  }

  check(observer: Observer, now = performance.now()): void {
    for (const [user, { isOnline, deadline, shown }] of this.#users) {
      const isRight = observer.people.has(user) === isOnline
      if (!isRight && !shown.has(observer) && now < deadline) continue
      if (!isRight && shown.get(observer) !== false) {
        const how = `${shown.has(observer) ? 'again' : 'still'} shows ${user} as ${isOnline ? 'offline' : 'online'}`
        this.#counts.fault('wrong presence', `${observer.name} ${how}`)
      }
      shown.set(observer, isRight)
    }
  }
}
