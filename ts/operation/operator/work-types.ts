// The descriptions of jobs and rosters. The live page is checked against them, so they import no Node.js types.
import type { RosterMember } from '../../coordination/roster/types.ts'

/** Identifies a job: the calls of `leadEach` with one name, in one namespace. */
export interface JobName {
  readonly name: string
  readonly namespace?: string | undefined
}

/** One job, without the names of its keys. */
export interface JobSummary extends JobName {
  readonly keys: number
  /** The number of keys whose function runs on no member. */
  readonly unassigned: number
  /** The number of keys that each worker leads, in natural order of the members' names. */
  readonly workers: readonly { readonly name: string; readonly keys: number }[]
  /** The workers for which `health()` reports `member-dead`, if any. Their lists still count in `keys`. */
  readonly deadWorkers?: readonly string[]
}

/** A key of a job, and the member that leads it. */
export interface JobKey {
  readonly key: string
  readonly worker: string | null
  /** For a key without a worker: the member whose aborted function has not returned yet. */
  readonly stoppingOn?: string
}

/** One job with its keys. */
export interface JobDetails extends JobSummary {
  /** In natural order. */
  readonly list: readonly JobKey[]
  /** The number of keys without a worker that `list` lacks, because no worker has named them. */
  readonly unnamed: number
}

/** A member of a roster, with the fraction of all keys whose first owner it is. */
export interface SharingMember extends RosterMember {
  readonly share: number
  /** The share after the pending change, if there is one. */
  readonly nextShare?: number
}

/** One roster. All lists are in natural order. */
export interface RosterSummary {
  readonly name: string
  readonly version: number
  readonly members: readonly SharingMember[]
  /** The members that own data or are about to, but are not live. */
  readonly missing: readonly string[]
  /** The command that removes the first missing member, unless that is the roster's last member. */
  readonly removeCommand?: string
  /** The pending change. When it waits for no member's `fill`, it waits for a quorum to record its completion. */
  readonly change: { readonly waitsFor: readonly string[] } | null
}
