// Helpers of the `kv` commands: the namespace option, and paging.
import { plainJson } from '../common/plain.ts'
import { type Args, UsageError } from './args.ts'
import type { Context } from './command.ts'
import { warnOfPattern } from './input.ts'

/** The `--namespace` option, which all `kv` commands take. */
export const NAMESPACE_OPTION = {
  namespace: { value: 'NAME', help: 'use a namespace that the member has opened with { expose: true }' },
} as const

/** The path of a state endpoint, such as `state/`, in the namespace of `--namespace`. */
export function statePath(args: Args, endpoint: string): string {
  const name = args.text('namespace')
  if (name === undefined) return `v1/${endpoint}`
  // URLs drop the path segments `.` and `..`, and the request would reach another endpoint.
  if (/^\.{0,2}$/.test(name)) throw new UsageError(`--namespace cannot be '${name}'`)
  return `v1/namespaces/${encodeURIComponent(name)}/${endpoint}`
}

/** A key and its value, as the member returns them. */
export interface Entry {
  readonly key: string
  readonly value?: unknown
  readonly base64?: string
  readonly ttlMs?: number
  readonly ephemeral?: true
  /** Set if JSON could not represent a custom codec's value exactly. */
  readonly inexact?: true
  /** Why the value cannot be decoded. */
  readonly error?: { readonly message: string }
}

/** Formats a value as JSON, or as base64 if it is binary. */
export const formatValue = ({ value, base64 }: Pick<Entry, 'value' | 'base64'>): string =>
  base64 === undefined ? plainJson(value) : base64

interface Page {
  readonly keys: string[]
  readonly entries?: Entry[]
  readonly more: boolean
}

/**
 * Fetches the keys that begin with a prefix, one page at a time. Their values are included only if
 * `hasValues` is set.
 */
export async function* fetchEntryPages(
  { client, args }: Context,
  prefix: string,
  hasValues: boolean,
): AsyncGenerator<Entry[]> {
  let after: string | undefined
  for (let more = true; more;) {
    const query: [string, string][] = [
      ['prefix', prefix],
      ['limit', hasValues ? '1000' : '10000'],
      // The total is not needed, so stop the member from counting all matching keys for each page.
      ['countMax', '1'],
    ]
    if (hasValues) query.push(['values', 'true'])
    if (after !== undefined) query.push(['after', after])
    const page = await client.request<Page>(statePath(args, 'state'), { query })
    if (after === undefined && page.keys.length === 0) warnOfPattern(prefix)
    yield page.entries ?? page.keys.map((key) => ({ key }))
    after = page.keys.at(-1)
    more = page.more
  }
}
