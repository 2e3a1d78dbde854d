import { createHash } from 'node:crypto'
import { plain } from '../common/plain.js'
import { BACKUP_FORMAT, type BackupHeader } from '../operation/http/backup-format.js'
import { CommandFailed } from './args.js'
import { ErrorResponse } from './client.js'
import type { Command } from './command.js'
import { type InputFile, withInputFile, withOutputFile } from './data-file.js'
import { warn } from './input.js'
import { formatKeyCount, withProgress } from './progress.js'
import { type JsonRecord, lineError, readRecords } from './records.js'
import { show } from './text.js'
import { DRY_RUN_OPTION, upload } from './upload.js'

/**
 * Yields the entries of a backup file. Throws at the end if the footer is missing, or its key count or
 * checksum is wrong.
 */
async function* readBackup(
  chunks: ReturnType<InputFile>,
  onHeader?: (header: BackupHeader) => void,
): AsyncGenerator<JsonRecord> {
  const hash = createHash('sha256')
  let keys: number | undefined
  let isComplete = false
  for await (const record of readRecords(chunks)) {
    const { line, text, fields } = record
    if (isComplete) throw lineError(line, 'there is data after the end of the backup')
    if (keys === undefined) {
      if (fields.format !== BACKUP_FORMAT)
        throw lineError(
          line,
          'this is not a hearsay backup; for the output of kv export, use hearsay kv import',
        )
      if (fields.version !== 1)
        throw lineError(line, `the backup has format version ${show(fields.version)}: upgrade hearsay`)
      onHeader?.(fields as unknown as BackupHeader)
      keys = 0
    } else if ('error' in fields) {
      const { code, message } = Object(fields.error)
      throw new ErrorResponse(500, String(code), `the backup is incomplete: ${message}`)
    } else if ('sha256' in fields) {
      isComplete = fields.keys === keys && fields.sha256 === hash.copy().digest('hex')
      if (!isComplete) throw lineError(line, 'the checksum does not match: the backup was damaged or edited')
    } else {
      keys++
      yield record
    }
    hash.update(`${text}\n`)
  }
  if (!isComplete)
    throw new CommandFailed('the backup is incomplete: its last line, with the checksum, is missing')
}

const backup: Command = {
  name: 'backup',
  usage: 'FILE',
  summary: 'writes a point-in-time copy of the whole state, with all namespaces and counters',
  details: [
    'The member must allow it: cluster.listen({ allowBackup: true }), or hearsay agent --allow-backup.',
    'The file is not encrypted, and contains secrets such as session IDs. - writes to stdout.',
  ].join('\n'),
  arguments: [1, 1],
  async run({ client, words: [path = ''], json, output }) {
    let header: BackupHeader | undefined
    let keys = 0
    await withOutputFile(path, (write) =>
      withProgress(json, async (progress) => {
        async function* saved(): AsyncGenerator<Uint8Array> {
          for await (const chunk of client.download('v1/backup', { method: 'POST', body: {} })) {
            await write(chunk)
            yield chunk
            progress.show(`backed up ${formatKeyCount(keys)}`)
          }
        }
        for await (const _ of readBackup(saved(), (read) => (header = read))) keys++
      }),
    )
    const { member = '', takenAt = '', warnings = [] } = header ?? {}
    if (!json)
      for (const text of warnings) warn(`the backup may lack writes of other members: ${plain(text)}`)
    const summary = `backed up ${formatKeyCount(keys)} from ${plain(member)} as of ${plain(takenAt)}\n`
    if (path !== '-') output({ keys, member, takenAt, warnings }, summary)
    else if (!json) process.stderr.write(summary)
  },
}

const restore: Command = {
  name: 'restore',
  usage: 'FILE [--overwrite]',
  summary: 'validates a backup, then writes it to an empty cluster',
  details: 'The member must allow it, as for hearsay backup. Keys keep their expiry times. - reads stdin.',
  options: {
    overwrite: { help: 'restore into a cluster that has keys; keys that are not in the backup stay' },
    ...DRY_RUN_OPTION,
  },
  arguments: [1, 1],
  async run(context) {
    const { client, args, words } = context
    await withInputFile(words[0] ?? '', async (source) => {
      const body = { entries: [], dryRun: true }
      const { stored } = await client.request<{ stored: number }>('v1/restore', { method: 'POST', body })
      if (stored > 0 && !args.flag('overwrite') && !args.flag('dry-run')) {
        const remedy = 'Pass --overwrite to replace the keys that are also in the backup.'
        throw new CommandFailed(
          `the cluster already has ${formatKeyCount(stored)}, so nothing was written. ${remedy}`,
        )
      }
      await upload(context, 'v1/restore', 'restored', async function* () {
        for await (const { line, fields } of readBackup(source())) yield { line, entry: fields }
      })
    })
  },
}

export const backupCommands: readonly Command[] = [backup, restore]
