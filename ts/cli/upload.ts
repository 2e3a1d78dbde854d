// Sends the entries of a file to a member in two passes: the first validates all of them, and the second
// writes them.
import { messageOf } from '../common/errors.js'
import { CommandFailed } from './args.js'
import { ErrorResponse } from './client.js'
import type { Context } from './command.js'
import { warn } from './input.js'
import { formatKeyCount, withProgress } from './progress.js'

/** Maximum entries in one request. */
const BATCH_ENTRIES_MAX = 1_000
/**
 * Maximum bytes of a request with several entries. It stays below the 64 KiB that every member accepts,
 * however low its `limits.valueBytesMax` is.
 */
const BATCH_BYTES_MAX = 60_000

/** The `--dry-run` option of `kv import` and `restore`. */
export const DRY_RUN_OPTION = { 'dry-run': { help: 'validate the file, and write nothing' } } as const

/** An entry in the format of the HTTP API, and its line in the file. */
export interface UploadEntry {
  readonly line: number
  /** Undefined if the entry has expired. */
  readonly entry: object | undefined
}

interface UploadCounts {
  written: number
  expired: number
}

async function* groupIntoBatches(
  uploads: AsyncIterable<UploadEntry>,
  counts: UploadCounts,
): AsyncGenerator<UploadEntry[]> {
  let [batch, bytes]: [UploadEntry[], number] = [[], 0]
  for await (const upload of uploads) {
    if (upload.entry === undefined) {
      counts.expired++
      continue
    }
    const size = Buffer.byteLength(JSON.stringify(upload.entry))
    if (batch.length === BATCH_ENTRIES_MAX || (batch.length > 0 && bytes + size > BATCH_BYTES_MAX)) {
      yield batch
      ;[batch, bytes] = [[], 0]
    }
    batch.push(upload)
    bytes += size
  }
  // Send even an empty batch, so that a wrong address or token never looks like a success.
  yield batch
}

/**
 * Validates and then writes all entries that `read` returns, and prints the result. `verb` is a past tense
 * such as `imported`.
 */
export async function upload(
  { client, args, json, output }: Context,
  path: string,
  verb: string,
  read: () => AsyncIterable<UploadEntry>,
): Promise<void> {
  const pass = (dryRun: boolean, total?: number): Promise<UploadCounts> =>
    withProgress(json, async (progress) => {
      const counts = { written: 0, expired: 0 }
      let batch: UploadEntry[] = []
      try {
        for await (batch of groupIntoBatches(read(), counts)) {
          const body = { entries: batch.map(({ entry }) => entry), dryRun }
          const answer = await client.request<UploadCounts>(path, { method: 'POST', body })
          counts.written += dryRun ? batch.length : answer.written
          counts.expired += answer.expired
          const done = counts.written.toLocaleString('en-US')
          progress.show(
            total === undefined
              ? `validated ${formatKeyCount(counts.written)}`
              : `${verb} ${done} of ${formatKeyCount(total)}`,
          )
        }
        return counts
      } catch (error) {
        const [, index, reason] = /^entries\[(\d+)\]: (.*)$/s.exec(messageOf(error)) ?? []
        const line = batch[Number(index)]?.line
        const cause = line === undefined ? messageOf(error) : `line ${line}: ${reason}`
        const written =
          line === undefined
            ? `At least ${formatKeyCount(counts.written)} of the file`
            : 'The keys before this line'
        const message = `${cause}. ${dryRun ? 'Nothing was' : `${written} were`} written.`.replace(
          /\?\. /,
          '? ',
        )
        if (error instanceof ErrorResponse) throw new ErrorResponse(error.status, error.code, message)
        throw error instanceof CommandFailed || !dryRun ? new CommandFailed(message) : error
      }
    })
  const valid = await pass(true)
  const keys = valid.written + valid.expired
  if (keys === 0 && !json) warn('the file has no keys')
  if (args.flag('dry-run')) {
    return output(
      { keys, written: 0 },
      `the file is valid and has ${formatKeyCount(keys)}; nothing was written\n`,
    )
  }
  const { written, expired } = await pass(false, valid.written)
  const skipped = expired === 0 ? '' : `; skipped ${formatKeyCount(expired)} that had expired`
  output({ keys, written, expired }, `${verb} ${formatKeyCount(written)}${skipped}\n`)
}
