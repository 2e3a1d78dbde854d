/** Publishers in an id at most, those that were heard last. Of others a client may get an event twice. */
const PUBLISHERS_MAX = 64
/** Longest id that is taken from a client. */
const ID_MAX = 2_048

/**
 * What a client had: the events of some publishers up to a number, and of all others what was published before `since`, in milliseconds
 * since 1970.
 */
export interface Had {
  since: number
  numbers: Map<string, number>
}

/** The id of an event as a client keeps it. It has no character that server-sent events, headers or URLs refuse. */
export function formatId({ since, numbers }: Had): string {
  const last = [...numbers].slice(-PUBLISHERS_MAX).map(([by, number]) => `${by}${number.toString(36)}`)
  return [Math.floor(since).toString(36), ...last].join('.')
}

/** Reads an id that a client has sent; undefined if it is malformed. */
export function parseId(id: string): Had | undefined {
  if (typeof id !== 'string' || id.length > ID_MAX || !/^[a-z\d]{1,10}(\.[\w-]{8}[a-z\d]{1,11})*$/.test(id))
    return undefined
  const [since = '', ...last] = id.split('.')
  const numbers = last.map((one): [string, number] => [one.slice(0, 8), Number.parseInt(one.slice(8), 36)])
  return { since: Number.parseInt(since, 36), numbers: new Map(numbers) }
}
