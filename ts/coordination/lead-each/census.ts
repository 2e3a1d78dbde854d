// Reads from this member's replica which jobs exist, and who leads each of their keys. It needs no worker here.
import { attempt } from '../../common/errors.js'
import { getOrMake } from '../../common/maps.js'
import type { Member } from '../../common/member.js'
import type { Shape } from '../../common/shapes.js'
import type { State } from '../../state/state.js'
import { listLeaders } from '../leaders.js'
import { isListRecord, LIST_PREFIX } from './lists.js'
import { ANNOUNCEMENT_PREFIX, digestOf, isAnnouncement, type Packed, unpack } from './records.js'

/** One job, as a replica shows it. */
export interface JobCensus {
  /** The name of the user's namespace, or empty. */
  readonly space: string
  readonly name: string
  /** The number of distinct keys in the lists of its workers. */
  readonly keyCount: number
  /** The members that work for it, with or without keys. Those of earlier releases are missing. */
  readonly members: ReadonlySet<string>
  /** The member that leads each key. A key whose function is stopping or waits for a retry is missing. */
  readonly leaders: ReadonlyMap<string, string>
}

/** What {@link takeCensus} reads. */
export interface CensusSources {
  readonly workers: State
  readonly leaders: State
  readonly liveMembers: readonly Member[]
}

interface Draft {
  readonly announced: Set<Packed>
  readonly members: Set<string>
  longestList: number
  readonly leaders: [key: string, member: string][]
}

/** Yields the valid records of one kind, each with its job as `space\0name`. */
function* readRecords<T>(
  state: State,
  prefix: string,
  isValid: Shape<T>,
): Generator<[job: string, record: T]> {
  for (const key of state.keys({ prefix })) {
    const job = /^[^\0]*\0[^/]+(?=\/)/.exec(key.slice(prefix.length))?.[0]
    const record: unknown = attempt(() => state.get(key))
    if (job !== undefined && isValid(record)) yield [job, record]
  }
}

function complete(job: string, { announced, members, longestList, leaders }: Draft): JobCensus {
  const digests = new Set([...announced].flatMap(unpack))
  const end = job.indexOf('\0')
  return {
    space: job.slice(0, end),
    name: job.slice(end + 1),
    // A worker announces no list without its seat, and no key whose last function is stuck.
    keyCount: Math.max(digests.size, longestList),
    members,
    // A task of `lead` can have a name like that of a key.
    leaders: new Map(leaders.filter(([key]) => digests.has(digestOf(key)))),
  }
}

/** Lists the jobs that have a live worker, in no particular order. It takes time for each key. */
export function takeCensus({ workers, leaders, liveMembers }: CensusSources): JobCensus[] {
  const drafts = new Map<string, Draft>()
  const draftOf = (job: string): Draft =>
    getOrMake(drafts, job, () => ({ announced: new Set(), members: new Set(), longestList: 0, leaders: [] }))
  for (const [job, { keys }] of readRecords(workers, ANNOUNCEMENT_PREFIX, isAnnouncement))
    draftOf(job).announced.add(keys)
  for (const [job, { member, keys }] of readRecords(workers, LIST_PREFIX, isListRecord)) {
    const draft = draftOf(job)
    draft.members.add(member)
    draft.longestList = Math.max(draft.longestList, keys)
  }
  if (drafts.size === 0) return []
  for (const { space, task, member } of listLeaders(leaders, liveMembers)) {
    const slash = task.indexOf('/')
    if (slash > 0)
      drafts.get(`${space}\0${task.slice(0, slash)}`)?.leaders.push([task.slice(slash + 1), member])
  }
  return [...drafts].map(([job, draft]) => complete(job, draft))
}
