// The state value of a roster, and the changes that atomic updates make to it.

import { randomInt } from 'node:crypto'
import { show } from '../../common/check.ts'
import { HearsayError } from '../../common/errors.ts'
import { flagForShell } from '../../common/plain.ts'
import {
  either,
  isCount,
  isNumber,
  isString,
  listOf,
  oneOf,
  optional,
  recordOf,
} from '../../common/shapes.ts'

export const WEIGHT_MAX = 1_000
const MEMBERS_MAX = 1_000
/** Limits a ring to a million points, which every member must build. */
const TOTAL_WEIGHT_MAX = 10_000
/** A roster remembers this many removed names, and then forgets the oldest. */
const REMOVED_MAX = 1_000
const VERSION_STEP = 1_000_000

/** A member's place on the ring. */
export interface RosterEntry {
  readonly name: string
  readonly weight: number
  readonly zone: string | null
  /** The ID of the storage directory that has the member's data, or `null` if that directory is lost. */
  readonly directory: string | null
}

export interface RosterRecord {
  readonly version: number
  readonly current: readonly RosterEntry[]
  /** Replaces `current` when each of its members has copied its data. */
  readonly next?: readonly RosterEntry[] | undefined
  readonly removed: readonly string[]
}

export const EMPTY_RECORD: RosterRecord = { version: 0, current: [], removed: [] }

const isName = (value: unknown): value is string => isString(value) && value !== '' && value.isWellFormed()
const isWeight = (value: unknown): value is number => isNumber(value) && value > 0 && value <= WEIGHT_MAX
const isNameOrNull = either(isName, oneOf(null))
const isEntryList = listOf(
  recordOf<RosterEntry>({ name: isName, weight: isWeight, zone: isNameOrNull, directory: isNameOrNull }),
)
const isWithinLimits = (entries: readonly RosterEntry[]): boolean =>
  entries.length <= MEMBERS_MAX && entries.reduce((sum, { weight }) => sum + weight, 0) <= TOTAL_WEIGHT_MAX
const isRing = (value: unknown): value is RosterEntry[] =>
  isEntryList(value) &&
  value.length > 0 &&
  isWithinLimits(value) &&
  new Set(value.map(({ name }) => name)).size === value.length

/** Whether a stored value is a roster from which every member can build its rings. */
export const isRosterRecord: (value: unknown) => value is RosterRecord = recordOf<RosterRecord>({
  version: (value): value is number => isCount(value) && value < Number.MAX_SAFE_INTEGER / 2,
  current: isRing,
  next: optional(isRing),
  removed: listOf(isString),
})

/** Validates a stored value. A missing value is an empty roster. */
export function parseRecord(value: unknown, roster: string): RosterRecord {
  if (value === undefined) return EMPTY_RECORD
  if (isRosterRecord(value)) return value
  const remedy = 'Restore the namespace hearsay/rosters from a backup.'
  throw new HearsayError('ERR_HEARSAY_CODEC', `the stored roster ${show(roster)} is malformed. ${remedy}`)
}

export const findEntry = (
  entries: readonly RosterEntry[] | undefined,
  name: string,
): RosterEntry | undefined => entries?.find((entry) => entry.name === name)

/**
 * The low digits are random, because an update that a partition interrupts is visible on its caller's side
 * until it is overwritten. It must not share its version with the update that replaces it.
 */
const versionAfter = ({ version }: RosterRecord): number =>
  (Math.floor(version / VERSION_STEP) + 1) * VERSION_STEP + randomInt(VERSION_STEP)

/** Adds a member or updates its entry. Returns `record` itself if nothing changes. */
export function withMember(record: RosterRecord, entry: RosterEntry, roster: string): RosterRecord {
  const version = versionAfter(record)
  // The first member has nothing to copy.
  if (record.current.length === 0) return { ...record, version, current: [entry] }
  const owner = findEntry(record.current, entry.name)
  const hasLostData = owner !== undefined && owner.directory !== null && owner.directory !== entry.directory
  // The entry keeps its place. Without it, its keys would pass to other members that lack them too.
  const current = record.current.map((one) =>
    hasLostData && one === owner ? { ...one, directory: null } : one,
  )
  const planned = record.next ?? record.current
  const listed = findEntry(planned, entry.name)
  // A member that restarts while it is leaving must still serve its data.
  if (owner !== undefined && listed === undefined)
    return hasLostData ? { ...record, version, current } : record
  if (record.removed.includes(entry.name)) throw removedError(entry.name, roster)
  if (listed?.weight === entry.weight && listed.zone === entry.zone && listed.directory === entry.directory)
    return record
  const next = [...planned.filter((one) => one !== listed), entry]
  if (isWithinLimits(next)) return { ...record, version, current, next }
  const limits = `at most ${MEMBERS_MAX} members with a total weight of ${TOTAL_WEIGHT_MAX}`
  throw new HearsayError('ERR_HEARSAY_BUSY', `the roster ${show(roster)} is full: it can have ${limits}`)
}

function removedError(name: string, roster: string): HearsayError {
  const text = `${show(name)} was removed from the roster ${show(roster)}, so its data is outdated`
  const remedy = `Delete that data, and then call forget or run: hearsay ring ${flagForShell('roster', roster)} ${flagForShell('forget', name)}`
  return new HearsayError('ERR_HEARSAY_NAME_CONFLICT', `${text}. ${remedy}`)
}

/** Begins to remove a member. */
export function withoutMember(record: RosterRecord, name: string, roster: string): RosterRecord {
  if (record.removed.includes(name)) return record
  const planned = record.next ?? record.current
  const next = planned.filter((entry) => entry.name !== name)
  if (next.length === planned.length)
    throw new HearsayError(
      'ERR_HEARSAY_UNKNOWN_MEMBER',
      `the roster ${show(roster)} has no member ${show(name)}`,
    )
  if (next.length === 0)
    throw new HearsayError(
      'ERR_HEARSAY_ARGUMENT',
      `${show(name)} is the last member of the roster ${show(roster)}`,
    )
  return {
    ...record,
    version: versionAfter(record),
    next,
    removed: [...record.removed, name].slice(-REMOVED_MAX),
  }
}

/** Lets a removed member join again. */
export function withoutRemovedName(record: RosterRecord, name: string, roster: string): RosterRecord {
  if (findEntry(record.current, name) ?? findEntry(record.next, name))
    throw new HearsayError('ERR_HEARSAY_ARGUMENT', `${show(name)} is still in the roster ${show(roster)}`)
  if (!record.removed.includes(name)) return record
  return { ...record, removed: record.removed.filter((other) => other !== name) }
}

/** Completes the pending change, unless another change has replaced the one with this version. */
export function withChangeCompleted(record: RosterRecord, version: number): RosterRecord {
  const { next, ...rest } = record
  if (next === undefined || record.version !== version) return record
  return { ...rest, version: versionAfter(record), current: next }
}
