import type { BlockedLoops } from '../../ts/native.ts'

/** Models what one member's addon knows about blocked event loops. Phases are odd while a loop is blocked. */
export class BlockReports {
  /** This member's phase. */
  status = 0
  version = 0
  readonly #phases = new Map<string, number>()
  readonly #blocked = new Set<string>()

  block(): void {
    if (this.status % 2 === 0) this.status++
  }

  /** Returns whether this member was reported as blocked. */
  resume(): boolean {
    if (this.status % 2 === 0) return false
    this.status++
    this.version++
    this.#blocked.clear()
    return true
  }

  /** Handles a peer's phase. `seen` is the phase of this member when the peer sent it. */
  receive(name: string, phase: number, seen: number): void {
    if (phase < (this.#phases.get(name) ?? 0)) return
    this.#phases.set(name, phase)
    this.version++
    if (phase % 2 === 1 && seen === this.status) this.#blocked.add(name)
    else this.#blocked.delete(name)
  }

  forget(name: string): void {
    this.#phases.delete(name)
    this.expire(name)
  }

  /** Withdraws the report of a peer that has stopped repeating it. */
  expire(name: string): void {
    if (this.#blocked.delete(name)) this.version++
  }

  read(): BlockedLoops {
    const peers = [...this.#blocked].map((name) => {
      const episode = Math.ceil((this.#phases.get(name) ?? 0) / 2)
      return { name, id: name, episode, forMs: 900, ageMs: 0, features: 0 }
    })
    return { peers, episode: Math.floor(this.status / 2), forMs: 900, isResumeKnown: true }
  }
}
