// Collects what the checkers find.

export type Check = 'safety' | 'recovery' | 'silent failure'

export interface Violation {
  check: Check
  /** The heading in docs/guarantees.md, or the page that promises it. */
  guarantee: string
  text: string
  /** When it happened. */
  at: number
}

export class Verdict {
  readonly violations: Violation[] = []
  /** For each guarantee, how many calls were checked. */
  readonly checked: Record<string, number> = {}
  /**
   * For each guarantee and reason, how many calls were not checked because the schedule violated an
   * assumption.
   */
  readonly excused: Record<string, number> = {}

  fail(guarantee: string, at: number, text: string, check: Check = 'safety'): undefined {
    this.violations.push({ check, guarantee, text, at })
  }

  /** Counts a call as checked or, if there is an `excuse`, as excused. Returns whether to check it. */
  admits(guarantee: string, excuse?: string): boolean {
    if (excuse === undefined) this.checked[guarantee] = (this.checked[guarantee] ?? 0) + 1
    else this.excused[`${guarantee}: ${excuse}`] = (this.excused[`${guarantee}: ${excuse}`] ?? 0) + 1
    return excuse === undefined
  }
}
