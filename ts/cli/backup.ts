import { plain } from '../common/plain.ts'
import type { BackupHeader } from '../operation/http/backup-format.ts'
import { readBackup } from './backup-file.ts'
import { guardReplacement } from './backup-guard.ts'
import type { Command } from './command.ts'
import { withOutputFile } from './data-file.ts'
import { warn } from './input.ts'
import { formatKeyCount, withProgress } from './progress.ts'
import { restore } from './restore.ts'

const backup: Command = {
  name: 'backup',
  usage: 'FILE',
  summary: 'writes a point-in-time copy of the whole state, with all namespaces and counters',
  details: [
    'The member must allow it: cluster.listen({ allowBackup: true }), or hearsay agent --allow-backup.',
    'The file is not encrypted, and contains secrets such as session IDs. - writes to stdout.',
  ].join('\n'),
  options: { force: { help: 'replace FILE even if the new backup lacks nearly all its keys' } },
  arguments: [1, 1],
  async run({ client, args, words: [path = ''], json, output }) {
    const guard = path === '-' || args.flag('force') ? undefined : await guardReplacement(path)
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
        for await (const { entry } of readBackup(saved(), (read) => (header = read))) {
          keys++
          guard?.see(entry)
        }
        guard?.check()
      }),
    )
    const { member = '', takenAt = '', warnings = [] } = header ?? {}
    if (!json)
      for (const text of warnings) warn(`the backup may lack writes of other members: ${plain(text)}`)
    if (keys === 0 && !json) warn('the backup has no keys')
    const summary = `backed up ${formatKeyCount(keys)} from ${plain(member)} as of ${plain(takenAt)}\n`
    if (path !== '-') output({ keys, member, takenAt, warnings }, summary)
    else if (!json) process.stderr.write(summary)
  },
}

export const backupCommands: readonly Command[] = [backup, restore]
