import { plain } from '../common/plain.ts'
import type { RestoreResult } from '../operation/http/backup-format.ts'
import type { RestoreUnit } from './backup-file.ts'
import { formatKeyCount } from './progress.ts'
import { describeNamespace } from './restore-selection.ts'
import { table } from './text.ts'

const ACTIONS = ['created', 'changed', 'unchanged', 'expired', 'skipped'] as const
/** Maximum number of individual changes that a dry run lists. */
const LISTED_CHANGES_MAX = 50

type ActionCounts = Record<RestoreResult['action'], number>

const zeroCounts = (): ActionCounts => ({ created: 0, changed: 0, unchanged: 0, expired: 0, skipped: 0 })

interface ListedChange extends Pick<RestoreResult, 'action'> {
  readonly key: string
  /** For a counter: its namespace, and its value before and after the restore. */
  readonly namespace?: string
  readonly from?: string | undefined
  readonly to?: string
}

/** Counts what one pass of a restore changes, or would change. */
export class RestoreReport {
  /** The number of keys for each action. A counter counts as one key. */
  readonly totals: ActionCounts = zeroCounts()
  /** The number of the file's key lines that the pass has covered. */
  lines = 0
  #counters = 0
  readonly #byNamespace = new Map<string | undefined, ActionCounts>()
  readonly #skippedByReason = new Map<string, number>()
  readonly #changes: ListedChange[] = []

  add({ entry, lines }: RestoreUnit, { action, reason, previous }: RestoreResult): void {
    const { namespace, key } = entry
    this.lines += lines
    this.totals[action]++
    this.#byNamespace.getOrInsertComputed(namespace, zeroCounts)[action]++
    if ('sum' in entry) this.#counters++
    if (reason !== undefined) this.#skippedByReason.set(reason, (this.#skippedByReason.get(reason) ?? 0) + 1)
    if ((action !== 'created' && action !== 'changed') || this.#changes.length === LISTED_CHANGES_MAX) return
    if ('sum' in entry)
      this.#changes.push({ action, namespace: entry.namespace, key, from: previous, to: entry.sum })
    // The keys of a namespace are not listed, because they can be secrets such as session IDs.
    else if (namespace === undefined) this.#changes.push({ action, key })
  }

  /** One message for each reason why keys are skipped. */
  skipWarnings(): string[] {
    return [...this.#skippedByReason].map(([reason, count]) => `skipping ${formatKeyCount(count)}: ${reason}`)
  }

  /** The counts and changes, for `--json`. */
  fields(): object {
    const namespaces = [...this.#byNamespace].map(([namespace, counts]) => ({ namespace, ...counts }))
    return { keys: this.lines, ...this.totals, counters: this.#counters, namespaces, changes: this.#changes }
  }

  formatDryRun(colour: boolean): string {
    const rows = [...this.#byNamespace].map(([namespace, counts]) => [
      describeNamespace(namespace),
      ...ACTIONS.map((action) => counts[action].toLocaleString('en-US')),
    ])
    const lines = this.#changes.map(({ action, namespace, key, from, to }) => {
      const counter =
        to === undefined ? '' : ` in ${describeNamespace(namespace)}: ${plain(`${from} -> ${to}`)}`
      return `would ${action === 'created' ? 'create' : 'change'} '${plain(key)}'${counter}\n`
    })
    const unlisted = this.totals.created + this.totals.changed - lines.length
    if (unlisted > 0 && lines.length > 0) lines.push(`and ${unlisted.toLocaleString('en-US')} more\n`)
    const counts = table(['DATA', ...ACTIONS.map((action) => action.toUpperCase())], rows, colour)
    return `${counts}${lines.join('')}the file is valid and has ${formatKeyCount(this.lines)} to restore; nothing was written\n`
  }

  formatResult(): string {
    const { created, changed, unchanged, expired } = this.totals
    const count = this.#counters
    const counters =
      count === 0 ? '' : ` and ${count.toLocaleString('en-US')} counter${count === 1 ? '' : 's'}`
    const skipped = expired === 0 ? '' : `; skipped ${formatKeyCount(expired)} that had expired`
    return `restored ${formatKeyCount(created + changed + unchanged - count)}${counters}${skipped}\n`
  }
}
