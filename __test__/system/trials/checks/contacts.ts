// Decides for each pair of processes when the faults allow that they do not hear from each other.
//
// `members` has the IDs of a process's live members as `items`, after each change. These lists only show when
// an excuse is over. A member that is missing without a fault has no excuse.
import { getOrMake } from '../../../../ts/common/maps.js'
import {
  type Call,
  callsOf,
  groupBy,
  type History,
  type Injected,
  overlap,
  type Run,
  type Span,
} from '../history.js'
import { podOf } from '../topology.js'
import { type Assumptions, type Excuse, excuseFor } from './assumptions.js'

const NEVER = Number.POSITIVE_INFINITY
const BLOCKED = 'a server was blocked'

export class Contacts {
  readonly #history: History
  readonly #assumptions: Assumptions
  readonly #lists: Map<string, Call[]>
  readonly #absences = new Map<string, Span[]>()
  readonly #separations = new Map<string, Excuse[]>()

  constructor(history: History, assumptions: Assumptions) {
    this.#history = history
    this.#assumptions = assumptions
    this.#lists = groupBy(callsOf(history, 'members'), ({ run }) => run)
  }

  /** When `reader` did not list `other` as live. */
  absences(reader: Run, other: Run): Span[] {
    return getOrMake(this.#absences, `${reader.id} ${other.id}`, () => {
      const spans: Span[] = []
      for (const { items = [], start } of this.#lists.get(reader.id) ?? []) {
        const open = spans.at(-1)?.end === NEVER ? spans.at(-1) : undefined
        const isListed = items.includes(other.memberId as string)
        if (!isListed && open === undefined) spans.push({ start, end: NEVER })
        else if (isListed && open !== undefined) open.end = start
      }
      return spans
    })
  }

  /** The time until both processes were ready and had met. */
  beforeMeeting(a: Run, b: Run): Excuse {
    const start = Math.max(a.start, b.start)
    const end = Math.max(start, a.readyAt ?? a.end, b.readyAt ?? b.end)
    // A member that reaches no seed can be ready in a cluster of its own.
    const splits = this.#assumptions.disconnected.filter((split) => overlap(split, { start, end }))
    return {
      start: -NEVER,
      end: this.#metAt(
        a,
        b,
        end,
        Math.max(end + this.#assumptions.contactMs, ...splits.map((split) => split.end)),
      ),
      reason: 'a server had just started',
    }
  }

  /** When faults kept these processes apart. Both can be the same process, which a pause also stops. */
  separations(a: Run, b: Run): Excuse[] {
    return getOrMake(this.#separations, `${a.id} ${b.id}`, () =>
      this.#history.faults.flatMap((fault) => {
        const reason = this.#whySeparated(fault, a.slot, b.slot)
        if (reason === undefined) return []
        const metAt = this.#metAt(a, b, fault.end, this.#assumptions.withEpisodes(fault).end)
        // Broken streams reconnect with a backoff.
        return [{ start: fault.start, end: metAt + this.#assumptions.contactMs, reason }]
      }),
    )
  }

  /** Why these processes may not have heard from each other at some time in this span. */
  whyApart(a: Run, b: Run, span: Span): string | undefined {
    return excuseFor([this.beforeMeeting(a, b), ...this.separations(a, b)], span)
  }

  /**
   * Why a call that waits for all live members may have skipped this one. The caller must wait for each member
   * that it lists as live, and must list each member unless a fault or a start has separated the two.
   */
  whySkipped(call: Call, member: Run): string | undefined {
    if (call.run === member.id) return undefined
    const caller = this.#history.runs.find(({ id }) => id === call.run) as Run
    if (call.sees?.includes(member.memberId as string)) return undefined
    if (member.stoppedAt < call.end) return 'the member had exited'
    // A member stays live while its event loop is blocked.
    const separations = this.separations(caller, member).filter(({ reason }) => reason !== BLOCKED)
    return excuseFor([this.beforeMeeting(caller, member), ...separations, ...this.#assumptions.starved], call)
  }

  /** Whether in this span `caller` may have waited for a process that had exited or was apart from it. */
  mayMissAnswers(caller: Run, span: Span): boolean {
    return this.#history.runs.some((other) => {
      if (other.start > span.end) return false
      if (other.stoppedAt > span.end) return this.whyApart(caller, other, span) !== undefined
      return overlap(span, { start: other.stoppedAt, end: this.exitNoticedAt(caller, other) })
    })
  }

  /** When `reader` stopped listing a process that has exited, or else when it should have. */
  exitNoticedAt(reader: Run, exited: Run): number {
    const last = this.absences(reader, exited).find(({ end }) => end === NEVER)
    const latest = this.#assumptions.withEpisodes({ start: exited.stoppedAt, end: exited.end }).end
    return Math.min(Math.max(exited.stoppedAt, last?.start ?? NEVER), latest)
  }

  /** When both listed each other again after `at`, but no later than `latest`. */
  #metAt(a: Run, b: Run, at: number, latest: number): number {
    // A suspicion can still become a death just after the fault.
    const aftermath = { start: at, end: at + this.#assumptions.contactMs }
    const absences = [...this.absences(a, b), ...this.absences(b, a)].filter((span) =>
      overlap(span, aftermath),
    )
    return Math.min(latest, Math.max(at, ...absences.map(({ end }) => end)))
  }

  #whySeparated({ kind, slots }: Injected, a: number, b: number): string | undefined {
    const { topology } = this.#history
    const [hasA, hasB] = [slots.includes(a), slots.includes(b)]
    const isRemote = podOf(topology, a) !== podOf(topology, b)
    switch (kind) {
      case 'partition':
        return hasA !== hasB ? 'a partition separated the servers' : undefined
      case 'link':
        return hasA && hasB && isRemote ? 'the link between the servers had failed' : undefined
      case 'loss':
        return (hasA || hasB) && isRemote ? 'packets between the servers were lost' : undefined
      case 'block':
        return hasA || hasB ? BLOCKED : undefined
      case 'pause':
      case 'cpu':
        return hasA || hasB ? 'a server was paused' : undefined
      default:
        return undefined
    }
  }
}
