// `hearsay restore`. A first pass plans all writes and checks that they fit. A second pass writes them.
import { plain } from '../common/plain.ts'
import type {
  BackupHeader,
  RestoreAnswer,
  RestoreResult,
  StoreSpace,
} from '../operation/http/backup-format.ts'
import { CommandFailed } from './args.ts'
import { addUpCounters, type RestoreUnit, readBackup, readHeader, sortCounters } from './backup-file.ts'
import type { Command, Context } from './command.ts'
import { type InputFile, withInputFile } from './data-file.ts'
import { warn } from './input.ts'
import { formatKeyCount } from './progress.ts'
import { RestoreReport } from './restore-report.ts'
import { SELECTION_OPTIONS, Selection } from './restore-selection.ts'
import { postBatch, sendInBatches } from './upload.ts'

const PATH = 'v1/restore'
const OVERWRITE_REMEDY = 'Pass --overwrite to replace the keys that are also in the backup.'
const LIMITS = [
  ['entries', 'limits.entriesMax'],
  ['bytes', 'limits.storeBytesMax'],
] as const

/** One run of the command. */
class Restore {
  readonly #context: Context
  readonly #source: InputFile
  readonly #selection: Selection
  readonly #warnings = new Set<string>()

  constructor(context: Context, source: InputFile) {
    this.#context = context
    this.#source = source
    this.#selection = new Selection(context.args)
  }

  async run(): Promise<void> {
    const { args, colour, output } = this.#context
    const backup = await readHeader(this.#source())
    this.#showHeader(backup)
    const target = await this.#request([], { dryRun: true })
    const { stored, cluster, free } = target
    if (backup.cluster !== undefined && backup.cluster !== cluster)
      this.#warn(
        `the backup is of the cluster '${backup.cluster}', but this member's cluster is '${cluster}'`,
      )
    if (stored > 0 && this.#selection.isEverything)
      this.#requireOverwrite(`the cluster already has ${formatKeyCount(stored)}`)

    const planned = await this.#plan(free)
    if (!this.#selection.isEverything && planned.totals.changed > 0)
      this.#requireOverwrite(
        `the restore would replace the current value of ${formatKeyCount(planned.totals.changed)}`,
      )
    if (planned.lines === 0) this.#warn('the file has no keys')
    const isDryRun = args.flag('dry-run')
    if (isDryRun) this.#warn(...target.warnings)
    const report = isDryRun ? planned : await this.#write(planned)
    this.#warn(...report.skipWarnings())
    const written = isDryRun ? 0 : report.lines - report.totals.expired - report.totals.skipped
    output(
      { ...report.fields(), written, backup, warnings: [...this.#warnings] },
      isDryRun ? report.formatDryRun(colour) : report.formatResult(),
    )
  }

  #warn(...warnings: string[]): void {
    for (const text of warnings) {
      if (!this.#context.json && !this.#warnings.has(text)) warn(plain(text))
      this.#warnings.add(text)
    }
  }

  #showHeader({ cluster, member, takenAt, warnings }: BackupHeader): void {
    const of = cluster ? ` of the cluster '${cluster}'` : ''
    if (!this.#context.json) process.stderr.write(`${plain(`backup${of} from ${member} as of ${takenAt}`)}\n`)
    for (const text of warnings) this.#warn(`the backup was taken with a warning: ${text}`)
  }

  #requireOverwrite(reason: string): void {
    const { args } = this.#context
    if (args.flag('overwrite')) return
    if (!args.flag('dry-run'))
      throw new CommandFailed(`${reason}, so nothing was written. ${OVERWRITE_REMEDY}`)
    this.#warn(`${reason}. ${OVERWRITE_REMEDY}`)
  }

  #request(entries: readonly string[], flags: Readonly<Record<string, boolean>>): Promise<RestoreAnswer> {
    return postBatch(this.#context, PATH, entries, flags)
  }

  async *#selectedUnits(): AsyncGenerator<RestoreUnit> {
    const { order } = await readHeader(this.#source())
    const lines = readBackup(this.#source())
    for await (const unit of addUpCounters(order === 'time' ? sortCounters(lines) : lines))
      if (this.#selection.includes(unit.entry)) yield unit
    this.#selection.checkAllMatched()
  }

  /** Validates the file, and throws unless its entries fit into the member's `free` space. */
  async #plan(free: StoreSpace): Promise<RestoreReport> {
    const report = new RestoreReport()
    // Track the peak, because a value can grow before a later one shrinks.
    const usage = LIMITS.map(([unit, limit]) => ({ unit, limit, growth: 0, peak: 0, fullAtLine: 0 }))
    await sendInBatches(this.#context, this.#selectedUnits(), undefined, async ({ uploads, json }) => {
      for (const [unit, result] of withResults(uploads, await this.#request(json, { dryRun: true }))) {
        report.add(unit, result)
        for (const used of usage) {
          used.growth += result[used.unit]
          used.peak = Math.max(used.peak, used.growth)
          if (used.peak > free[used.unit]) used.fullAtLine ||= unit.line
        }
      }
      return uploads.length
    })
    const excesses = usage
      .filter(({ fullAtLine }) => fullAtLine > 0)
      .map(({ unit, limit, peak, fullAtLine }) => {
        const [needed, room] = [peak, free[unit]].map((count) => count.toLocaleString('en-US'))
        return `line ${fullAtLine}: the restore needs ${needed} ${unit}, but ${limit} leaves room for ${room}`
      })
    if (excesses.length === 0) return report
    const remedy =
      'Raise the limit on all members (for an agent, with --limit), or select a part of the backup.'
    throw new CommandFailed(`${excesses.join('; ')}. Nothing was written. ${remedy}`)
  }

  /** Writes the entries. Throws unless all live members have them, on disk where `storage` is set. */
  async #write(planned: RestoreReport): Promise<RestoreReport> {
    const report = new RestoreReport()
    const unconfirmed: string[] = []
    const { created, changed, unchanged } = planned.totals
    const writing = { verb: 'restored', total: created + changed + unchanged }
    await sendInBatches(this.#context, this.#selectedUnits(), writing, async ({ uploads, json }) => {
      // After a timeout, write the rest without waiting: one faulty member must not leave the others half restored.
      const answer = await this.#request(json, { replicate: unconfirmed.length === 0 })
      unconfirmed.push(...answer.unconfirmed)
      for (const [unit, result] of withResults(uploads, answer)) report.add(unit, result)
      return answer.written
    })
    const flushed = await this.#request([], { flush: true })
    this.#warn(...flushed.warnings)
    unconfirmed.push(...flushed.unconfirmed)
    if (unconfirmed.length === 0) return report
    throw new CommandFailed(
      `the restore was written and keeps replicating, but is not confirmed: ${plain(unconfirmed.join('; '))}. ` +
        'Keep this member running, and see hearsay health.',
    )
  }
}

const withResults = (
  batch: readonly RestoreUnit[],
  { results }: RestoreAnswer,
): [RestoreUnit, RestoreResult][] => batch.map((unit, at) => [unit, results[at] as RestoreResult])

export const restore: Command = {
  name: 'restore',
  usage: 'FILE [--overwrite]',
  summary: 'validates a backup, then writes all or a part of it to the cluster',
  details: [
    'The member must allow it, as for hearsay backup. Keys keep their expiry times. - reads stdin.',
    'It succeeds once all live members have the data, on disk if they have storage.',
  ].join('\n'),
  options: {
    overwrite: { help: 'replace current values; keys that are not in the backup stay' },
    ...SELECTION_OPTIONS,
    'dry-run': { help: 'validate the file, show what would change, and write nothing' },
  },
  arguments: [1, 1],
  run: (context) => withInputFile(context.words[0] ?? '', (source) => new Restore(context, source).run()),
}
