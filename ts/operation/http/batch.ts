// Writes of many keys in one request, for imports and restores.
import { argument, integer, object, text } from '../../common/check.js'
import { encodeBytes } from '../../common/codec.js'
import { callAddon, codeOf, HearsayError, messageOf } from '../../common/errors.js'
import { hostOf, TTL_MAX_MS } from '../../state/state.js'
import type { RouteCall } from './call.js'
import { HttpError } from './reply.js'
import { valueFromBody } from './values.js'

/** Maximum entries in one request, because writing them blocks the event loop. */
const BATCH_ENTRIES_MAX = 1_000
/**
 * Backpressure: how long the response to a batch is delayed, at most, while replication catches up with its
 * writes.
 */
const BACKPRESSURE_WAIT_MAX_MS = 5_000

/** A validated entry of an import or a restore, ready to be written to the state. */
export interface BatchWrite {
  /** The key, including its namespace prefix. */
  readonly key: string
  readonly bytes: Uint8Array
  /** The remaining TTL in milliseconds. Zero or less if the entry has already expired. */
  readonly ttlMs: number | undefined
}

/**
 * Runs `step` for one entry of a batch, and prefixes any error with the entry's index. The command line maps
 * that index to a line of its input file.
 */
function withEntryIndexInErrors<T>(index: number, step: () => T): T {
  try {
    return step()
  } catch (error) {
    const message = `entries[${index}]: ${messageOf(error)}`
    if (error instanceof HearsayError) throw new HearsayError(error.code, message)
    throw error instanceof HttpError ? new HttpError(error.status, message) : error
  }
}

/**
 * Validates all entries in a request's body with `read`, then writes them unless the request is a dry run.
 * `within` wraps the writes, which lets a restore bypass quotas.
 */
export async function writeBatch(
  { state, body: { entries, dryRun = false } }: RouteCall,
  read: (entry: unknown) => BatchWrite,
  within: (write: () => void) => void = (write) => write(),
): Promise<{ written: number; expired: number }> {
  if (!Array.isArray(entries) || entries.length > BATCH_ENTRIES_MAX)
    throw new HttpError(400, `entries must be an array of at most ${BATCH_ENTRIES_MAX} objects`)
  if (typeof dryRun !== 'boolean') throw new HttpError(400, 'dryRun must be true or false')
  const host = hostOf(state)
  const native = host.native()
  const writes = entries.map((entry, index) =>
    withEntryIndexInErrors(index, () => {
      const write = read(entry)
      callAddon(native, (n) => n.checkWrite(write.key, write.bytes.length))
      return write
    }),
  )
  const counts = { written: 0, expired: 0 }
  if (dryRun) return counts
  let backlogged: string | undefined
  within(() => {
    for (const [index, { key, bytes, ttlMs }] of writes.entries()) {
      if (ttlMs !== undefined && ttlMs <= 0) {
        counts.expired++
        continue
      }
      const version = withEntryIndexInErrors(index, () =>
        callAddon(native, (n) => n.setBytes(key, bytes, ttlMs)),
      )
      if (version.length > 32) backlogged = key
      counts.written++
    }
  })
  if (backlogged === undefined) return counts
  await host.durability
    .spread(backlogged, '', { others: undefined, timeoutMs: BACKPRESSURE_WAIT_MAX_MS })
    .catch((error) => {
      if (codeOf(error) !== 'ERR_HEARSAY_TIMEOUT') throw error
    })
  return counts
}

const acceptAnything = (value: unknown): unknown => value
const importEntryShape = object({
  key: text,
  value: acceptAnything,
  base64: acceptAnything,
  ttlMs: integer(1, TTL_MAX_MS),
})

/**
 * Handles `POST /v1/import`: writes a batch of values, encoding each with the state's codec as `state.set`
 * does.
 */
export function importKeys(call: RouteCall): Promise<object> {
  const { space, codec } = hostOf(call.state)
  return writeBatch(call, (entry) => {
    const { key: given, ttlMs, ...value } = argument(importEntryShape, entry, 'entry')
    const key = argument(text, given, 'key')
    // Call `has` only to validate the key: it throws if the key starts with the prefix reserved for
    // namespaces.
    call.state.has(key)
    return {
      key: space + key,
      bytes: encodeBytes(codec, `the value of '${key}'`, valueFromBody(value)),
      ttlMs,
    }
  })
}
