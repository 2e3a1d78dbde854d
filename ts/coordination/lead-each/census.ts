// Reads from this member's replica which jobs exist, and who leads each of their keys. It needs no worker here.
import { attempt } from '../../common/errors.ts'
import type { Member } from '../../common/member.ts'
import type { Shape } from '../../common/shapes.ts'
import type { State } from '../../state/state.ts'
import { listLeaders } from '../leaders.ts'
import { isKeptList, KEPT_PREFIX, writerOf } from './kept-lists.ts'
import { isListRecord, LIST_PREFIX } from './lists.ts'
import { ANNOUNCEMENT_PREFIX, digestOf, isAnnouncement, type Packed, unpack } from './records.ts'

/** One job, as a replica shows it. */
export interface JobCensus {
  /** The name of the user's namespace, or empty. */
  readonly space: string
  readonly name: string
  /** The number of distinct keys in the lists of its workers, including the dead ones. */
  readonly keyCount: number
  /** The members that work for it, with or without keys. Those of earlier releases are missing. */
  readonly members: ReadonlySet<string>
  /** The members that worked for it until they died. */
  readonly deadMembers: ReadonlySet<string>
  /** The keys whose names the state has, whether or not they have a leader. Empty unless a member is dead. */
  readonly namedKeys: ReadonlySet<string>
  /** The member that leads each key. A key whose function is stopping or waits for a retry is missing. */
  readonly leaders: ReadonlyMap<string, string>
}

/** What {@link takeCensus} reads. */
export interface CensusSources {
  readonly workers: State
  readonly leaders: State
  readonly liveMembers: readonly Member[]
  /** The dead members whose keys still count. */
  readonly deadMembers: readonly Member[]
}

interface Draft {
  readonly announced: Set<Packed>
  readonly members: Set<string>
  readonly deadMembers: Set<string>
  readonly namedKeys: Set<string>
  longestList: number
  readonly leaders: [key: string, member: string][]
}

/** Yields the valid records of one kind, each with its job as `space\0name` and its state key. */
function* readRecords<T>(
  state: State,
  prefix: string,
  isValid: Shape<T>,
  isWanted: (stateKey: string) => boolean = () => true,
): Generator<[job: string, record: T, stateKey: string]> {
  for (const key of state.keys({ prefix }).filter(isWanted)) {
    const job = /^[^\0]*\0[^/]+(?=\/)/.exec(key.slice(prefix.length))?.[0]
    const record: unknown = attempt(() => state.get(key))
    if (job !== undefined && isValid(record)) yield [job, record, key]
  }
}

/** Adds the lists of dead workers. A death can cost the live workers their seats, so their lists count too. */
function addKeptLists(
  { workers, liveMembers, deadMembers }: CensusSources,
  draftOf: (job: string) => Draft,
): void {
  if (deadMembers.length === 0) return
  const dead = new Map(deadMembers.map(({ id, name }) => [id, name]))
  const live = new Set(liveMembers.map(({ id }) => id))
  const isCounted = (stateKey: string): boolean =>
    dead.has(writerOf(stateKey)) || live.has(writerOf(stateKey))
  for (const [job, { names, digests }, stateKey] of readRecords(
    workers,
    KEPT_PREFIX,
    isKeptList,
    isCounted,
  )) {
    const [draft, deadName] = [draftOf(job), dead.get(writerOf(stateKey))]
    if (deadName !== undefined) draft.deadMembers.add(deadName)
    for (const name of names) draft.namedKeys.add(name)
    draft.announced.add(digests)
  }
}

const createDraft = (): Draft => ({
  announced: new Set(),
  members: new Set(),
  deadMembers: new Set(),
  namedKeys: new Set(),
  longestList: 0,
  leaders: [],
})

function complete(job: string, draft: Draft): JobCensus {
  const { announced, members, deadMembers, namedKeys, longestList, leaders } = draft
  const digests = new Set([...[...announced].flatMap(unpack), ...[...namedKeys].map(digestOf)])
  const end = job.indexOf('\0')
  return {
    space: job.slice(0, end),
    name: job.slice(end + 1),
    // A worker announces no list without its seat, and no key whose last function is stuck.
    keyCount: Math.max(digests.size, longestList),
    members,
    deadMembers,
    namedKeys,
    // A task of `lead` can have a name like that of a key.
    leaders: new Map(leaders.filter(([key]) => digests.has(digestOf(key)))),
  }
}

/** Lists the jobs that have a live or dead worker, in no particular order. It takes time for each key. */
export function takeCensus(sources: CensusSources): JobCensus[] {
  const { workers, leaders, liveMembers } = sources
  const drafts = new Map<string, Draft>()
  const draftOf = (job: string): Draft => drafts.getOrInsertComputed(job, createDraft)
  for (const [job, { keys }] of readRecords(workers, ANNOUNCEMENT_PREFIX, isAnnouncement))
    draftOf(job).announced.add(keys)
  for (const [job, { member, keys }] of readRecords(workers, LIST_PREFIX, isListRecord)) {
    const draft = draftOf(job)
    draft.members.add(member)
    draft.longestList = Math.max(draft.longestList, keys)
  }
  addKeptLists(sources, draftOf)
  if (drafts.size === 0) return []
  for (const { space, task, member } of listLeaders(leaders, liveMembers)) {
    const slash = task.indexOf('/')
    if (slash > 0)
      drafts.get(`${space}\0${task.slice(0, slash)}`)?.leaders.push([task.slice(slash + 1), member])
  }
  return [...drafts].map(([job, draft]) => complete(job, draft))
}
