// Decides how an entry of a backup is written to a state that may have newer entries. Some features keep
// several entries for one thing, and rewinding only one of them would give a value that never existed.
//
// The restoring member may be an agent that has not loaded these features, and users choose most of their
// namespaces. Their entries are therefore recognized by key and value.
import { randomBytes } from 'node:crypto'
import { CounterTotal, FLOOR_KEY, PERIOD_MS } from '../../common/counter-layout.ts'
import { attempt } from '../../common/errors.ts'
import { isNumber, isRecord, isString, listOf, recordOf } from '../../common/shapes.ts'
import { epochMs } from '../../common/timers.ts'
import { isRosterRecord } from '../../coordination/roster/record.ts'
import { ROSTERS_NAMESPACE } from '../../coordination/roster/rosters.ts'
import { type CounterEntry, parseStored, type RestoreResult } from './backup-format.ts'

/** Expiry times that are this close count as equal, because each restore rounds them. */
const EXPIRY_TOLERANCE_MS = 1_000
/** The namespaces in which the Next.js handlers record when each tag was last revalidated. */
const REVALIDATION_NAMESPACES: ReadonlySet<string | undefined> = new Set(['next', 'next-use-cache'])
/** The state key of a value of better-auth: `=` and a hash. */
const AUTH_VALUE_KEY = /^=[\w-]{43}$/

/** The current, encoded values of one namespace. */
export interface CurrentValues {
  get(key: string): Uint8Array | undefined
  ttlMs(key: string): number | undefined
  entries(options: { prefix: string }): [string, Uint8Array][]
}

/** An encoded value, with its key within its namespace. */
export interface StoredValue {
  readonly key: string
  readonly bytes: Uint8Array
  /** The remaining TTL: `Infinity` if there is none, and zero or less if the value has expired. */
  readonly ttlMs: number
}

/** The writes that restore one entry. */
export interface RestorePlan extends Pick<RestoreResult, 'action' | 'reason' | 'previous'> {
  readonly write?: StoredValue
  /** A key of the same namespace that would hide the restored value. */
  readonly remove?: string
  /** Existing keys of the same namespace that other members also need for the restored value. */
  readonly dependsOn?: readonly string[]
}

const jsonValue = (key: string, value: unknown, ttlMs: number = Number.POSITIVE_INFINITY): StoredValue => {
  return { key, bytes: Buffer.from(JSON.stringify(value)), ttlMs }
}

/** Plans the single write that gives a counter its saved value (N9). */
export function planCounter(current: CurrentValues, { key, sum, period }: CounterEntry): RestorePlan {
  const entries = current.entries({ prefix: `${key}\0` })
  if (entries.length === 0)
    return { action: 'created', previous: '0', write: jsonValue(`${key}\0`, [period, sum]) }
  const total = new CounterTotal(parseStored(current.get(FLOOR_KEY)))
  for (const [stateKey, bytes] of entries) total.add(stateKey, parseStored(bytes))
  const [previous, difference] = [String(total.sum), BigInt(sum) - total.sum]
  const dependsOn = entries.map(([stateKey]) => stateKey)
  if (difference === 0n) return { action: 'unchanged', previous, dependsOn }
  const openPeriod = Math.max(Math.floor(epochMs() / PERIOD_MS), total.upTo + 1)
  const partKey = `${key}\0${openPeriod}\0${randomBytes(8).toString('base64url')}`
  return { action: 'changed', previous, dependsOn, write: jsonValue(partKey, String(difference)) }
}

const isSession = recordOf<{ at: number; data: object }>({ at: isNumber, data: isRecord })

/** A session is stored at `+ID`, and a logout marker at `-ID` hides it. */
function planSession(current: CurrentValues, saved: StoredValue): RestorePlan | undefined {
  const { key, ttlMs } = saved
  const older = key.startsWith('+') && Number.isFinite(ttlMs) ? parseStored(saved.bytes) : undefined
  if (!isSession(older)) return undefined
  const marker = `-${key.slice(1)}`
  if (parseStored(current.get(marker)) === 1) return { action: 'changed', write: saved, remove: marker }
  const newer = parseStored(current.get(key))
  if (!isSession(newer) || newer.at <= older.at) return undefined
  // Keep the newer version's rank. Servers that have cached that version would store it again over a lower one.
  return planPlainValue(current, jsonValue(key, { ...newer, data: older.data }, ttlMs))
}

const isSessionList = listOf(
  recordOf<{ token: string; expiresAt: number }>({ token: isString, expiresAt: isNumber }),
)
const isApiKeyList = listOf(isString)

/** better-auth passes its values as JSON text, so they are encoded twice. */
function parseAuthValue(bytes: Uint8Array | undefined): unknown {
  const text = parseStored(bytes)
  return isString(text) ? attempt(() => JSON.parse(text)) : undefined
}

/**
 * Skips an API key of better-auth that has a deletion marker at `!HASH`. Merges a user's list of sessions or
 * API keys with the current list, because the user could not revoke newer ones that the list omits.
 * better-auth can still reject a restored session, if it has since revoked all sessions of that user.
 */
function planAuthValue(current: CurrentValues, saved: StoredValue): RestorePlan | undefined {
  const { key } = saved
  if (!AUTH_VALUE_KEY.test(key)) return undefined
  const [older, newer] = [parseAuthValue(saved.bytes), parseAuthValue(current.get(key))]
  const revokedId = parseStored(current.get(`!${key.slice(1)}`))
  if (revokedId === '' || (isRecord(older) && revokedId === String(older.id)))
    return { action: 'skipped', reason: 'revoked API keys stay revoked' }
  const ttlMs = Math.max(saved.ttlMs, current.ttlMs(key) ?? 0)
  const planList = (items: Iterable<unknown>): RestorePlan =>
    planPlainValue(current, jsonValue(key, JSON.stringify([...items]), ttlMs))
  if (isSessionList(older) && isSessionList(newer))
    return planList(new Map([...older, ...newer].map((session) => [session.token, session])).values())
  if (isApiKeyList(older) && isApiKeyList(newer)) return planList(new Set([...older, ...newer]))
  return undefined
}

function planPlainValue(current: CurrentValues, write: StoredValue): RestorePlan {
  const bytes = current.get(write.key)
  if (bytes === undefined) return { action: 'created', write }
  const ttlMs = current.ttlMs(write.key) ?? 0
  const hasSameExpiry = ttlMs === write.ttlMs || Math.abs(ttlMs - write.ttlMs) < EXPIRY_TOLERANCE_MS
  // Write an equal value too, so that it overrides earlier writes that have not arrived here.
  return {
    action: hasSameExpiry && Buffer.compare(bytes, write.bytes) === 0 ? 'unchanged' : 'changed',
    write,
  }
}

/** Keeps a roster that exists. An older one would name owners that have since dropped their data. */
function planRoster(current: CurrentValues, saved: StoredValue): RestorePlan {
  if (!isRosterRecord(parseStored(saved.bytes))) return { action: 'skipped', reason: 'a roster is malformed' }
  const plan = planPlainValue(current, saved)
  if (!isRosterRecord(parseStored(current.get(saved.key)))) return plan
  // Even an equal value is not written, because it could overwrite a concurrent update.
  if (plan.action === 'unchanged') return { action: 'unchanged', dependsOn: [saved.key] }
  return { action: 'skipped', reason: 'rewinding a roster would route keys to members that lack their data' }
}

/** Plans the restore of any entry that is not a counter. */
export function planValue(
  current: CurrentValues,
  namespace: string | undefined,
  saved: StoredValue,
): RestorePlan {
  if (saved.ttlMs <= 0) return { action: 'expired' }
  if (namespace === undefined) return planPlainValue(current, saved)
  if (namespace === `hearsay/${ROSTERS_NAMESPACE}`) return planRoster(current, saved)
  const plan = planSession(current, saved) ?? planAuthValue(current, saved) ?? planPlainValue(current, saved)
  if (plan.action === 'changed' && REVALIDATION_NAMESPACES.has(namespace))
    return { action: 'skipped', reason: 'rewinding a Next.js revalidation would serve stale pages' }
  return plan
}
