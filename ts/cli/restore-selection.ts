import { COUNTERS_NAMESPACE_PREFIX } from '../common/counter-layout.ts'
import { plain } from '../common/plain.ts'
import type { BackupEntry } from '../operation/http/backup-format.ts'
import { type Args, CommandFailed, UsageError } from './args.ts'
import { warnOfPattern } from './input.ts'

/** Maximum number of a backup's namespaces that an error lists. */
const LISTED_NAMESPACES_MAX = 20

/** The options of `restore` that select a part of the backup. */
export const SELECTION_OPTIONS = {
  prefix: {
    multiple: true,
    value: 'PREFIX',
    help: 'only keys with this prefix, in cluster.state or in the selected namespaces and counters; may be repeated',
  },
  namespace: { multiple: true, value: 'NAME', help: 'only this namespace; may be repeated' },
  counters: { multiple: true, value: 'NAME', help: 'only this set of counters; may be repeated' },
} as const

/** Names a namespace as the options of `restore` do. `undefined` stands for `cluster.state`. */
export function describeNamespace(namespace: string | undefined): string {
  if (namespace === undefined) return 'cluster.state'
  if (!namespace.startsWith(COUNTERS_NAMESPACE_PREFIX)) return `namespace '${plain(namespace)}'`
  return `counters '${plain(namespace.slice(COUNTERS_NAMESPACE_PREFIX.length))}'`
}

/** The part of a backup that the options select. */
export class Selection {
  /** Whether no option was given, so that the whole backup is selected. */
  readonly isEverything: boolean
  readonly #prefixes: readonly string[]
  readonly #namespaces: ReadonlySet<string | undefined>
  readonly #unmatchedPrefixes: Set<string>
  readonly #unmatchedNamespaces: Set<string | undefined>
  readonly #seenNamespaces = new Set<string | undefined>()

  constructor(args: Args) {
    const counters = args.texts('counters').map((name) => COUNTERS_NAMESPACE_PREFIX + name)
    const namespaces = [...args.texts('namespace'), ...counters]
    this.#prefixes = args.texts('prefix')
    if (this.#prefixes.includes(''))
      throw new UsageError('--prefix is empty, as from an unset variable. Omit it to restore every key')
    this.isEverything = namespaces.length + this.#prefixes.length === 0
    this.#namespaces = new Set<string | undefined>(namespaces.length === 0 ? [undefined] : namespaces)
    this.#unmatchedPrefixes = new Set(this.#prefixes)
    this.#unmatchedNamespaces = new Set(namespaces)
  }

  includes({ namespace, key }: Pick<BackupEntry, 'namespace' | 'key'>): boolean {
    if (this.isEverything) return true
    if (this.#seenNamespaces.size < LISTED_NAMESPACES_MAX) this.#seenNamespaces.add(namespace)
    if (!this.#namespaces.has(namespace)) return false
    const matched = this.#prefixes.filter((prefix) => key.startsWith(prefix))
    if (this.#prefixes.length > 0 && matched.length === 0) return false
    for (const prefix of matched) this.#unmatchedPrefixes.delete(prefix)
    this.#unmatchedNamespaces.delete(namespace)
    return true
  }

  /** Throws if an option has matched nothing, so that a typo does not look like a successful restore. */
  checkAllMatched(): void {
    const unmatched = [
      ...[...this.#unmatchedNamespaces].map(describeNamespace),
      ...[...this.#unmatchedPrefixes].map((prefix) => `prefix '${plain(prefix)}'`),
    ]
    if (unmatched.length === 0) return
    for (const prefix of this.#unmatchedPrefixes) warnOfPattern(prefix)
    const seen = [...this.#seenNamespaces].map(describeNamespace).join(', ') || 'no keys'
    throw new CommandFailed(`no key is selected for ${unmatched.join(', ')}; the backup includes ${seen}`)
  }
}
