import { MemberEvent, type NativeEvent } from '../addon/packed.js'
import type { PartitionHealed } from '../addon/reader.js'
import { distance, nearest } from '../common/check.js'
import { HearsayError } from '../common/errors.js'
import type { LogLevel } from '../common/log.js'
import type { Member } from '../common/member.js'
import type { Problem } from '../health/health.js'

/** A seed that did not answer. It is tried again. */
export interface SeedFailed {
  /** The seed as the user wrote it; `seeds()` for the function that returns them. */
  seed: string
  error: HearsayError
}

/** Events, changes or messages that this process missed because it read too slowly. */
export interface Lagged {
  /**
   * What was missed. `events`: events of the cluster, by iterators and, after a long block of the event loop, by listeners. `watch`:
   * changes of the state. `broadcasts`: broadcasts, and messages by `send`.
   */
  source: 'events' | 'watch' | 'broadcasts'
  /**
   * How many. For `watch` only older values are missed, never the newest of a key. For `broadcasts` this includes those that never arrived.
   */
  dropped: number
}

/**
 * This member was cut off for longer than deletes are remembered (a day), so its old entries could bring back keys that others have
 * deleted. It dropped these entries, took a new generation and gets the state of the others. Watchers see dropped keys that do not come
 * back as deletes.
 */
export interface Rejoined {
  /** How many keys were dropped: those that had a value and were last written over 12 hours ago. */
  dropped: number
}

/**
 * The events of a cluster and the arguments of their listeners. `scripts/build/generate.mjs` writes the table of `docs/api.md` from the comments.
 */
export type ClusterEvents = {
  /** A member is seen for the first time, or its process has restarted. */
  memberJoined: [member: Member]
  /** Other members get no answer from it. */
  memberSuspected: [member: Member]
  /** It was suspected, and has answered after all. */
  memberRefuted: [member: Member]
  /**
   * Its process has ended, or it did not answer within `failureDetector.patienceMs` after it was suspected. `memberJoined` follows when the
   * process is back.
   */
  memberDied: [member: Member]
  /** It called `leave()`. */
  memberLeft: [member: Member]
  /** It was declared dead and is back, for example after a partition. */
  memberRevived: [member: Member]
  /** Its tags or its address changed. */
  memberUpdated: [member: Member]
  /** Members came back, and the states of both sides were merged. */
  partitionHealed: [healed: PartitionHealed]
  /** This member has joined and has the state. Emitted once. */
  ready: [self: Member]
  /** Something is wrong with this member or around it. `health()` lists all problems. */
  problem: [problem: Problem]
  /** A problem is over. */
  problemEnded: [problem: Problem]
  /** A seed does not resolve or does not answer. It is tried again. */
  seedFailed: [failure: SeedFailed]
  /** Another living member has this name. This member stops. */
  nameConflict: [other: Member]
  /** This member was cut off for over a day. It has dropped its old keys (`dropped` is their number) and takes the state of the others. */
  rejoined: [rejoined: Rejoined]
  /**
   * This member was too slow, or cut off for too long, and has missed something. `source` says whether `events`, changes for `watch`, or
   * `broadcasts`.
   */
  lagged: [lagged: Lagged]
  /** Something failed that no call can report (docs/errors.md#where-errors-arrive). */
  error: [error: Error]
}

/** The level at which each event is logged. `none`: the log has it from elsewhere, with more evidence. */
export const EVENTS: Readonly<Record<keyof ClusterEvents, LogLevel | 'none'>> = {
  memberJoined: 'debug',
  memberSuspected: 'none',
  memberRefuted: 'debug',
  memberDied: 'none',
  memberLeft: 'debug',
  memberRevived: 'debug',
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

/** The argument of an event as its fields: a member, a problem and an error are one field. */
type Fields<A> = A extends Member
  ? { member: Member }
  : A extends Problem
    ? { problem: Problem }
    : A extends Error
      ? { error: Error }
      : A

/** The events of a cluster as one union on `type`, as `events()` gives them. */
export type ClusterEvent = {
  [K in keyof ClusterEvents]: { type: K } & Fields<ClusterEvents[K][0]>
}[keyof ClusterEvents]

/** Throws if this is a misspelt event, whose listener would never be called. Programs may use other names for events of their own. */
export function checkEventName(name: unknown): void {
  if (typeof name !== 'string' || Object.hasOwn(EVENTS, name)) return
  const meant = nearest(name, Object.keys(EVENTS))
  const letters = name.replace(/[^a-z]/gi, '').toLowerCase()
  if (letters === meant.toLowerCase() || (meant.length >= 8 && distance(name, meant) <= 2)) {
    const text = `there is no event '${name}'; did you mean '${meant}'?`
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', text)
  }
}

/** Turns an event of the addon into one for users; undefined if only the cluster itself needs it. */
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
