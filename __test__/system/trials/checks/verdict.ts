// Collects what the checkers find.

export type Check = 'safety' | 'recovery' | 'silent failure'

/**
 * What became of a check. It is `postponed` until the recovery if it concerns a process outside the core,
 * `starved` if the machine was short of CPU, and `cancelled` by a documented loss of data.
 */
export type Status = 'checked' | 'postponed' | 'starved' | 'cancelled'

/** For each guarantee, the number of its checks by status. */
export type Tallies = Record<string, Partial<Record<Status, number>>>

export interface Violation {
  check: Check
  /** The heading in docs/reference/guarantees.md, or the page that promises it. */
  guarantee: string
  text: string
  /** When it happened. */
  at: number
}

export class Verdict {
  readonly violations: Violation[] = []
  readonly tallies: Tallies = {}

  fail(guarantee: string, at: number, text: string, check: Check = 'safety'): undefined {
    this.violations.push({ check, guarantee, text, at })
  }

  /** Counts a check. Returns whether it is due now. */
  admits(guarantee: string, status: Status = 'checked'): boolean {
    this.tallies[guarantee] ??= {}
    this.tallies[guarantee][status] = (this.tallies[guarantee][status] ?? 0) + 1
    return status === 'checked'
  }
}
