import { type Check, fitsUtf8, object, oneOf, wrong } from './check.js'
import { HearsayError } from './errors.js'

/** Whether a member is believed to run. A `suspect` one does not answer, but counts as living until it is declared dead. */
export type Liveness = 'alive' | 'suspect' | 'dead' | 'left'

/** One member as this process sees it; a snapshot that does not change. */
export interface Member {
  /** Random id of this run of the member, 16 hex digits. */
  readonly id: string
  /** Name, unique in the cluster. */
  readonly name: string
  /** Number that is higher in each later run of the same name. */
  readonly generation: number
  /** Number that the member raises to refute a suspicion and to leave. */
  readonly incarnation: number
  /** `host:port` where others reach it. */
  readonly address: string
  /** The member's tags. */
  readonly tags: Readonly<Record<string, string>>
  /** Whether the member is believed to run. */
  readonly liveness: Liveness
  /** The tag `zone`, or null. */
  readonly zone: string | null
  /**
   * When this process learned that the member is dead or has left, in milliseconds since 1970. Only in the results of `member()` and
   * `members()`, and missing while it lives.
   */
  readonly goneAt?: number
}

/** Which members to list. */
export interface MemberFilter {
  /** Only members of this liveness, of one of these, or all. Default: alive and suspect ones. */
  liveness?: Liveness | 'all' | readonly Liveness[] | undefined
  /** Only those that have all these tags. Default: any. */
  tags?: Readonly<Record<string, string | undefined>> | undefined
}

/** Largest size of a member's tags in bytes, once encoded. */
const TAGS_BYTES_MAX = 512

/** Checks tags. Names and values have at most 255 bytes each, and all together 512 once encoded. Tags that are undefined are left out. */
export const tags: Check<Record<string, string>> = (value, path) => {
  if (typeof value !== 'object' || value === null || Array.isArray(value))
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
  // Assigning one property after the other would go wrong for a tag named `__proto__`.
  return Object.fromEntries(defined) as Record<string, string>
}

const ALL = ['alive', 'suspect', 'dead', 'left'] as const

const liveness: Check<readonly Liveness[]> = (value, path) => {
  if (value === 'all') return ALL
  if (Array.isArray(value)) return value.map((item, i) => oneOf(...ALL)(item, `${path}[${i}]`))
  return [oneOf<Liveness | 'all'>('all', ...ALL)(value, path) as Liveness]
}

const memberFilter = object({ liveness, tags })

/** Checks the filter of `members()`. Without one, members are alive or suspect and may have any tags. */
export function checkMembers(filter: unknown): {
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
