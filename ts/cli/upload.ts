// Sends the entries of a file to a member in two passes: the first validates all of them, and the second
// writes them.
import { attempt, messageOf } from '../common/errors.ts'
import { reasonOf } from '../common/reasons.ts'
import { CommandFailed } from './args.ts'
import { ErrorResponse } from './client.ts'
import type { Context } from './command.ts'
import { warn } from './input.ts'
import { formatKeyCount, withProgress } from './progress.ts'

/** Maximum entries in one request. */
const BATCH_ENTRIES_MAX = 1_000
/**
 * Maximum bytes of a request with several entries. It stays below the 64 KiB that every member accepts,
 * however low its `limits.valueBytesMax` is.
 */
const BATCH_BYTES_MAX = 60_000

/** The `--dry-run` option of `kv import`. */
export const DRY_RUN_OPTION = { 'dry-run': { help: 'validate the file, and write nothing' } } as const

/** Where an entry is in its file: on a line, or in a JSON array. Both count from 1. */
export type Place = { readonly line: number } | { readonly element: number }

export const describePlace = (place: Place): string =>
  'line' in place ? `line ${place.line}` : `element ${place.element}`

/** An entry in the format of the HTTP API, and its place in the file. `entry` is undefined if it has expired. */
export type UploadEntry = Place & { readonly entry: object | undefined }

/** The entries of one request. */
export interface Batch<T> {
  readonly uploads: T[]
  /** The JSON of each entry, which is needed both for the size of the batch and for its request. */
  readonly json: string[]
}

/** Posts a batch, with more fields in its body. */
export function postBatch<T>(
  { client }: Context,
  path: string,
  entries: readonly string[],
  fields: Readonly<Record<string, boolean>>,
): Promise<T> {
  const json = `${JSON.stringify({ ...fields, entries: [] }).slice(0, -2)}${entries.join()}]}`
  return client.request(path, { method: 'POST', json })
}

interface UploadCounts {
  written: number
  expired: number
}

async function* groupIntoBatches<T extends UploadEntry>(uploads: AsyncIterable<T>): AsyncGenerator<Batch<T>> {
  let [batch, bytes]: [Batch<T>, number] = [{ uploads: [], json: [] }, 0]
  for await (const upload of uploads) {
    const json = attempt(() => JSON.stringify(upload.entry))
    if (json === undefined)
      throw new CommandFailed(`${describePlace(upload)}: the value is nested too deeply`)
    const [count, size] = [batch.json.length, Buffer.byteLength(json)]
    if (count === BATCH_ENTRIES_MAX || (count > 0 && bytes + size > BATCH_BYTES_MAX)) {
      yield batch
      ;[batch, bytes] = [{ uploads: [], json: [] }, 0]
    }
    batch.uploads.push(upload)
    batch.json.push(json)
    bytes += size
  }
  // Send even an empty batch, so that a wrong address or token never looks like a success.
  yield batch
}

/** Describes a pass that writes, for its progress line. `verb` is a past tense such as `imported`. */
interface WritingPass {
  readonly verb: string
  readonly total: number
}

/** Finds the place in the file that a member's error is about. */
function locateError(
  error: unknown,
  batch: readonly UploadEntry[],
): { place: Place | undefined; reason: string } {
  const reason = reasonOf(error)
  if (reason?.is === 'rejected-entry') return { place: batch[reason.index], reason: reason.cause }
  // A member rejects an oversized body before it reads the entries. Such an entry is alone in its batch.
  const isOversized =
    error instanceof ErrorResponse && (error.code === 'ERR_HEARSAY_VALUE' || error.status === 413)
  return { place: isOversized && batch.length === 1 ? batch[0] : undefined, reason: messageOf(error) }
}

/**
 * Runs one pass over a file, with progress, and adds the line and the outcome to any error. Without `writing`,
 * the pass only validates. `send` returns how many entries it has handled, and the result is their total.
 */
export function sendInBatches<T extends UploadEntry>(
  { json }: Context,
  uploads: AsyncIterable<T>,
  writing: WritingPass | undefined,
  send: (batch: Batch<T>) => Promise<number>,
): Promise<number> {
  return withProgress(json, async (progress) => {
    let [batch, done]: [Batch<T>, number] = [{ uploads: [], json: [] }, 0]
    try {
      for await (batch of groupIntoBatches(uploads)) {
        done += await send(batch)
        progress.show(
          writing === undefined
            ? `validated ${formatKeyCount(done)}`
            : `${writing.verb} ${done.toLocaleString('en-US')} of ${formatKeyCount(writing.total)}`,
        )
      }
      return done
    } catch (error) {
      const { place, reason } = locateError(error, batch.uploads)
      const cause = place === undefined ? messageOf(error) : `${describePlace(place)}: ${reason}`
      const written =
        place === undefined
          ? `At least ${formatKeyCount(done)} of the file`
          : `The keys before this ${'line' in place ? 'line' : 'element'}`
      const message = `${cause}. ${writing ? `${written} were` : 'Nothing was'} written.`.replace(
        /\?\. /,
        '? ',
      )
      if (error instanceof ErrorResponse) throw new ErrorResponse(error.status, error.code, message)
      throw error instanceof CommandFailed || writing ? new CommandFailed(message) : error
    }
  })
}

/** Validates and then imports all entries that `read` returns, and prints the result. */
export async function upload(
  context: Context,
  path: string,
  read: () => AsyncIterable<UploadEntry>,
): Promise<void> {
  const { args, json, output } = context
  const pass = async (writing?: WritingPass): Promise<UploadCounts> => {
    const dryRun = writing === undefined
    let expired = 0
    async function* unexpired(): AsyncGenerator<UploadEntry> {
      for await (const upload of read()) {
        if (upload.entry === undefined) expired++
        else yield upload
      }
    }
    const written = await sendInBatches(context, unexpired(), writing, async (batch) => {
      const answer = await postBatch<UploadCounts>(context, path, batch.json, { dryRun })
      expired += answer.expired
      return dryRun ? batch.json.length : answer.written
    })
    return { written, expired }
  }
  const valid = await pass()
  const keys = valid.written + valid.expired
  if (keys === 0 && !json) warn('the file has no keys')
  if (args.flag('dry-run')) {
    return output(
      { keys, written: 0 },
      `the file is valid and has ${formatKeyCount(keys)}; nothing was written\n`,
    )
  }
  const { written, expired } = await pass({ verb: 'imported', total: valid.written })
  const skipped = expired === 0 ? '' : `; skipped ${formatKeyCount(expired)} that had expired`
  output({ keys, written, expired }, `imported ${formatKeyCount(written)}${skipped}\n`)
}
