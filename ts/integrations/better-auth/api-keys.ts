import { isDeepStrictEqual } from 'node:util'
import { writeIgnoringQuotas } from '../../addon/natives.ts'
import { type AnyCluster, spreadToAll } from '../../any-cluster.ts'
import { isRecord, isString, recordOf } from '../../common/shapes.ts'
import { Inbound } from '../../messages/inbound.ts'
import type { State } from '../../state/state.ts'
import { shared } from '../common/shared.ts'
import { hashKey, parseJsonObject, VALUE_PREFIX } from './values.ts'

/**
 * Prefix of all storage keys of the `@better-auth/api-key` plugin. The plugin stores each API key twice, by
 * hash and by ID, and also stores each owner's list of key IDs.
 */
const PLUGIN_PREFIX = 'api-key:'
const LIST_PREFIX = 'api-key:by-ref:'
/** State key prefixes for an API key's usage counts, and for its deletion marker. */
const USAGE_PREFIX = '#'
const DELETED_PREFIX = '!'
/**
 * TTL of the marker that records an API key's deletion. Each server deletes its copy of the key when the
 * marker arrives, so the marker only has to outlast a network partition or downtime.
 */
const DELETED_TTL_MS = 30 * 86_400_000
/** The fields of an API key's record that the plugin changes each time the key is used. */
const USAGE_FIELDS = new Set(['lastRequest', 'requestCount', 'remaining', 'lastRefillAt', 'updatedAt'])

interface Usage {
  /** Hash of the API key record that these usage counts belong to. Counts for an older record are ignored. */
  of: string
  fields: Record<string, unknown>
}

const isUsage = recordOf<Usage>({ of: isString, fields: isRecord })

const pickFields = (fields: Record<string, unknown>, isUsageField: boolean): Record<string, unknown> =>
  Object.fromEntries(Object.entries(fields).filter(([name]) => USAGE_FIELDS.has(name) === isUsageField))

/** Whether a key of the storage belongs to `@better-auth/api-key`. */
export const isApiKey = (key: string): boolean => key.startsWith(PLUGIN_PREFIX)

/**
 * Stores the data of `@better-auth/api-key`.
 *
 * The plugin rewrites an API key's whole record each time the key is used, and the last write wins. A server
 * that had missed a delete or a permission change would therefore undo that change everywhere. To prevent
 * this, usage counts are stored separately from the record.
 */
export class ApiKeys {
  readonly #cluster: AnyCluster
  readonly #state: State
  readonly #inbound: Inbound

  constructor(cluster: AnyCluster, name: string) {
    const space = cluster.namespace(name, { codec: 'json' })
    this.#cluster = cluster
    this.#state = space.state
    this.#inbound = new Inbound(space)
    // Rejects when the cluster stops.
    this.#inbound.watch(DELETED_PREFIX, isString, (key) => this.#purgeDeletedKey(key)).catch(() => {})
    for (const key of this.#state.keys({ prefix: DELETED_PREFIX })) this.#purgeDeletedKey(key)
  }

  get(key: string): string | null {
    const id = hashKey(key)
    const record = this.#inbound.get(VALUE_PREFIX + id, isString)
    if (record === undefined || this.#isDeleted(id, record)) return null
    const usage = this.#inbound.get(USAGE_PREFIX + id, isUsage)
    return usage?.of === hashKey(record)
      ? JSON.stringify({ ...parseJsonObject(record), ...usage.fields })
      : record
  }

  async set(key: string, value: string, ttlMs: number | undefined): Promise<void> {
    const id = hashKey(key)
    if (this.#isDeleted(id, value)) return
    const record = this.#inbound.get(VALUE_PREFIX + id, isString)
    // The plugin rewrites an owner's unchanged list of API keys each time a key is used. Skip that write,
    // because it could erase a key that another server has just added to the list.
    if (key.startsWith(LIST_PREFIX) && record === value) return
    const [before, after] = [parseJsonObject(record), parseJsonObject(value)]
    const isUsageOnly =
      before && after && isDeepStrictEqual(pickFields(before, false), pickFields(after, false))
    const [name, stored] = isUsageOnly
      ? [USAGE_PREFIX + id, { of: hashKey(record ?? ''), fields: pickFields(after, true) }]
      : [VALUE_PREFIX + id, value]
    const { version } = this.#state.set(name, stored, { ttlMs })
    await spreadToAll(this.#cluster, this.#state, name, version)
  }

  async delete(key: string): Promise<void> {
    const id = hashKey(key)
    const changed: string[] = []
    const isMarked = this.#isDeleted(id, this.#inbound.get(VALUE_PREFIX + id, isString))
    if (!key.startsWith(LIST_PREFIX) && !isMarked) changed.push(this.#markDeleted(id))
    if (this.#state.delete(VALUE_PREFIX + id)) changed.push(VALUE_PREFIX + id)
    this.#state.delete(USAGE_PREFIX + id)
    await Promise.all(changed.map((name) => spreadToAll(this.#cluster, this.#state, name)))
  }

  /**
   * Writes the marker that records an API key's deletion, and returns the marker's state key. The marker
   * holds the ID of the deleted record (empty if unknown), so that an application can still reissue the same
   * API key under a new ID.
   */
  #markDeleted(id: string): string {
    const deleted = String(parseJsonObject(this.#inbound.get(VALUE_PREFIX + id, isString))?.id ?? '')
    writeIgnoringQuotas(this.#cluster, () =>
      this.#state.set(DELETED_PREFIX + id, deleted, { ttlMs: DELETED_TTL_MS }),
    )
    return DELETED_PREFIX + id
  }

  #isDeleted(id: string, record: string | undefined): boolean {
    const deleted = this.#inbound.get(DELETED_PREFIX + id, isString)
    if (deleted === undefined) return false
    return deleted === '' || record === undefined || deleted === String(parseJsonObject(record)?.id)
  }

  /** Deletes any copy of a deleted API key that this server wrote before it learned of the deletion. */
  #purgeDeletedKey(markerKey: string): void {
    const id = markerKey.slice(DELETED_PREFIX.length)
    if (!this.#isDeleted(id, this.#inbound.get(VALUE_PREFIX + id, isString))) return
    this.#state.delete(VALUE_PREFIX + id)
    this.#state.delete(USAGE_PREFIX + id)
  }
}

/** Returns the API key store with this name. All better-auth storages in the process share one instance. */
export const apiKeysOf: (cluster: AnyCluster, name: string) => ApiKeys = shared(
  'api-keys',
  (cluster, name) => new ApiKeys(cluster, name),
)
