// The stored form of a session: how its versions rank, and when it expires.

import { randomInt } from 'node:crypto'
import { show } from '../../../common/check.ts'
import { HearsayError } from '../../../common/errors.ts'
import { isObject } from '../../../common/shapes.ts'
import { applicationEpochMs, epochMs } from '../../../common/timers.ts'

/** A smaller difference between the two clocks can be the time between their readings. */
const FAKE_DATE_MIN_MS = 100
/** express-session derives `originalMaxAge` from two readings of the clock, so it can shrink with each request. */
const MAX_AGE_DRIFT_MS = 1_000
/** koa-session asks its stores to keep a session this much longer, so that it can emit `session:expired`. */
const KOA_GRACE_MS = 10_000
/** A renewal is stored only if it moves the expiry by at least the TTL divided by this. */
export const RENEWALS_PER_TTL = 10
/** A write ranks at least this far above the content that it replaces, which leaves room for `cookieChangeRank`. */
export const WRITE_RANK_STEP = 2

/** The fields of a session cookie's JSON form that the storage reads. */
export interface SessionCookie {
  expires?: unknown
  originalExpires?: unknown
  originalMaxAge?: unknown
}

/** The fields of a session's JSON form that the storage reads. */
export interface SessionContent {
  cookie?: SessionCookie | undefined
  /** koa-session stores no cookie, only this expiry in epoch milliseconds. */
  _expire?: unknown
  /** Since version 11.2, @fastify/session keeps a session's key in `regenerate`, and replaces its generation. */
  __fastifySessionMetadata?: { generation?: unknown } | undefined
}

/** Returns the ID under which @fastify/session knows a session. Undefined for all other sessions. */
export function generationOf(data: SessionContent): string | undefined {
  const generation = data.__fastifySessionMetadata?.generation
  return typeof generation === 'string' ? generation : undefined
}

/**
 * Orders the versions of a session. The shared state keeps the version that was stored last, which can be a
 * renewal of outdated content. A renewal keeps the `at` of its content, so here it ranks below every later write.
 */
export interface Rank {
  /** Grows with each new generation, so that no write of a replaced generation ranks above its successor. */
  epoch?: number | undefined
  /** When the content was written, by the writer's clock. It is greater than the `at` of the replaced content. */
  at: number
  /** When the expiry was last moved without a write of the content. */
  renewed?: number | undefined
}

export interface StoredSession extends Rank {
  data: SessionContent
}

const isOptionalNumber = (value: unknown): boolean => value === undefined || Number.isFinite(value)

export function isStoredSession(value: unknown): value is StoredSession {
  const { epoch, at, renewed, data } = (value ?? {}) as Partial<StoredSession>
  return Number.isFinite(at) && isOptionalNumber(epoch) && isOptionalNumber(renewed) && isObject(data)
}

/** Whether version `a` ranks above version `b`. Every version ranks above a missing one. */
export function outranks(a: Rank, b: Rank | undefined): boolean {
  if (b === undefined) return true
  if (a.epoch !== b.epoch) return (a.epoch ?? 0) > (b.epoch ?? 0)
  return a.at === b.at ? (a.renewed ?? 0) > (b.renewed ?? 0) : a.at > b.at
}

/** Whether version `a` ranks above version `b` by more than a renewal. */
export const hasNewerContent = ({ epoch, at }: Rank, b: Rank): boolean => outranks({ epoch, at }, b)

/** The rank of new content. */
export const writeRank = (found: Rank | undefined, now: Now): Rank => ({
  epoch: found?.epoch,
  at: Math.max(now.real, (found?.at ?? 0) + WRITE_RANK_STEP),
})

/** The rank of a new generation. Its random digits decide between two that start in the same millisecond. */
export const generationRank = (found: Rank, now: Now): Rank => ({
  ...writeRank(found, now),
  epoch: Math.max(now.real * 1_000, (found.epoch ?? 0) + 1) + randomInt(1_000),
})

/** The rank of unchanged content with a later expiry. */
export const renewalRank = (found: Rank, now: Now): Rank => ({
  epoch: found.epoch,
  at: found.at,
  renewed: Math.max(now.real, (found.renewed ?? 0) + 1),
})

/** The rank of unchanged content with another cookie or an earlier expiry: above concurrent renewals, and below concurrent writes. */
export const cookieChangeRank = (found: Rank, now: Now): Rank => ({
  ...renewalRank(found, now),
  at: found.at + 1,
})

/** Encodes the properties of a `StoredSession`, without braces. `json` is its `data`. */
export function encodeFields({ epoch, at, renewed }: Rank, json: string): string {
  const renewal = renewed === undefined ? '' : `"renewed":${renewed},`
  return `"at":${at},${renewal}${epoch === undefined ? '' : `"epoch":${epoch},`}"data":${json}`
}

const ENCODED_RANK = /^\{"at":(\d+),(?:"renewed":(\d+),)?(?:"epoch":(\d+),)?"data":\{/

/** Reads the rank of an encoded session without parsing its data. Undefined if `encodeFields` did not write it. */
export function decodeRank(text: string): Rank | undefined {
  const [, at, renewed, epoch] = ENCODED_RANK.exec(text) ?? []
  if (at === undefined) return undefined
  return {
    epoch: epoch ? Number(epoch) : undefined,
    at: Number(at),
    renewed: renewed ? Number(renewed) : undefined,
  }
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
  const { cookie, _expire } = stored.data
  const expires =
    cookie === undefined && typeof _expire === 'number' ? _expire + KOA_GRACE_MS : cookie?.expires
  const end = expires ? new Date(expires as string).getTime() : Number.NaN
  return Number.isNaN(end) ? ttlMs - ageOf(stored, now) : end - now.application
}

/** Whether extending a session to `lifetimeMs` is worth a write. Each write replicates to every server. */
export function isRenewalDue(found: Rank, extendedMs: number, lifetimeMs: number, now: Now): boolean {
  // Under a fake date, the cookie does not show that time has passed.
  const isDateFake = Math.abs(now.real - now.application) > FAKE_DATE_MIN_MS
  const dueMs = lifetimeMs / RENEWALS_PER_TTL
  return extendedMs >= dueMs || (isDateFake && ageOf(found, now) >= dueMs)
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

/** Whether two cookies in JSON form differ at most in an expiry that moves with each request. */
export function isSameCookie(a: SessionCookie | undefined, b: SessionCookie | undefined): boolean {
  if (!isObject(a) || !isObject(b)) return a === b
  // Without a `maxAge`, @fastify/session sends the stored expiry to the browser.
  const hasMovingExpiry = a.originalMaxAge !== null
  const isSameField = (name: string): boolean => {
    if (name === 'originalExpires') return true
    if (name === 'expires' && hasMovingExpiry) return true
    if (name === 'originalMaxAge') return isSameMaxAge(a.originalMaxAge, b.originalMaxAge)
    return isSameJson(Reflect.get(a, name), Reflect.get(b, name))
  }
  return Object.keys({ ...a, ...b }).every(isSameField)
}

/** Whether two versions of a session differ at most in their cookie's expiry. */
export const isSameExceptExpiry = (a: SessionContent, b: SessionContent): boolean =>
  isSameJson(a, b, 'cookie') && isSameCookie(a.cookie, b.cookie)
