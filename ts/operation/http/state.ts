// The endpoints for the shared state, exposed namespaces and exposed counters.

import { isDeepStrictEqual } from 'node:util'
import { isJsonCodec } from '../../common/codec.ts'
import { attempt, HearsayError } from '../../common/errors.ts'
import { exposedBy } from '../../state/exposed.ts'
import { hostOf, type State, type WriteOptions } from '../../state/state.ts'
import type { OperatedCluster } from '../operated.ts'
import type { RouteCall } from './call.ts'
import { countKeys, keysAfter } from './listing.ts'
import { EventStream, HttpError } from './reply.ts'
import {
  errorToJson,
  parseFlagParameter,
  parseIntegerParameter,
  valueFromBody,
  valueToJson,
} from './values.ts'

/** Maximum keys in one response. */
const PAGE_KEYS_MAX = 10_000
/** A listing with values ends its page once the JSON has this many characters. */
const PAGE_JSON_LENGTH = 1 << 20
/** Upper limit of the query parameter `countMax`, with which a caller caps the counting of matching keys. */
const KEY_COUNT_MAX = 1_000_000

/**
 * Builds the 404 for a namespace or counter set that is not exposed. Hidden and unknown names get the same
 * error, so that callers cannot probe for names.
 */
const notExposedError = (what: string, name: string): HttpError =>
  new HttpError(404, `this member exposes no ${what} ${JSON.stringify(name)}: open it with { expose: true }`)

/** The state of an exposed namespace. Throws an {@link HttpError} for any other name. */
export function exposedState(cluster: OperatedCluster, name: string): State {
  const state = exposedBy(cluster.state).namespaces.get(name)
  if (state === undefined) throw notExposedError('namespace', name)
  return state
}

/** Lists the names of the exposed namespaces or counter sets. */
export const listExposedNames =
  (kind: 'namespaces' | 'counters') =>
  ({ cluster }: RouteCall): object => ({ [kind]: [...exposedBy(cluster.state)[kind].keys()].sort() })

export function listCounterSums({ cluster, query, rest }: RouteCall): object {
  const counters = exposedBy(cluster.state).counters.get(rest)
  if (counters === undefined) throw notExposedError('counter set', rest)
  const entries = counters.entries({ prefix: query.get('prefix') ?? '' })
  return { name: rest, entries: entries.map(([key, value]) => ({ key, value })) }
}

/** A key with its value and TTL; undefined if it has no value. */
function readEntry(state: State, key: string): { key: string; value?: unknown } | undefined {
  const { native, space } = hostOf(state)
  const [value, ttlMs] = [state.get(key), native().ttlMs(space + key)]
  // Check both results, because the key can be written or deleted between the two reads. With JSON,
  // `undefined` means that there is no value, but a custom codec can decode a value to `undefined`.
  if (ttlMs === null || (value === undefined && isJsonCodec(hostOf(state).codec))) return undefined
  const life = ttlMs < 0 ? { ephemeral: true } : Number.isFinite(ttlMs) ? { ttlMs } : {}
  return { key, ...valueToJson(value), ...life }
}

/**
 * Returns a key's entry for a listing. A value that cannot be decoded or represented in JSON is flagged in
 * its entry, so that it does not fail the whole page.
 */
function readEntryForListing(state: State, key: string): object | undefined {
  try {
    const entry = readEntry(state, key)
    if (entry === undefined || !('value' in entry) || isJsonCodec(hostOf(state).codec)) return entry
    // A custom codec can return values that JSON changes, such as a `Map`.
    const copy: unknown = attempt(() => JSON.parse(JSON.stringify(entry.value)))
    return copy !== undefined && isDeepStrictEqual(copy, entry.value)
      ? entry
      : { ...entry, value: copy ?? null, inexact: true }
  } catch (error) {
    if (!(error instanceof HearsayError) || error.code !== 'ERR_HEARSAY_CODEC') throw error
    return { key, error: errorToJson(error) }
  }
}

export async function listStateKeys({ cluster, state, query }: RouteCall): Promise<object> {
  const limit = parseIntegerParameter(query, 'limit', 1_000, 1, PAGE_KEYS_MAX)
  const prefix = query.get('prefix') ?? ''
  const countMax = parseIntegerParameter(query, 'countMax', Number.MAX_SAFE_INTEGER, 1, KEY_COUNT_MAX)
  const [after, hasValues] = [query.get('after'), parseFlagParameter(query, 'values')]
  const range = { space: hostOf(state).space, prefix }
  const isAll = range.space === '' && prefix === ''
  const size = isAll ? state.size : await countKeys(cluster, range, countMax, after !== null)
  const found = await keysAfter(cluster, range, after, limit + 1)
  // `stored` counts all keys, including those of namespaces and `cluster.claim`. `size` counts only the
  // listed range.
  const counts = { size, stored: cluster.metrics().store.keys }
  if (!hasValues) return { keys: found.slice(0, limit), more: found.length > limit, ...counts }
  const [keys, entries]: [string[], object[]] = [[], []]
  let length = 0
  for (const key of found) {
    if (keys.length === limit || length >= PAGE_JSON_LENGTH) break
    keys.push(key)
    const entry = readEntryForListing(state, key)
    if (entry === undefined) continue
    entries.push(entry)
    length += JSON.stringify(entry).length
  }
  return { keys, entries, more: found.length > keys.length, ...counts }
}

export function getKey({ state, rest }: RouteCall): object {
  const entry = readEntry(state, rest)
  if (entry === undefined) throw new HttpError(404, 'the key has no value')
  return entry
}

export function setKey({ state, body, rest }: RouteCall): object {
  const options = { ttlMs: body.ttlMs, ephemeral: body.ephemeral } as WriteOptions
  return { key: rest, ...state.set(rest, valueFromBody(body), options) }
}

export const deleteKey = ({ state, rest }: RouteCall): object => ({ key: rest, deleted: state.delete(rest) })

/**
 * Writes a key's default value, like `state.setDefault`. This is a separate route, so that `authorize` can
 * tell it from {@link setKey}, which overwrites.
 */
export const setDefault = ({ state, body, rest }: RouteCall): object => ({
  key: rest,
  written: state.setDefault(rest, valueFromBody(body)),
})

export async function watchKeys({ state, response, rest }: RouteCall): Promise<void> {
  // Start watching before sending the response headers, so that an invalid prefix still gets a proper HTTP
  // status.
  const changes = state.watch(rest)
  const stream = new EventStream(response)
  stream.signal.addEventListener('abort', () => void changes.return?.())
  try {
    for await (const { value, ...change } of changes) {
      stream.send(change.type, { ...change, ...(change.type === 'set' ? valueToJson(value) : {}) })
    }
  } catch (error) {
    if (!stream.signal.aborted) throw error
  }
  await stream.end()
}
