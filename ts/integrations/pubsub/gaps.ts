import { isCount, isNumber, isString, tupleOf } from '../../common/shapes.ts'

/** Identifies an event, and says when it was published, by `performance.now()`. */
export interface EventMark {
  publisher: string
  number: number
  at: number
}

/** In a page of past events: the newest event of a topic that the server no longer has. */
export type WireRemoval = [topic: number, ageMs: number, publisher: string, number: number]
export const isWireRemoval: (value: unknown) => value is WireRemoval = tupleOf<WireRemoval>(
  isCount,
  isNumber,
  isString,
  isCount,
)

/** The events that a client has: a `ReplayCursor` whose time is by `performance.now()`. */
export interface ClientPosition {
  since: number
  numbers: ReadonlyMap<string, number>
}

/** What a server knows of a topic's past. Times are by `performance.now()`. */
export interface TopicPast {
  /** The retained events, keyed by publisher ID plus sequence number. */
  retained: ReadonlyMap<string, { at: number }>
  /** The newest event that has expired or was evicted, on this server or on one that it fetched from. */
  lastRemoved: EventMark | undefined
  /** No event after this time has expired unnoticed, or was lost in a known crash. */
  keptSince: number
  /** This server has itself received every event after this time. */
  subscribedAt: number
}

/** Whether the client has not received this event. */
export function lacksEvent(
  { since, numbers }: ClientPosition,
  { publisher, number, at }: EventMark,
): boolean {
  const last = numbers.get(publisher)
  return last === undefined ? at > since : number > last
}

/**
 * Whether the client may lack an event that is no longer retained. Publishers number their events across all
 * topics, so the numbers alone do not show that.
 */
export function mayHaveGap(client: ClientPosition, past: TopicPast): boolean {
  if (past.lastRemoved !== undefined && lacksEvent(client, past.lastRemoved)) return true
  const times = knownTimesOf(client, past)
  const upToDateAt = Math.max(client.since, ...times)
  if (upToDateAt >= past.subscribedAt) return false
  // If no server knows the client's last events, their servers have crashed, and later events may be lost too.
  return times.length === 0 || upToDateAt < past.keptSince
}

/** When the client's last events were published, as far as this server knows them. */
function knownTimesOf({ numbers }: ClientPosition, { retained, lastRemoved }: TopicPast): number[] {
  return [...numbers].flatMap(([publisher, number]) => {
    if (lastRemoved?.publisher === publisher && lastRemoved.number === number) return lastRemoved.at
    return retained.get(publisher + number)?.at ?? []
  })
}
