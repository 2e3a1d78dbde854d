import type { LimitReached } from '../../common/reached-limits.ts'

/**
 * Maximum number of publishers whose sequence numbers an event ID lists. Only the most recent publishers are
 * listed, so a resuming client may get duplicate events from the others.
 */
const PUBLISHERS_PER_ID_MAX = 64
/** Maximum length of an ID accepted from a client. */
const ID_LENGTH_MAX = 2_048

/**
 * Describes which events a client has received, so that any server can replay the rest. `numbers` has the
 * last sequence number from each recent publisher. From all other publishers, the client has every event
 * published before `since` (milliseconds since the Unix epoch).
 */
export interface ReplayCursor {
  since: number
  numbers: Map<string, number>
}

/** Encodes a cursor as an event ID. Its characters are safe in server-sent events, headers and URLs. */
export function formatId({ since, numbers }: ReplayCursor, limitReached: LimitReached): string {
  if (numbers.size > PUBLISHERS_PER_ID_MAX) limitReached('publishers in an event ID', PUBLISHERS_PER_ID_MAX)
  const last = [...numbers]
    .slice(-PUBLISHERS_PER_ID_MAX)
    .map(([publisher, number]) => `${publisher}${number.toString(36)}`)
  return [Math.floor(since).toString(36), ...last].join('.')
}

/** Parses an event ID from a client. Returns undefined if it is malformed. */
export function parseId(id: string): ReplayCursor | undefined {
  if (
    typeof id !== 'string' ||
    id.length > ID_LENGTH_MAX ||
    !/^[a-z\d]{1,10}(\.[\w-]{8}[a-z\d]{1,11})*$/.test(id)
  )
    return undefined
  const [since = '', ...last] = id.split('.')
  const numbers = last.map((one): [string, number] => [one.slice(0, 8), Number.parseInt(one.slice(8), 36)])
  return { since: Number.parseInt(since, 36), numbers: new Map(numbers) }
}
