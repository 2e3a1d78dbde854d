/**
 * A `secondaryStorage` for better-auth: sessions, verifications and rate limits for all servers.
 *
 * @packageDocumentation
 */

import { writeIgnoringQuotas } from '../addon/natives.ts'
import { type AnyCluster, type ClusterSource, spreadToAll, untilSynced } from '../any-cluster.ts'
import { integer, object, text, wrongArgument } from '../common/check.ts'
import { attempt } from '../common/errors.ts'
import { isString } from '../common/shapes.ts'
import { checkVersion } from '../common/supported.ts'
import { applicationEpochMs } from '../common/timers.ts'
import { TTL_MAX_MS } from '../common/ttl.ts'
import { FirstUse } from '../first-use.ts'
import { Inbound } from '../messages/inbound.ts'
import { quota as checkQuota, type Quota } from '../namespace.ts'
import type { State } from '../state/state.ts'
import { REMOVE } from '../state/update.ts'
import { apiKeysOf, isApiKey } from './better-auth/api-keys.ts'
import { hashKey, parseJsonObject, VALUE_PREFIX } from './better-auth/values.ts'
import { hostNumber } from './common/host-number.ts'
import type { SessionContent } from './common/sessions/stored.ts'
import { sessionsOf } from './common/sessions.ts'
import { countersOf } from './rate-limit/counters.ts'

/** Options of {@link hearsayStorage}. */
export interface AuthStorageOptions {
  /**
   * Storages with the same name (1 to 64 bytes) share their data, so use one name per application. Default
   * `better-auth`.
   */
  name?: string | undefined
  /**
   * Limits what the storage adds to the shared state. Sign-outs and revocations are never rejected. Default:
   * no limit.
   */
  quota?: Quota | undefined
  /**
   * How long to wait for the server that owns a rate limit key before counting locally, in milliseconds: 1 to
   * 60,000. Default: 250 on a LAN, and more between regions. If you set it, hits skip a blocked owner only once
   * the block has lasted this long.
   */
  timeoutMs?: number | undefined
  /** Maximum number of rate limit keys in this process. Default 100,000. */
  keysMax?: number | undefined
}

/** The `secondaryStorage` of better-auth. All TTLs are in seconds. */
export interface AuthStorage {
  /** Reads a value from the local replica; `null` if there is none. */
  get(key: string): Promise<string | null>
  /**
   * Writes a value, and resolves when all servers have it or after a timeout (half a second on a LAN).
   *
   * @throws `ERR_HEARSAY_QUOTA`, `ERR_HEARSAY_STORE_FULL`, `ERR_HEARSAY_VALUE`, `ERR_HEARSAY_STOPPED`.
   * Changing a verification needs a quorum, and can throw the errors of `state.update`.
   */
  set(key: string, value: string, ttl?: number): Promise<void>
  /**
   * Deletes a value, and resolves when all servers have done so or after a timeout. A deleted session or
   * API key cannot be written again.
   */
  delete(key: string): Promise<void>
  /**
   * Atomically reads and deletes a value, so that at most one caller in the cluster gets it. Needs a quorum.
   *
   * @throws The errors of `state.update`.
   */
  getAndDelete(key: string): Promise<string | null>
  /**
   * Counts a hit in a window of `ttl` seconds, and returns the count: 1 if `ttl` is 0. Needs no quorum, except for the replay
   * check of DPoP proofs.
   */
  increment(key: string, ttl: number): Promise<number>
}

const VERIFICATION_PREFIX = 'verification:'
/** better-auth writes keys with this prefix to sign a user out everywhere. */
const REVOCATION_PREFIX = 'revoked-sessions-before-'
/**
 * Prefix of the keys that detect replayed OAuth DPoP proofs. better-auth accepts a proof only if `increment`
 * returns 1 for its key, so these counts must be exact.
 */
const DPOP_PROOF_PREFIX = 'dpop-proof:'

const checkOptions = object({
  name: text,
  quota: checkQuota,
  timeoutMs: integer(1, 60_000),
  keysMax: integer(1),
})

/** A better-auth session, in the form that {@link sessionsOf} stores. */
interface Session extends SessionContent {
  text?: string
}

const secondsToMs = (ttl: number): number => Math.min(Math.ceil(ttl * 1_000), TTL_MAX_MS)

/** Recognizes a session by its key: better-auth stores each session under its token. */
const isSession = (key: string, value: string): boolean =>
  attempt(() => JSON.parse(value).session.token === key) === true

/**
 * Whether `value` is an update of the stored verification record, as opposed to a new verification under the
 * same key.
 */
function isUpdateOf(stored: string | undefined, value: string): boolean {
  const [before, after] = [parseJsonObject(stored), parseJsonObject(value)]
  if ((before?.id ?? before?.createdAt) === undefined) return false
  return before?.id === after?.id && before?.createdAt === after?.createdAt
}

/**
 * Creates the `secondaryStorage` for `betterAuth()`, which shares sessions, verifications and rate limits
 * between servers.
 *
 * If a changed session cannot be stored, its outdated copy is deleted, and better-auth reads the database or
 * signs the user out. Each deleted API key leaves two small entries in the state for 30 days. Keys are
 * hashed, so they can have any length.
 *
 * @throws `ERR_HEARSAY_OPTION`, `ERR_HEARSAY_ARGUMENT` or `ERR_HEARSAY_VERSION`.
 * @example
 * ```ts
 * import { betterAuth } from 'better-auth'
 * import { hearsayStorage } from 'hearsay/better-auth'
 *
 * const auth = betterAuth({ secondaryStorage: hearsayStorage(cluster, { quota: { bytesMax: 200_000_000 } }) })
 * ```
 */
export function hearsayStorage(cluster: ClusterSource, options: AuthStorageOptions = {}): AuthStorage {
  checkVersion('better-auth')
  const checked = checkOptions(options, '')
  const storage = new FirstUse(cluster, (started) => createStorage(started, checked))
  // No method uses `this`: the rate limiter of better-auth calls `increment` unbound.
  return {
    get: (key) => storage.use(({ get }) => get(key)),
    set: (key, value, ttl) => storage.use(({ set }) => set(key, value, ttl)),
    delete: (key) => storage.use((opened) => opened.delete(key)),
    getAndDelete: (key) => storage.use(({ getAndDelete }) => getAndDelete(key)),
    increment: (key, ttl) => storage.use(({ increment }) => increment(key, ttl)),
  }
}

function createStorage(cluster: AnyCluster, options: AuthStorageOptions): AuthStorage {
  const { name = 'better-auth', quota, timeoutMs, keysMax = 100_000 } = options
  const space = cluster.namespace(name, { codec: 'json', quota })
  const { state } = space
  const inbound = new Inbound(space)
  const sessions = sessionsOf(cluster, name)
  const apiKeys = apiKeysOf(cluster, name)
  const increment = createIncrement(countersOf(cluster, keysMax, name), state, timeoutMs)

  return {
    async get(key) {
      await untilSynced(cluster)
      if (isApiKey(key)) return apiKeys.get(key)
      await sessions.untilCurrent()
      const id = hashKey(key)
      return (
        (sessions.get(id) as Session | undefined)?.text ?? inbound.get(VALUE_PREFIX + id, isString) ?? null
      )
    },

    async set(key, value, ttl) {
      await untilSynced(cluster)
      const id = hashKey(key)
      // As with Redis, a value without a positive TTL does not expire.
      const ttlMs = ttl !== undefined && ttl > 0 ? secondsToMs(ttl) : undefined
      if (isApiKey(key)) return apiKeys.set(key, value, ttlMs)
      if (isSession(key, value)) {
        await sessions.untilCurrent()
        // better-auth rounds the TTL down, so a TTL of 0 means that the session is in its last second.
        return setSession(sessions, id, value, ttlMs ?? (ttl === undefined ? TTL_MAX_MS : 1_000))
      }
      const stateKey = VALUE_PREFIX + id
      if (key.startsWith(VERIFICATION_PREFIX) && isUpdateOf(inbound.get(stateKey, isString), value))
        return updateVerification(state, stateKey, value, ttlMs)
      const write = (): string => state.set(stateKey, value, { ttlMs }).version
      const version = key.startsWith(REVOCATION_PREFIX) ? writeIgnoringQuotas(cluster, write) : write()
      await spreadToAll(cluster, state, stateKey, version)
    },

    async delete(key) {
      await untilSynced(cluster)
      if (isApiKey(key)) return apiKeys.delete(key)
      const id = hashKey(key)
      if (state.delete(VALUE_PREFIX + id)) await spreadToAll(cluster, state, VALUE_PREFIX + id)
      // The key is not a plain value, so treat it as a session, possibly one that has not replicated here
      // yet. If it is not a session, destroying it is harmless: plain values can still be written under the
      // key.
      else await sessions.destroy(id)
    },

    async getAndDelete(key) {
      await untilSynced(cluster)
      const stateKey = VALUE_PREFIX + hashKey(key)
      // Check locally first, so that a guessed token takes no lock and leaves no tombstone.
      if (!state.has(stateKey)) return null
      let taken: string | null = null
      await state.update(stateKey, (value) => {
        taken = value ?? null
        return REMOVE
      })
      return taken
    },

    increment,
  }
}

async function setSession(
  sessions: ReturnType<typeof sessionsOf>,
  id: string,
  value: string,
  ttlMs: number,
): Promise<void> {
  const session: Session = { cookie: { expires: applicationEpochMs() + ttlMs }, text: value }
  try {
    await sessions.set(id, session, ttlMs)
  } catch (error) {
    // The update failed, so destroy the outdated session: it may grant a role that the user has just lost.
    if (sessions.get(id) !== undefined) await sessions.destroy(id)
    throw error
  }
}

/** Updates atomically. A plain write could bring back a one-time token that another server has just consumed. */
async function updateVerification(
  state: State,
  stateKey: string,
  value: string,
  ttlMs: number | undefined,
): Promise<void> {
  await state.update(stateKey, (stored) => (isUpdateOf(stored as string, value) ? value : stored), { ttlMs })
}

/** Creates `increment`, which counts DPoP proofs exactly in the state, and all other hits in the rate limiter. */
function createIncrement(
  counters: ReturnType<typeof countersOf>,
  state: State,
  timeoutMs: number | undefined,
): AuthStorage['increment'] {
  async function countProof(key: string, ttl: number): Promise<number> {
    if (!(ttl > 0)) throw wrongArgument('ttl', 'a positive number of seconds', ttl)
    const ttlMs = secondsToMs(ttl)
    return (await state.update(VALUE_PREFIX + hashKey(key), (count = 0) => count + 1, { ttlMs })) as number
  }

  /** better-auth passes a rule's `window` unchecked, so it can be whatever an environment variable yields. */
  async function countHit(key: string, window: number): Promise<number> {
    const seconds = window < 0 ? 0 : hostNumber(window, 'rateLimit.window')
    // As in better-auth's own storage, an empty window limits nothing.
    if (seconds === 0) return 1
    const windowMs = secondsToMs(seconds)
    // better-auth does not say which rule applies, so the window is the limiter's name.
    const hit = { act: 'add', key, windowMs, max: 0, over: 'nothing', limiter: String(window) } as const
    return (await counters.count(hit, timeoutMs)).hits
  }

  return (key, ttl) => (key.startsWith(DPOP_PROOF_PREFIX) ? countProof(key, ttl) : countHit(key, ttl))
}
