import { MemberEvent, type NativeEvent } from '../addon/packed.ts'
import type { PartitionHealed } from '../addon/reader.ts'
import { HearsayError } from '../common/errors.ts'
import type { LogLevel } from '../common/log.ts'
import type { Member } from '../common/member.ts'
import type { Problem } from '../health/health.ts'

/** The argument of the `seedFailed` event. */
export interface SeedFailed {
  /** The seed as configured, or `seeds()` if the seed function failed. */
  seed: string
  /** Why the seed failed. */
  error: HearsayError
}

/** The argument of the `lagged` event: what this process missed by falling behind. */
export interface Lagged {
  /**
   * What was missed: cluster `events`, state changes for `watch`, or `broadcasts`, which includes messages
   * from `send`.
   *
   * Iterators miss events when they are slow, and listeners only after a long block of the event loop.
   */
  source: 'events' | 'watch' | 'broadcasts'
  /**
   * How many were missed. `watch` never misses the latest value of a key. `broadcasts` includes those that
   * never arrived.
   */
  dropped: number
  /**
   * For `watch`: the prefix of the loop that last missed a change. Absent if the whole event loop was behind.
   * Slow loops are reported together, at most once a second.
   */
  prefix?: string
  /** The namespace of that loop, unless it watches `cluster.state`. */
  namespace?: string
}

/**
 * The argument of the `rejoined` event.
 *
 * This member has removed values whose deletes it missed over a day ago, and watchers have seen a delete for
 * each. A long merge emits the event about once a second.
 */
export interface Rejoined {
  /** The number of values removed since the previous event. */
  dropped: number
}

// `scripts/build/generate.mjs` builds the table of events in the manual from these comments.
/** The events of a cluster, with the arguments of their listeners. */
export type ClusterEvents = {
  /** A new member has joined, or a member's process has restarted. */
  memberJoined: [member: Member]
  /** A member has stopped responding and is suspected of having failed. */
  memberSuspected: [member: Member]
  /** A suspected member has responded and is alive again. */
  memberRefuted: [member: Member]
  /**
   * A member's process has exited, or a suspect did not respond within `failureDetector.patienceMs`. If it
   * restarts, `memberJoined` follows.
   */
  memberDied: [member: Member]
  /** A member has left gracefully with `leave()`. */
  memberLeft: [member: Member]
  /** A member that was declared dead is reachable again, for example after a network partition. */
  memberRevived: [member: Member]
  /**
   * Other members had declared this member dead, for example while it was paused, and it is rejoining. They
   * may have taken over its ring keys in the meantime.
   */
  declaredDead: [self: Member]
  /** A member's tags or address have changed. */
  memberUpdated: [member: Member]
  /** A partition has healed, and this member has the other side's writes, or has stopped waiting for them. */
  partitionHealed: [healed: PartitionHealed]
  /** This member has joined and received the cluster's state. Emitted once. */
  ready: [self: Member]
  /** A health problem was detected. `health()` lists all current problems. */
  problem: [problem: Problem]
  /** A health problem was resolved. */
  problemEnded: [problem: Problem]
  /** A seed does not resolve or respond. hearsay keeps retrying it. */
  seedFailed: [failure: SeedFailed]
  /** Another live member has this name, so this member stops. */
  nameConflict: [other: Member]
  /** This member has removed values that were deleted during its long absence. */
  rejoined: [rejoined: Rejoined]
  /**
   * This member was too slow or unreachable for too long, and has missed events, state changes or broadcasts.
   */
  lagged: [lagged: Lagged]
  /** A background operation has failed (docs/reference/errors.md#where-errors-arrive). */
  error: [error: Error]
}

/** The log level of each event. `none` means that the addon logs it, with more detail. */
export const EVENTS: Readonly<Record<keyof ClusterEvents, LogLevel | 'none'>> = {
  memberJoined: 'debug',
  memberSuspected: 'none',
  memberRefuted: 'debug',
  memberDied: 'none',
  memberLeft: 'debug',
  memberRevived: 'debug',
  declaredDead: 'warn',
  memberUpdated: 'debug',
  partitionHealed: 'info',
  ready: 'info',
  problem: 'warn',
  problemEnded: 'info',
  seedFailed: 'warn',
  nameConflict: 'error',
  rejoined: 'warn',
  lagged: 'warn',
  error: 'error',
}

/** The fields that an event's argument contributes to {@link ClusterEvent}. */
type EventFields<A> = A extends Member
  ? { member: Member }
  : A extends Problem
    ? { problem: Problem }
    : A extends Error
      ? { error: Error }
      : A

/** An event as `cluster.events()` yields it: a union discriminated by `type`. */
export type ClusterEvent = {
  [K in keyof ClusterEvents]: { type: K } & EventFields<ClusterEvents[K][0]>
}[keyof ClusterEvents]

/** Converts an addon event to a public one; undefined if the event is internal. */
export function toClusterEvent(event: NativeEvent): ClusterEvent | undefined {
  switch (event.type) {
    case 'partitionHealed':
      return { type: event.type, ...event.healed }
    case 'seedFailed': {
      const error = new HearsayError('ERR_HEARSAY_SEED', `${event.seed}: ${event.reason}`)
      return { type: event.type, seed: event.seed, error }
    }
    case 'failed':
      return { type: 'error', error: new HearsayError('ERR_HEARSAY_INTERNAL', event.reason) }
    case 'lagged':
      return undefined
    default:
      if (event instanceof MemberEvent) return { type: event.type, member: event.member }
      return event.type in EVENTS ? (event as ClusterEvent) : undefined
  }
}
