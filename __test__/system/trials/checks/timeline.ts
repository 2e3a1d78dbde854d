// Looks up what happened in a run: faults, exits, CPU starvation and member lists.
//
// `members` has the IDs of a process's live members as `items`, after each change.
import { runningMs } from '../delays.ts'
import {
  type Call,
  callsOf,
  groupBy,
  type History,
  type Injected,
  NEVER,
  overlap,
  type Run,
  type Span,
} from '../history.ts'
import { isAmong } from '../plan.ts'
import { roundTripMs, type Topology } from '../topology.ts'

/** Within this time and these round trips, members have noticed that a process has started, exited or resumed. */
export const [CONTACT_MS, CONTACT_TRIPS] = [3_000, 5]
/** Of a sample of about a second: the time in long waits for a CPU, or in all waits. */
const [SLOW_MS, SATURATED_MS] = [400, 800]
/** A server that waits this long in each sample may not catch up with its requests. */
const LAGGING_MS = 500

export const contactMs = (topology: Topology): number => CONTACT_MS + CONTACT_TRIPS * roundTripMs(topology)

export const touches = (spans: Span[], span: Span): boolean => spans.some((each) => overlap(each, span))

export class Timeline {
  readonly history: History
  readonly contactMs: number
  /** When the machine hardly ran a process, and the time that members need to notice that it runs again. */
  readonly frozen: Span[]
  /** When the machine delayed a process for so long that a timeout of seconds may expire. */
  readonly slow: Span[]
  readonly #faults: Injected[]
  readonly #runs: Map<string, Run>
  readonly #lists: Map<string, Call[]>
  readonly #unlisted = new Map<string, Span[]>()

  constructor(history: History) {
    const { faults, runs, delays, topology } = history
    this.history = history
    this.contactMs = contactMs(topology)
    // A DNS outage disturbs only the members that start during it.
    const unresolved = runs.flatMap(({ slot, start }) =>
      faults
        .filter((outage) => outage.kind === 'dns' && outage.start <= start && start <= outage.end)
        .map(({ end }): Injected => ({ kind: 'unresolved', slots: [slot], start, end })),
    )
    this.#faults = [...faults, ...unresolved].sort((a, b) => a.start - b.start)
    this.#runs = new Map(runs.map((run) => [run.id, run]))
    this.#lists = groupBy(callsOf(history, 'members'), ({ run }) => run)
    this.frozen = faults
      .filter(({ kind }) => kind === 'starved')
      .map(({ start, end }) => ({ start, end: end + 3 * (end - start) }))
    this.slow = delays
      .filter(({ ms, queuedMs }) => ms >= SLOW_MS || queuedMs >= SATURATED_MS)
      .map(({ start, end }) => ({ start, end: end + CONTACT_MS }))
      .concat(this.frozen)
  }

  runOf({ run }: Call): Run {
    return this.#runs.get(run) as Run
  }

  during(span: Span, kinds?: readonly string[]): Injected[] {
    return this.#faults.filter((fault) => overlap(fault, span) && (!kinds || isAmong(kinds, fault.kind)))
  }

  /** Whether an episode that overlaps this span has such a fault. */
  hasFault(span: Span, kinds: readonly string[]): boolean {
    return this.during(this.withEpisodes(span), kinds).length > 0
  }

  stoppedIn(span: Span): Run[] {
    return this.history.runs.filter(
      (run) => run.fate !== 'finished' && overlap(span, { start: run.stoppedAt, end: run.end }),
    )
  }

  /** The whole episodes that overlap this span, and the span itself. The forming of the cluster counts as one. */
  withEpisodes(span: Span): Span {
    const { calm, episodes } = this.history
    const spans = [span, { start: -NEVER, end: calm.start }, ...episodes].filter((each) =>
      overlap(each, span),
    )
    return {
      start: Math.min(...spans.map(({ start }) => start)),
      end: Math.max(...spans.map(({ end }) => end)),
    }
  }

  /** When the processes have first run for `ms` from `at` on, without one of these breaks. */
  after(at: number, ms: number, breaks: Span[]): number {
    const from = (start: number) => {
      const span = { start, end: start }
      for (let left = ms; left > 1; left = ms - runningMs(this.history.delays, span)) span.end += left
      return span
    }
    const sorted = breaks.filter(({ end }) => end < NEVER).sort((a, b) => a.start - b.start)
    return sorted.reduce((span, next) => (overlap(next, span) ? from(next.end) : span), from(at)).end
  }

  /** Whether a process waited this long for a CPU, in all, within about a second of this span. */
  isBusy(span: Span, ms: number): boolean {
    return this.history.delays.some((delay) => delay.queuedMs >= ms && overlap(delay, span))
  }

  /** Whether a process hardly got a CPU for most of this span. */
  isSaturated(span: Span): boolean {
    const samples = this.history.delays.filter((delay) => overlap(delay, span))
    return 2 * samples.filter(({ queuedMs }) => queuedMs >= SATURATED_MS).length > samples.length
  }

  /** The first time from `at` on when the machine lets a server that has timed out answer in time again. */
  caughtUpAt(at: number): number {
    return this.history.delays.reduce(
      (until, { start, end, queuedMs }) =>
        queuedMs >= LAGGING_MS && start <= until && until < end ? end : until,
      at,
    )
  }

  /** When `reader` did not list `other` as live. */
  unlisted(reader: Run, other: Run): Span[] {
    return this.#unlisted.getOrInsertComputed(`${reader.id} ${other.id}`, () => {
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

  /** When `reader` stopped listing a process that has exited, or else when it should have. */
  exitNoticedAt(reader: Run, exited: Run): number {
    const last = this.unlisted(reader, exited).find(({ end }) => end === NEVER)
    const latest = this.withEpisodes({ start: exited.stoppedAt, end: exited.end }).end
    return Math.min(Math.max(exited.stoppedAt, last?.start ?? NEVER), latest)
  }
}
