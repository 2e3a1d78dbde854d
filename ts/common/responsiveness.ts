/** The features that ask whether a blocked member uses them. A report has one bit for each, in this order. */
export const WAITING_FEATURES = ['sessions', 'rateLimit'] as const

/** A feature that waits for other members. */
export type WaitingFeature = (typeof WAITING_FEATURES)[number]

/** A feature that avoids a member after a timeout. Their timeouts differ, so one does not count for another. */
export type AvoidingFeature = WaitingFeature | `cache ${string}` | 'balancer'

/** What a peer's native thread has reported about its own event loop. */
export interface BlockReport {
  /** The peer's process instance, as in `Member.id`. */
  readonly id: string
  /** Counts the blocks of that instance, from 1. */
  readonly episode: number
  /** For how many milliseconds the loop had been blocked, at least, when the peer sent the report. */
  readonly forMs: number
  /** Whether the peer uses a feature. */
  uses(feature: WaitingFeature): boolean
}

/** A block of this member's event loop that was reported to its peers. */
export interface OwnBlock {
  readonly episode: number
  /** Its length in milliseconds. No peer was told a greater length. */
  readonly forMs: number
}

/** Tells features which members do not respond (docs/protocol/failure-detection.md#blocked-members). */
export interface Responsiveness {
  /** Declares that this member uses a feature. Its reports then say so. */
  use(feature: WaitingFeature): void
  /** Returns a member's report, if it says that its event loop is blocked. */
  report(name: string): BlockReport | undefined
  /** Returns all reports, by member name. */
  reports(): ReadonlyMap<string, BlockReport>
  /** Calls `listener` when a report appears, is repeated or is withdrawn. Returns a function that stops it. */
  onChange(listener: () => void): () => void
  /**
   * Returns how often this member has been reported as blocked. If it is reported now, the call withdraws the
   * report, and runs the listeners of `onResume` before it returns.
   */
  ownEpisode(): number
  /** Calls `listener` when this member resumes after a reported block. Returns a function that stops it. */
  onResume(listener: (block: OwnBlock) => void): () => void
  /**
   * Returns undefined, unless this member has just resumed and peers may still skip it. The promise resolves
   * once they have stopped and their earlier messages have been read, or with false after a timeout.
   */
  untilResumeKnown(): Promise<boolean> | undefined
  /** Probes a member until it answers or is gone. */
  probe(name: string): void
  /** For how many milliseconds a member has been blocked or has answered no probe; 0 if it responds. */
  unresponsiveMs(name: string): number
  /**
   * Records that a feature's request to a member has timed out. The member is overdue for a second, and then until
   * it answers a direct probe. `untilAnswered` replaces both conditions, and must not reject.
   */
  markOverdue(feature: AvoidingFeature, name: string, untilAnswered?: () => Promise<unknown>): void
  clearOverdue(feature: AvoidingFeature, name: string): void
  isOverdue(feature: AvoidingFeature, name: string): boolean
}

/**
 * Whether a call may skip a member because of its report. A timeout that the user has set takes precedence, so
 * the reported block must have lasted that long.
 */
export function maySkip(report: BlockReport | undefined, userTimeoutMs = 0): boolean {
  return report !== undefined && report.forMs >= userTimeoutMs
}

/** The view of a cluster in which every member responds. */
export const ALL_RESPONSIVE: Responsiveness = {
  use: () => {},
  report: () => undefined,
  reports: () => new Map(),
  onChange: () => () => {},
  ownEpisode: () => 0,
  onResume: () => () => {},
  untilResumeKnown: () => undefined,
  probe: () => {},
  unresponsiveMs: () => 0,
  markOverdue: () => {},
  clearOverdue: () => {},
  isOverdue: () => false,
}
