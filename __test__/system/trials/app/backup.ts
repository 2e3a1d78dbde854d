// Takes a backup and restores a part of it with the command line, as docs/production/backup.md describes.
import { execFile } from 'node:child_process'
import { createReadStream } from 'node:fs'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import type { counters } from '../../../../ts/counters/index.ts'
import { now } from '../history.ts'
import { idOf, PREFIX } from './state.ts'
import type { Workload } from './workload.ts'

const COMMAND = fileURLToPath(new URL('node_modules/hearsay/dist/cli.cjs', import.meta.url))
const ARCHIVE_KEYS = 30
const ARCHIVE_SUM = 7

/** An archive is the keys with the prefix `name/`, and a counter of that name. */
export interface BackupCalls {
  /** Writes an archive, takes a backup, and then damages the archive. Returns whether there is a backup. */
  backUp(name: string, file: string): Promise<boolean>
  restore(name: string, file: string): Promise<void>
  readArchive(name: string): void
}

/** The values of the state keys with this prefix in a backup. */
async function valuesIn(file: string, prefix: string): Promise<Record<string, string>> {
  const values: Record<string, string> = {}
  for await (const line of createInterface(createReadStream(file))) {
    if (!line.startsWith(`{"key":"${prefix}`)) continue
    const { key, base64 } = JSON.parse(line) as { key: string; base64: string }
    values[key] = idOf(JSON.parse(Buffer.from(base64, 'base64').toString())) as string
  }
  return values
}

export function backupCalls(work: Workload, open: typeof counters): BackupCalls {
  const { cluster, journal } = work
  const { state } = cluster
  const hearsay = async (...args: string[]) => {
    const http = await cluster.listen({ port: 0, authorize: () => true, allowBackup: true })
    try {
      await promisify(execFile)(process.execPath, [COMMAND, ...args, '--http', `127.0.0.1:${http.port}`])
    } catch (error) {
      throw Object.assign(error as Error, { code: 'COMMAND_FAILED' })
    } finally {
      await http.close()
    }
  }
  const archive = (name: string) => ({
    values: Object.fromEntries(state.entries({ prefix: `${name}/` })) as Record<string, string>,
    n: open(cluster, name).get('sum'),
  })
  return {
    async backUp(name, file) {
      const keys = Array.from({ length: ARCHIVE_KEYS }, (_, n) => `${name}/${n}`)
      const { result } = await journal.record({ op: 'backup', key: name }, async (call) => {
        for (const key of keys) state.set(key, call.id)
        open(cluster, name).add('sum', ARCHIVE_SUM)
        Object.assign(call, archive(name))
        const start = now()
        await hearsay('backup', file)
        // The file must have what a read of this member would have returned.
        journal.note({ op: 'entries', start, values: await valuesIn(file, PREFIX) })
        for (const [n, key] of keys.entries())
          if (n % 3 === 0) state.delete(key)
          else if (n % 3 === 1) state.set(key, 'damaged')
        open(cluster, name).add('sum', 1_000)
      })
      return result === 'ok'
    },
    async restore(name, file) {
      await journal.record({ op: 'restore', key: name }, (call) =>
        work.seeing(call, async () => {
          await hearsay('restore', file, '--counters', name, '--overwrite')
          await hearsay('restore', file, '--prefix', `${name}/`, '--overwrite')
        }),
      )
    },
    readArchive: (name) => void journal.note({ op: 'archive', key: name, start: now(), ...archive(name) }),
  }
}
