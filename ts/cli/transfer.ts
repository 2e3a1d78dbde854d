// `kv export` and `kv import`, which move keys as JSON lines.
import { attempt, messageOf } from '../common/errors.ts'
import { plain, plainJson } from '../common/plain.ts'
import { isRecord } from '../common/shapes.ts'
import { BACKUP_FORMAT } from '../operation/http/backup-format.ts'
import { findInexactNumber } from '../operation/http/numbers.ts'
import { CommandFailed, didYouMean } from './args.ts'
import type { Command } from './command.ts'
import { type InputFile, withInputFile, withOutputFile } from './data-file.ts'
import { type Entry, fetchEntryPages, NAMESPACE_OPTION, statePath } from './listing.ts'
import { formatKeyCount, withProgress } from './progress.ts'
import { readArray, readRecords } from './records.ts'
import { show } from './text.ts'
import { DRY_RUN_OPTION, describePlace, type Place, type UploadEntry, upload } from './upload.ts'

function formatExportLine({ ttlMs, inexact, error, ...entry }: Entry, now: number): string {
  if (inexact || error) {
    const reason = error?.message ?? `JSON cannot represent the value of '${entry.key}'`
    throw new CommandFailed(`${plain(reason)}. The export is incomplete; hearsay backup copies any value.`)
  }
  const expiry = ttlMs === undefined ? {} : { expiresAt: new Date(now + ttlMs).toISOString() }
  return `${plainJson({ ...entry, ...expiry })}\n`
}

const exportKeys: Command = {
  name: 'kv export',
  usage: '[PREFIX] [--output FILE]',
  summary: 'writes keys with their values and expiry times as JSON lines',
  details: 'Ephemeral values are skipped. For a point-in-time copy of all namespaces, use hearsay backup.',
  options: {
    output: { short: 'o', value: 'FILE', help: 'file to write; default: stdout' },
    force: { help: 'export even if the member is not ready' },
    ...NAMESPACE_OPTION,
  },
  arguments: [0, 1],
  async run(context) {
    const { client, args, words, json, output } = context
    const { ready } = await client.request<{ ready: boolean }>('v1/health')
    if (!ready && !args.flag('force')) {
      const remedy = 'See hearsay health, or pass --force to export the keys that it has.'
      throw new CommandFailed(`the member is not ready, so the export may lack keys. ${remedy}`)
    }
    const [path, prefix] = [args.text('output') ?? '-', words[0] ?? '']
    const counts = { keys: 0, ephemeral: 0 }
    await withOutputFile(path, (write) =>
      withProgress(json, async (progress) => {
        for await (const page of fetchEntryPages(context, prefix, true)) {
          const [entries, now] = [page.filter(({ ephemeral }) => !ephemeral), Date.now()]
          if (path === '-' && process.stdout.isTTY) progress.clear()
          await write(entries.map((entry) => formatExportLine(entry, now)).join(''))
          counts.keys += entries.length
          counts.ephemeral += page.length - entries.length
          progress.show(`exported ${formatKeyCount(counts.keys)}`)
        }
      }),
    )
    const scope = prefix === '' ? '' : ` with the prefix '${plain(prefix)}'`
    const skipped =
      counts.ephemeral === 0 ? '' : `; skipped ${formatKeyCount(counts.ephemeral)} with ephemeral values`
    const summary = `exported ${formatKeyCount(counts.keys)}${scope}${skipped}\n`
    if (path !== '-') output(counts, summary)
    else if (!json) process.stderr.write(summary)
  },
}

const IMPORT_FIELDS: readonly string[] = ['key', 'value', 'base64', 'expiresAt', 'ttlMs']
/**
 * Matches an ISO 8601 time with a time zone. Without a zone, the time would depend on the importing machine's
 * settings.
 */
const ISO_TIME = /^(\d{4}-\d\d-\d\d)[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)? ?(?:Z|[+-]\d\d:?\d\d)$/i

/** Parses a time to milliseconds since the Unix epoch; NaN if it is invalid. */
function parseIsoTime(text: unknown): number {
  const day = typeof text === 'string' ? ISO_TIME.exec(text)?.[1] : undefined
  // Reject dates that do not exist, because `Date` would read 30 February as a day in March.
  const exists = day !== undefined && attempt(() => new Date(day).toISOString().startsWith(day))
  return exists ? Date.parse(String(text)) : Number.NaN
}

/** Throws if valid JSON has a number that parsing has changed. */
function rejectInexactNumber(json: string): void {
  const inexact = findInexactNumber(json)?.slice(0, 64)
  if (inexact !== undefined)
    throw new Error(`the number ${inexact} would be stored as ${Number(inexact)}: write it as a string`)
}

/**
 * Validates one object of an import file, and converts its expiry time to the TTL that the HTTP API takes.
 * Returns undefined if it has expired.
 */
function parseImportEntry(fields: unknown): object | undefined {
  if (!isRecord(fields)) throw new Error('expected a JSON object')
  if (fields.format === BACKUP_FORMAT) throw new Error('this file is a backup: use hearsay restore')
  const unknown = Object.keys(fields).find((name) => !IMPORT_FIELDS.includes(name))
  if (unknown !== undefined) {
    const hint = didYouMean(unknown.slice(0, 64), IMPORT_FIELDS) || `; known: ${IMPORT_FIELDS.join(', ')}`
    throw new Error(`unknown field '${plain(unknown.slice(0, 64))}'${hint}`)
  }
  const { key, value, base64, expiresAt = null, ttlMs = null } = fields
  if (typeof key !== 'string' || (value === undefined) === (base64 === undefined))
    throw new Error('the object must have a string in "key", and either "value" or "base64"')
  if (expiresAt === null) return { key, value, base64, ttlMs: ttlMs ?? undefined }
  if (ttlMs !== null) throw new Error('expiresAt and ttlMs cannot be given together')
  const remainingMs = parseIsoTime(expiresAt) - Date.now()
  if (Number.isNaN(remainingMs)) {
    const must = 'expiresAt must be a time with a zone, such as "2030-01-31T12:00:00Z"'
    throw new Error(`${must}, got ${show(expiresAt).slice(0, 64)}`)
  }
  return remainingMs > 0 ? { key, value, base64, ttlMs: remainingMs } : undefined
}

/** Runs `step`, and prefixes any error with a place in the file. */
function at<T>(place: Place | undefined, step: () => T): T {
  try {
    return step()
  } catch (error) {
    throw new CommandFailed(
      `${place === undefined ? 'the array' : describePlace(place)}: ${messageOf(error)}`,
    )
  }
}

async function* entriesOfLines(source: InputFile): AsyncGenerator<UploadEntry> {
  for await (const record of readRecords(source())) {
    const entry = at(record, () => {
      rejectInexactNumber(record.text)
      return parseImportEntry(record.fields)
    })
    yield { line: record.line, entry }
  }
}

async function* entriesOfArray(elements: readonly unknown[]): AsyncGenerator<UploadEntry> {
  for (const [index, element] of elements.entries()) {
    const place = { element: index + 1 }
    yield { ...place, entry: at(place, () => parseImportEntry(element)) }
  }
}

const importKeys: Command = {
  name: 'kv import',
  usage: 'FILE',
  summary: 'validates a file of JSON lines, then writes its keys',
  details: [
    'Each line is {"key":"a","value":1}, optionally with "expiresAt" (ISO 8601) or "ttlMs" (milliseconds). A JSON array of such objects also works. - reads stdin.',
    'Existing keys are overwritten, and expired lines are skipped.',
  ].join('\n'),
  options: { ...DRY_RUN_OPTION, ...NAMESPACE_OPTION },
  arguments: [1, 1],
  async run(context) {
    const path = statePath(context.args, 'import')
    await withInputFile(context.words[0] ?? '', async (source) => {
      const array = await readArray(source())
      if (array !== undefined) at(undefined, () => rejectInexactNumber(array.text))
      await upload(context, path, () => (array ? entriesOfArray(array.elements) : entriesOfLines(source)))
    })
  },
}

export const transferCommands: readonly Command[] = [exportKeys, importKeys]
