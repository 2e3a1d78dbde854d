// Reads backup files. Their format is in docs/production/backup.md.
import { createHash } from 'node:crypto'
import { COUNTERS_NAMESPACE_PREFIX, CounterTotal, counterKeyOf, FLOOR_KEY } from '../common/counter-layout.ts'
import { isString, listOf, optional, recordOf } from '../common/shapes.ts'
import {
  BACKUP_FORMAT,
  type BackupEntry,
  type BackupHeader,
  type CounterEntry,
  parseStored,
} from '../operation/http/backup-format.ts'
import { CommandFailed } from './args.ts'
import { ErrorResponse } from './client.ts'
import type { InputFile } from './data-file.ts'
import { lineError } from './json-file.ts'
import { type JsonRecord, readRecords } from './records.ts'
import { show } from './text.ts'

/** An entry of a backup, and its line in the file. */
export interface BackupLine {
  readonly line: number
  readonly entry: BackupEntry
}

/** A key or a whole counter. It stands for `lines` lines of the file, starting at `line`. */
export interface RestoreUnit {
  readonly line: number
  readonly lines: number
  readonly entry: BackupEntry | CounterEntry
}

const isHeader = recordOf<BackupHeader>({
  cluster: optional(isString),
  member: isString,
  takenAt: isString,
  warnings: listOf(isString),
})
const isEntry = recordOf<BackupEntry>({ namespace: optional(isString), key: isString, base64: isString })

function parseHeader({ line, fields }: JsonRecord): BackupHeader {
  if (fields.format !== BACKUP_FORMAT)
    throw lineError(line, 'this is not a hearsay backup; for the output of kv export, use hearsay kv import')
  if (fields.version !== 1)
    throw lineError(line, `the backup has format version ${show(fields.version)}: upgrade hearsay`)
  if (!isHeader(fields)) throw lineError(line, 'the header was damaged or edited')
  return fields
}

/** Reads only the header of a backup file, without verifying the checksum. */
export async function readHeader(chunks: ReturnType<InputFile>): Promise<BackupHeader> {
  for await (const record of readRecords(chunks)) return parseHeader(record)
  throw new CommandFailed('the backup is incomplete: the file is empty')
}

/**
 * Yields the entries of a backup file. Throws at the end if the footer is missing, or its key count or
 * checksum is wrong.
 */
export async function* readBackup(
  chunks: ReturnType<InputFile>,
  onHeader?: (header: BackupHeader) => void,
): AsyncGenerator<BackupLine> {
  const hash = createHash('sha256')
  let keys: number | undefined
  let isComplete = false
  for await (const record of readRecords(chunks)) {
    const { line, text, fields } = record
    if (isComplete) throw lineError(line, 'there is data after the end of the backup')
    if (keys === undefined) {
      const header = parseHeader(record)
      onHeader?.(header)
      keys = 0
    } else if ('error' in fields) {
      const { code, message } = Object(fields.error)
      throw new ErrorResponse(500, String(code), `the backup is incomplete: ${message}`)
    } else if ('sha256' in fields) {
      isComplete = fields.keys === keys && fields.sha256 === hash.copy().digest('hex')
      if (!isComplete) throw lineError(line, 'the checksum does not match: the backup was damaged or edited')
    } else {
      keys++
      if (!isEntry(fields))
        throw lineError(line, 'this is not an entry of a backup: the file was damaged or edited')
      yield { line, entry: fields }
    }
    hash.update(`${text}\n`)
  }
  if (!isComplete)
    throw new CommandFailed('the backup is incomplete: its last line, with the checksum, is missing')
}

/** Whether an entry is a part, a base or the floor of a set of counters. */
export const isCounterEntry = ({ namespace, key }: BackupEntry): boolean =>
  namespace?.startsWith(COUNTERS_NAMESPACE_PREFIX) === true && key.includes('\0')

/** Moves the entries of counters to the end, in key order and with the last line of each key. Holds them in memory. */
export async function* sortCounters(lines: AsyncIterable<BackupLine>): AsyncGenerator<BackupLine> {
  const counters = new Map<string, BackupLine>()
  for await (const line of lines) {
    if (isCounterEntry(line.entry)) counters.set(`${line.entry.namespace}\0${line.entry.key}`, line)
    else yield line
  }
  for (const [, line] of [...counters].sort(([a], [b]) => (a < b ? -1 : 1))) yield line
}

interface OpenCounter {
  readonly namespace: string
  readonly key: string
  readonly line: number
  readonly total: CounterTotal
  lines: number
}

const toUnit = ({ namespace, key, line, lines, total }: OpenCounter): RestoreUnit => {
  return { line, lines, entry: { namespace, key, sum: String(total.sum), period: total.lastPeriod } }
}

/**
 * Replaces the entries of each counter by their total. A backup is in key order, so these entries are adjacent,
 * and the floor of their set comes earlier. The floor itself is not restored (N9).
 */
export async function* addUpCounters(lines: AsyncIterable<BackupLine>): AsyncGenerator<RestoreUnit> {
  let floor: { namespace: string; value: unknown } | undefined
  let open: OpenCounter | undefined
  for await (const { line, entry } of lines) {
    const { namespace = '' } = entry
    const key = isCounterEntry(entry) ? counterKeyOf(entry.key) : undefined
    if (open !== undefined && (open.namespace !== namespace || open.key !== key)) {
      yield toUnit(open)
      open = undefined
    }
    if (key === undefined) {
      yield { line, lines: 1, entry }
      continue
    }
    const value = parseStored(Buffer.from(entry.base64, 'base64'))
    if (entry.key === FLOOR_KEY) {
      floor = { namespace, value }
      continue
    }
    const ownFloor = floor?.namespace === namespace ? floor.value : undefined
    open ??= { namespace, key, line, lines: 0, total: new CounterTotal(ownFloor) }
    open.total.add(entry.key, value)
    open.lines++
  }
  if (open !== undefined) yield toUnit(open)
}
