import { type Check, fitsUtf8, isThenable, object, oneOf, wrong } from './check.ts'
import { HearsayError } from './errors.ts'

/** A member's status. A `suspect` member is not responding, but counts as live until it is declared dead. */
export type Liveness = 'alive' | 'suspect' | 'dead' | 'left'

/** Whether a member is alive or suspected. An unknown member is not live. */
export const isLive = (member: { readonly liveness: Liveness } | undefined): boolean =>
  member?.liveness === 'alive' || member?.liveness === 'suspect'

/** A snapshot of one member (node), as this process sees it. */
export interface Member {
  /** A random ID of this process instance: 16 hex digits that change with each restart. */
  readonly id: string
  /** The member's name, unique in the cluster. */
  readonly name: string
  /** A number that increases when a member restarts under the same name. */
  readonly generation: number
  /** A number that the member increases to refute a suspicion or to leave. */
  readonly incarnation: number
  /** The `host:port` at which other members reach it. */
  readonly address: string
  /** The member's tags. */
  readonly tags: Readonly<Record<string, string>>
  /** The member's status. */
  readonly liveness: Liveness
  /** The value of the `zone` tag, or `null`. */
  readonly zone: string | null
  /**
   * When this process learned that the member died or left, in milliseconds since the Unix epoch. Set only by
   * `member()` and `members()`.
   */
  readonly goneAt?: number
}

/** The filter of `cluster.members`. */
export interface MemberFilter {
  /** The status or statuses to list, or `'all'`. Default: `alive` and `suspect`. */
  liveness?: Liveness | 'all' | readonly Liveness[] | undefined
  /** Lists only members that have all these tags. Default: any tags. */
  tags?: Readonly<Record<string, string | undefined>> | undefined
}

/** The tag that `shutdown` adds. `discover`, filtered rings and load-balanced requests avoid its member. */
export const DRAINING_TAG = 'hearsay.draining'

/** The tag of the members that `hearsay agent` and `hearsay lock` start. They run no application. */
export const COMMAND_TAG = 'hearsay.command'

/** Maximum encoded size of a member's tags, in bytes. */
const TAGS_BYTES_MAX = 512

/**
 * Validates tags: at most 255 bytes for each name and value, and 512 in total once encoded. Undefined values
 * are omitted.
 */
export const tags: Check<Record<string, string>> = (value, path) => {
  if (typeof value !== 'object' || value === null || Array.isArray(value) || isThenable(value))
    throw wrong(path, 'an object of strings', value)
  let bytes = 0
  const defined = Object.entries(value).filter(([, text]) => text !== undefined)
  for (const [key, text] of defined) {
    const tagPath = `${path}.${key}`
    if (!fitsUtf8(text, 255)) throw wrong(tagPath, 'a string of at most 255 bytes', text)
    if (key === '' || !fitsUtf8(key, 255)) throw wrong(tagPath, 'named by 1..255 bytes', key)
    bytes += 2 + Buffer.byteLength(key) + Buffer.byteLength(text)
  }
  if (bytes > TAGS_BYTES_MAX) {
    const text = `${path} must have at most ${TAGS_BYTES_MAX} bytes encoded, got ${bytes}`
    throw new HearsayError('ERR_HEARSAY_TAGS', text)
  }
  // Use `Object.fromEntries`, because an assignment would not add a tag named `__proto__`.
  return Object.fromEntries(defined) as Record<string, string>
}

/** Validates the tags of a filter. An undefined value throws, because omitting it would match too many members. */
export const filterTags: Check<Record<string, string>> = (value, path) => {
  const checked = tags(value, path)
  const unset = Object.keys(value as object).find((name) => !Object.hasOwn(checked, name))
  if (unset === undefined) return checked
  throw wrong(
    `${path}.${unset}`,
    'a string',
    undefined,
    'undefined: set it, or omit the tag to match any value',
  )
}

const LIVENESS_VALUES = ['alive', 'suspect', 'dead', 'left'] as const

const liveness: Check<readonly Liveness[]> = (value, path) => {
  if (value === 'all') return LIVENESS_VALUES
  if (Array.isArray(value)) return value.map((item, i) => oneOf(...LIVENESS_VALUES)(item, `${path}[${i}]`))
  return [oneOf<Liveness | 'all'>('all', ...LIVENESS_VALUES)(value, path) as Liveness]
}

const memberFilter = object({ liveness, tags: filterTags })

/** Validates the filter of `members()`. The default matches alive and suspect members with any tags. */
export function checkMemberFilter(filter: unknown): {
  liveness: ReadonlySet<Liveness>
  tags?: Record<string, string>
} {
  const { liveness = ['alive', 'suspect'], ...rest } = memberFilter(filter ?? {}, 'members')
  return { liveness: new Set(liveness), ...rest }
}

/** Whether a member has all these tags. */
export function hasTags(
  { tags }: Member,
  wanted: Readonly<Record<string, string | undefined>> = {},
): boolean {
  return Object.entries(wanted).every(([tag, value]) => Object.hasOwn(tags, tag) && tags[tag] === value)
}

/** @internal Whether no other member is live. Unlike `size === 1`, this is also correct during a leave. */
export function isAlone(cluster: { readonly self: Member; members(): Member[] }): boolean {
  const own = cluster.self.id
  return cluster.members().every(({ id }) => id === own)
}
