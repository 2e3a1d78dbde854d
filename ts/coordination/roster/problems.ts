// The health problems of the rosters that a member has opened.
import { show } from '../../common/check.ts'
import { messageOf } from '../../common/errors.ts'
import type { HealthProbe } from '../../internals.ts'
import { STUCK_AFTER_ABORT_MS } from '../leader-runs.ts'
import { removalCommand, rosterCommand } from './command.ts'
import type { Roster } from './index.ts'
import { isMissing } from './members.ts'

/** Maximum members of one roster that a health problem names. */
const LISTED_MEMBERS_MAX = 10
/** A step of a change is reported after this many failures. Fewer are normal while a replica restarts. */
const REPORTED_FAILURES_MIN = 5
const ERROR_LENGTH_MAX = 200
/** A hung `fill` looks like a long copy, so one call is only reported after this time, and is never aborted. */
const LONG_FILL_MS = 300_000

type Opened = ReadonlyMap<string, Roster>
type Found = ReturnType<HealthProbe>

function listNames(names: readonly string[]): string {
  const more = names.length > LISTED_MEMBERS_MAX ? ` and ${names.length - LISTED_MEMBERS_MAX} more` : ''
  return names.slice(0, LISTED_MEMBERS_MAX).join(', ') + more
}

/** Finds the members that own data or are about to, but are not live. */
export function findMissingMembers(opened: Opened): Found {
  const found = [...opened].flatMap(([name, roster]) => {
    const members = roster.members()
    const missing = members.filter(isMissing).map((member) => member.name)
    if (missing.length === 0) return []
    const waits = roster.next === undefined ? '' : ', and its pending change waits'
    const command = removalCommand(name, members)
    return { text: `the roster ${show(name)} is missing ${listNames(missing)}${waits}`, missing, command }
  })
  if (found.length === 0) return undefined
  return {
    code: 'roster-member-missing',
    detail: found.map(({ text }) => text).join('; '),
    facts: { missing: found.reduce((sum, { missing }) => sum + missing.length, 0) },
    command: found.find(({ command }) => command !== undefined)?.command,
  }
}

/** Finds the members whose keys have one replica less, because they have lost their directory. */
export function findLostCopies(opened: Opened): Found {
  const found = [...opened]
    .map(([name, roster]) => ({ name, ...roster.lostCopies() }))
    .filter(({ lost }) => lost.length > 0)
  if (found[0] === undefined) return undefined
  const names = new Set(found.flatMap(({ lost }) => lost))
  return {
    code: 'roster-copy-lost',
    detail: found
      .map(({ name, lost }) => `the roster ${show(name)} has lost the data of ${listNames(lost)}`)
      .join('; '),
    facts: { members: names.size, self: Number(found.some(({ isOwn }) => isOwn)) },
    command: rosterCommand(found[0].name),
  }
}

/** Finds a pending change that keeps failing on this member. */
export function findFailingChange(opened: Opened): Found {
  for (const [name, { failures }] of opened) {
    if (failures.length < REPORTED_FAILURES_MIN) continue
    const error = messageOf(failures.at(-1)?.error).slice(0, ERROR_LENGTH_MAX)
    const detail = `the change of the roster ${show(name)} fails repeatedly: ${error}`
    return { code: 'work-failing', detail, facts: { failures: failures.length } }
  }
  return undefined
}

/** Finds a `fill` of this member that ignores its signal, or may be hung. */
export function findStuckFill(opened: Opened): Found {
  for (const [name, { runningFill }] of opened) {
    if (runningFill === undefined) continue
    const { forMs, abortedForMs } = runningFill
    const isIgnoring = abortedForMs >= STUCK_AFTER_ABORT_MS
    if (!isIgnoring && forMs < LONG_FILL_MS) continue
    const state = isIgnoring
      ? `still runs ${STUCK_AFTER_ABORT_MS / 1_000} s after its signal was aborted`
      : `has run for ${Math.floor(forMs / 60_000)} minutes, so it is hung or has much to copy`
    return {
      code: 'work-stuck',
      detail: `the fill of the roster ${show(name)} ${state}`,
      facts: { functions: 1 },
    }
  }
  return undefined
}
