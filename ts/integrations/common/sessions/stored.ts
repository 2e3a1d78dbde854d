// The stored form of a session: how its versions rank, and when it expires.
import { show } from '../../../common/check.js'
import { HearsayError } from '../../../common/errors.js'
import { applicationEpochMs, epochMs } from '../../../common/timers.js'

export const TTL_MAX_MS = 31_536_000_000_000
/** A smaller difference between the two clocks can be the time between their readings. */
const FAKE_DATE_MIN_MS = 100
/** express-session derives `originalMaxAge` from two readings of the clock, so it can shrink with each request. */
const MAX_AGE_DRIFT_MS = 1_000

/** The fields of a session cookie's JSON form that the storage reads. */
export interface SessionCookie {
  expires?: unknown
  originalExpires?: unknown
  originalMaxAge?: unknown
}

/** The fields of a session's JSON form that the storage reads. */
export interface SessionContent {
  cookie?: SessionCookie | undefined
}

/**
 * Orders the versions of a session. The shared state keeps the version that was stored last, which can be a
 * renewal of outdated content. A renewal keeps the `at` of its content, so here it ranks below every later write.
 */
export interface Rank {
  /** When the content was written, by the writer's clock. It is greater than the `at` of the replaced content. */
  at: number
  /** When the expiry was last moved without a write of the content. */
  renewed?: number | undefined
}

export interface StoredSession extends Rank {
  data: SessionContent
}

const isObject = (value: unknown): value is object => typeof value === 'object' && value !== null
const isOptionalNumber = (value: unknown): boolean => value === undefined || Number.isFinite(value)

export function isStoredSession(value: unknown): value is StoredSession {
  const { at, renewed, data } = (value ?? {}) as Partial<StoredSession>
  return Number.isFinite(at) && isOptionalNumber(renewed) && isObject(data)
}

/** Whether version `a` ranks above version `b`. Every version ranks above a missing one. */
export function outranks(a: Rank, b: Rank | undefined): boolean {
  if (b === undefined) return true
  return a.at === b.at ? (a.renewed ?? 0) > (b.renewed ?? 0) : a.at > b.at
}

/** The rank of new content. It leaves room for `cookieChangeRank` below it. */
export const writeRank = (found: Rank | undefined, now: Now): Rank => ({
  at: Math.max(now.real, (found?.at ?? 0) + 2),
})

/** The rank of unchanged content with a later expiry. */
export const renewalRank = (found: Rank, now: Now): Rank => ({
  at: found.at,
  renewed: Math.max(now.real, (found.renewed ?? 0) + 1),
})

/** The rank of unchanged content with another cookie: above concurrent renewals, and below concurrent writes. */
export const cookieChangeRank = (found: Rank, now: Now): Rank => ({
  ...renewalRank(found, now),
  at: found.at + 1,
})

/** Encodes the properties of a `StoredSession`, without braces. `json` is its `data`. */
export function encodeFields({ at, renewed }: Rank, json: string): string {
  return `"at":${at},${renewed === undefined ? '' : `"renewed":${renewed},`}"data":${json}`
}

const ENCODED_RANK = /^\{"at":(\d+),(?:"renewed":(\d+),)?"data":\{/

/** Reads the rank of an encoded session without parsing its data. Undefined if `encodeFields` did not write it. */
export function decodeRank(text: string): Rank | undefined {
  const [, at, renewed] = ENCODED_RANK.exec(text) ?? []
  return at === undefined ? undefined : { at: Number(at), renewed: renewed ? Number(renewed) : undefined }
}

/** Serializes a session as JSON, which is the form in which express-session compares sessions. */
export function toJson(session: SessionContent): string {
  if (isObject(session)) return JSON.stringify(session)
  throw new HearsayError('ERR_HEARSAY_ARGUMENT', `a session must be an object, got ${show(session)}`)
}

/** The current time on both clocks. They differ in a test with a fake date, which only cookies follow. */
export interface Now {
  real: number
  application: number
}

export const readClocks = (): Now => ({ real: epochMs(), application: applicationEpochMs() })

/** Milliseconds since a version was written or renewed. */
export const ageOf = ({ at, renewed }: Rank, now: Now): number => now.real - (renewed ?? at)

/** Returns a session's remaining lifetime in milliseconds. `ttlMs` applies if the cookie has no expiry. */
export function lifetimeOf(stored: StoredSession, ttlMs: number, now: Now): number {
  const expires = stored.data.cookie?.expires
  const end = expires ? new Date(expires as string).getTime() : Number.NaN
  return Number.isNaN(end) ? ttlMs - ageOf(stored, now) : end - now.application
}

/**
 * Whether extending a session to `lifetimeMs` is worth a write. Each write replicates to every server, so the
 * expiry must move by a tenth of the TTL.
 */
export function isRenewalDue(found: Rank, extendedMs: number, lifetimeMs: number, now: Now): boolean {
  // Under a fake date, the cookie does not show that time has passed.
  const isDateFake = Math.abs(now.real - now.application) > FAKE_DATE_MIN_MS
  return extendedMs >= lifetimeMs / 10 || (isDateFake && ageOf(found, now) >= lifetimeMs / 10)
}

/** Whether two results of `JSON.parse` have the same text, apart from their property `ignored`. */
function isSameJson(a: unknown, b: unknown, ignored?: string): boolean {
  if (!isObject(a) || !isObject(b) || Array.isArray(a) !== Array.isArray(b)) return a === b
  const namesOf = (value: object): string[] => Object.keys(value).filter((name) => name !== ignored)
  const [ours, theirs] = [namesOf(a), namesOf(b)]
  const isSame = (name: string, i: number): boolean =>
    name === theirs[i] && isSameJson(Reflect.get(a, name), Reflect.get(b, name))
  return ours.length === theirs.length && ours.every(isSame)
}

function isSameMaxAge(a: unknown, b: unknown): boolean {
  if (typeof a !== 'number' || typeof b !== 'number') return a === b
  return Math.abs(a - b) <= Math.min(MAX_AGE_DRIFT_MS, Math.abs(b) / 10)
}

/** Whether two cookies in JSON form differ at most in their expiry. */
export function isSameCookie(a: SessionCookie | undefined, b: SessionCookie | undefined): boolean {
  if (!isObject(a) || !isObject(b)) return a === b
  const isSame = (name: string): boolean => {
    if (name === 'expires' || name === 'originalExpires') return true
    return (name === 'originalMaxAge' ? isSameMaxAge : isSameJson)(Reflect.get(a, name), Reflect.get(b, name))
  }
  return Object.keys(a).every(isSame) && Object.keys(b).every((name) => name in a || isSame(name))
}

/** Whether two versions of a session differ at most in their cookie's expiry. */
export const isSameExceptExpiry = (a: SessionContent, b: SessionContent): boolean =>
  isSameJson(a, b, 'cookie') && isSameCookie(a.cookie, b.cookie)
