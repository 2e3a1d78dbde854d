import { isDeepStrictEqual } from 'node:util'
import { beyondQuota } from '../../addon/natives.js'
import { type AnyCluster, spreadToAll } from '../../any-cluster.js'
import { isRecord, isString, recordOf } from '../../common/shapes.js'
import { Inbound } from '../../messages/inbound.js'
import type { State } from '../../state/state.js'
import { shared } from '../common/shared.js'
import { fieldsOf, hashOf, VALUE_PREFIX } from './values.js'

/**
 * The plugin stores each API key twice under this prefix, by hash and by ID. It also stores each owner's list
 * of key IDs.
 */
const PLUGIN_PREFIX = 'api-key:'
const LIST_PREFIX = 'api-key:by-ref:'
/** State key prefixes for an API key's usage counts, and for its deletion marker. */
const USAGE_PREFIX = '#'
const DELETED_PREFIX = '!'
/**
 * A server deletes its copy of an API key on receiving the marker, so the marker only has to outlast a
 * partition or downtime.
 */
const DELETED_TTL_MS = 30 * 86_400_000
/** The fields that the plugin changes at each use. */
const USAGE_FIELDS = new Set(['lastRequest', 'requestCount', 'remaining', 'lastRefillAt', 'updatedAt'])

interface Usage {
  /** Hash of the record that these counts belong to. They are ignored once the record has been rewritten. */
  of: string
  fields: Record<string, unknown>
}

const isUsage = recordOf<Usage>({ of: isString, fields: isRecord })

const pick = (fields: Record<string, unknown>, isUsageField: boolean): Record<string, unknown> =>
  Object.fromEntries(Object.entries(fields).filter(([name]) => USAGE_FIELDS.has(name) === isUsageField))

/** Whether a key of the storage belongs to `@better-auth/api-key`. */
export const isApiKey = (key: string): boolean => key.startsWith(PLUGIN_PREFIX)

/**
 * Stores the data of `@better-auth/api-key`.
 *
 * The plugin rewrites the whole record at each use, and the last write wins. A server that missed a delete or
 * a permission change would therefore undo it everywhere. To prevent that, usage counts are stored apart from
 * the record.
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
    this.#inbound.watch(DELETED_PREFIX, isString, (key) => this.#purge(key)).catch(() => {})
    for (const key of this.#state.keys({ prefix: DELETED_PREFIX })) this.#purge(key)
  }

  get(key: string): string | null {
    const id = hashOf(key)
    const record = this.#inbound.get(VALUE_PREFIX + id, isString)
    if (record === undefined || this.#isDeleted(id, record)) return null
    const usage = this.#inbound.get(USAGE_PREFIX + id, isUsage)
    return usage?.of === hashOf(record) ? JSON.stringify({ ...fieldsOf(record), ...usage.fields }) : record
  }

  async set(key: string, value: string, ttlMs: number | undefined): Promise<void> {
    const id = hashOf(key)
    if (this.#isDeleted(id, value)) return
    const record = this.#inbound.get(VALUE_PREFIX + id, isString)
    // The plugin rewrites the unchanged list at each use. Skip that write, or it could erase a key that
    // another server has just added.
    if (key.startsWith(LIST_PREFIX) && record === value) return
    const [before, after] = [fieldsOf(record), fieldsOf(value)]
    const isUsageOnly = before && after && isDeepStrictEqual(pick(before, false), pick(after, false))
    const [name, stored] = isUsageOnly
      ? [USAGE_PREFIX + id, { of: hashOf(record ?? ''), fields: pick(after, true) }]
      : [VALUE_PREFIX + id, value]
    const { version } = this.#state.set(name, stored, { ttlMs })
    await spreadToAll(this.#cluster, this.#state, name, version)
  }

  async delete(key: string): Promise<void> {
    const id = hashOf(key)
    const changed: string[] = []
    const isMarked = this.#isDeleted(id, this.#inbound.get(VALUE_PREFIX + id, isString))
    if (!key.startsWith(LIST_PREFIX) && !isMarked) changed.push(this.#markDeleted(id))
    if (this.#state.delete(VALUE_PREFIX + id)) changed.push(VALUE_PREFIX + id)
    this.#state.delete(USAGE_PREFIX + id)
    await Promise.all(changed.map((name) => spreadToAll(this.#cluster, this.#state, name)))
  }

  /**
   * Writes a deletion marker and returns its state key. The marker holds the record's ID (empty if unknown),
   * so that a custom generator can reissue the same key under a new ID.
   */
  #markDeleted(id: string): string {
    const deleted = String(fieldsOf(this.#inbound.get(VALUE_PREFIX + id, isString))?.id ?? '')
    beyondQuota(this.#cluster, () => this.#state.set(DELETED_PREFIX + id, deleted, { ttlMs: DELETED_TTL_MS }))
    return DELETED_PREFIX + id
  }

  #isDeleted(id: string, record: string | undefined): boolean {
    const deleted = this.#inbound.get(DELETED_PREFIX + id, isString)
    if (deleted === undefined) return false
    return deleted === '' || record === undefined || deleted === String(fieldsOf(record)?.id)
  }

  /** Deletes any copy that this server wrote before it received the deletion marker. */
  #purge(markerKey: string): void {
    const id = markerKey.slice(DELETED_PREFIX.length)
    if (!this.#isDeleted(id, this.#inbound.get(VALUE_PREFIX + id, isString))) return
    this.#state.delete(VALUE_PREFIX + id)
    this.#state.delete(USAGE_PREFIX + id)
  }
}

/** Returns the API key store for a name. All storages in the process share it. */
export const apiKeysOf: (cluster: AnyCluster, name: string) => ApiKeys = shared(
  'api-keys',
  (cluster, name) => new ApiKeys(cluster, name),
)
