// Writes of many keys in one request, for imports and restores.
import { isBacklogged } from '../../addon/written.ts'
import { argument, integer, object, text } from '../../common/check.ts'
import { encode } from '../../common/codec.ts'
import { callAddon, codeOf, HearsayError, messageOf } from '../../common/errors.ts'
import { withReason } from '../../common/reasons.ts'
import { TTL_MAX_MS } from '../../common/ttl.ts'
import { hostOf, type StateHost } from '../../state/state.ts'
import type { RouteCall } from './call.ts'
import { HttpError } from './reply.ts'
import { valueFromBody } from './values.ts'

/** Maximum entries in one request, because writing them blocks the event loop. */
const BATCH_ENTRIES_MAX = 1_000
/**
 * Backpressure: how long the response to a batch is delayed, at most, while replication catches up with its
 * writes.
 */
const BACKPRESSURE_WAIT_MAX_MS = 5_000

/**
 * Runs `step` for one entry of a batch, and prefixes any error with the entry's index. The command line maps
 * that index to a line of its input file.
 */
export function withEntryIndexInErrors<T>(index: number, step: () => T): T {
  try {
    return step()
  } catch (error) {
    const reason = { is: 'rejected-entry', index, cause: messageOf(error) } as const
    const message = `entries[${index}]: ${reason.cause}`
    if (error instanceof HearsayError) throw withReason(new HearsayError(error.code, message), reason)
    throw error instanceof HttpError ? withReason(new HttpError(error.status, message), reason) : error
  }
}

/** Validates a request's body, and converts each of its entries with `read`. */
export function parseBatch<T>(
  { body: { entries, dryRun = false } }: RouteCall,
  read: (entry: unknown) => T,
): { entries: T[]; dryRun: boolean } {
  if (!Array.isArray(entries) || entries.length > BATCH_ENTRIES_MAX)
    throw new HttpError(400, `entries must be an array of at most ${BATCH_ENTRIES_MAX} objects`)
  if (typeof dryRun !== 'boolean') throw new HttpError(400, 'dryRun must be true or false')
  return { entries: entries.map((entry, index) => withEntryIndexInErrors(index, () => read(entry))), dryRun }
}

/** Applies backpressure. `backlogged` is the last key of a batch whose write was backlogged, if any. */
export async function waitForBacklog(host: StateHost, backlogged: string | undefined): Promise<void> {
  if (backlogged === undefined) return
  await host.durability
    .spread(backlogged, '', { others: undefined, timeoutMs: BACKPRESSURE_WAIT_MAX_MS })
    .catch((error) => {
      if (codeOf(error) !== 'ERR_HEARSAY_TIMEOUT') throw error
    })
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
export async function importKeys(call: RouteCall): Promise<object> {
  const host = hostOf(call.state)
  const native = host.native()
  const { entries, dryRun } = parseBatch(call, (entry) => {
    const fields = argument(importEntryShape, entry, 'entry')
    const key = argument(text, fields.key, 'key')
    // Call `has` only to validate the key: it throws if the key starts with the prefix reserved for
    // namespaces.
    call.state.has(key)
    const value = encode(host.codec, `the value of '${key}'`, valueFromBody(fields))
    callAddon(native, (n) => n.checkWrite(host.space + key, Buffer.byteLength(value)))
    return { key: host.space + key, value, ttlMs: fields.ttlMs }
  })
  if (dryRun) return { written: 0, expired: 0 }
  let backlogged: string | undefined
  for (const [index, { key, value, ttlMs }] of entries.entries()) {
    const written = withEntryIndexInErrors(index, () =>
      callAddon(native, (n) =>
        typeof value === 'string' ? n.setText(key, value, ttlMs) : n.setBytes(key, value, ttlMs),
      ),
    )
    if (isBacklogged(written)) backlogged = key
  }
  await waitForBacklog(host, backlogged)
  return { written: entries.length, expired: 0 }
}
