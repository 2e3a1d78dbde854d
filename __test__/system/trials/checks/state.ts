// Checks the shared state and its watchers. A value is the ID of the call that wrote it. Members make these
// calls only after `ready()`.
//
// - `set` has `key` and maybe `ttlMs`. `delete` has `key`, and `found` for what it returned. `spread` has
//   `key` and `sees`. `flush` has no more.
// - `get` has `key` and `value`. `entries` has all `values`, and is `quiet` at the end, when no member writes
//   any more.
// - `changed` is an event of a watcher, with `key`, the version as `value`, and the type as `from`. `mirror`
//   has the `values` that these events add up to.
import { type Call, callsOf, groupBy, type History, overlap, successesOf } from '../history.ts'
import { skewMs } from '../topology.ts'
import type { Facts } from './facts.ts'
import type { Verdict } from './verdict.ts'

const LAST_WRITER = 'Last writer wins'
/**
 * Writes in one millisecond have no order, and the wall clock's milliseconds begin at other moments than the
 * history's.
 */
const TIE_MS = 2
/** A TTL expires at a whole second. */
const SECOND_MS = 1_000

/** What is certain about timestamps, although each member has its own wall clock. */
export interface Clocks {
  /** Whether `write` is certain to lose against `other`. */
  losesTo(write: Call, other: Call): boolean
  /** Whether the key may be missing at this time because of this write. */
  mayBeGone(write: Call, at: number): boolean
  /** Whether the TTL of this write has expired on every member. */
  hasExpired(write: Call, at: number): boolean
}

export function clocksOf({ topology }: History): Clocks {
  const doubtMs = TIE_MS + skewMs(topology)
  const ttlOf = ({ ttlMs }: Call) => ttlMs ?? Number.POSITIVE_INFINITY
  return {
    losesTo: (write, other) => write.end + doubtMs < other.start,
    mayBeGone: (write, at) => write.op === 'delete' || write.start + ttlOf(write) - doubtMs <= at,
    hasExpired: (write, at) => at > write.end + ttlOf(write) + SECOND_MS + doubtMs,
  }
}

/** For each key, the calls that changed it, or may have before their process was killed. */
export const writesByKey = (history: History): Map<string, Call[]> =>
  groupBy(
    callsOf(history, 'set', 'delete').filter(
      ({ result, found }) => result === undefined || (result === 'ok' && found !== false),
    ),
    ({ key }) => key as string,
  )

/** A write that a member must have, and the guarantee that says so. */
interface Known {
  write: Call
  guarantee: string
  /** The value that the writer had before. It loses whatever the clocks say. */
  replaces?: string | undefined
}
const later = (a: Known | undefined, b: Known | undefined): Known | undefined =>
  a === undefined || (b !== undefined && b.write.start > a.write.start) ? b : a

/** Checks one read of a key. Returns the earliest write that it may have seen. */
function checkRead(
  read: Call,
  key: string,
  value: string | undefined,
  known: Known | undefined,
  writes: Call[],
  { losesTo, mayBeGone, hasExpired }: Clocks,
  verdict: Verdict,
): Call | undefined {
  const fail = (guarantee: string, text: string) =>
    verdict.fail(guarantee, read.end, `${read.id} read ${value ?? 'nothing'} from '${key}'${text}`)
  const after = (of: Known) => fail(of.guarantee, ` after the ${of.write.op} ${of.write.id}`)
  if (value !== undefined) {
    const write = writes.find(({ op, id, start }) => id === value && op === 'set' && start <= read.end)
    if (write === undefined) return fail(LAST_WRITER, ', which no member wrote')
    if (known !== undefined && (losesTo(write, known.write) || value === known.replaces)) after(known)
    if (hasExpired(write, read.start)) fail('TTL', ' after its TTL')
    return write
  }
  if (known === undefined) return undefined
  const gone = writes.find(
    (write) => write.start <= read.end && mayBeGone(write, read.end) && !losesTo(write, known.write),
  )
  return gone ?? after(known)
}

/**
 * No member goes back behind a write that it has made or read. Neither does its successor after a `flush`,
 * nor any member after a `spread`.
 */
function checkOrder({ history, timeline, core, losses }: Facts, verdict: Verdict): void {
  const writes = writesByKey(history)
  const clocks = clocksOf(history)
  /** The last value of each key that a process has read or written, by process and key. */
  const shown = new Map<string, string | undefined>()
  const memories = new Map<string, Map<string, Known>>()
  const disks = new Map<number, Map<string, Known>>()
  const spreads = new Map<string, (Known & { spread: Call })[]>()

  /**
   * Checks a call against what is known at its start. Returns a function that notes what is known at its end.
   */
  const begin = (call: Call): (() => void) => {
    const run = timeline.runOf(call)
    const own = memories.get(run.id) ?? new Map(run.hasOtherDisk ? [] : disks.get(run.slot))
    if (run.hasOtherDisk && !memories.has(run.id)) disks.delete(run.slot)
    memories.set(run.id, own)
    const key = call.key as string
    if (call.op === 'flush') {
      const saved = new Map([...own].map(([key, { write }]) => [key, { write, guarantee: 'Storage: flush' }]))
      return () => disks.set(run.slot, saved)
    }
    if (call.op === 'spread') {
      const known = own.get(key)
      if (known === undefined) return () => {}
      for (const other of history.runs)
        if (other !== run && overlap({ start: other.start, end: other.stoppedAt }, call))
          verdict.admits('spread', core.waitedFor(call, other))
      return () =>
        spreads.set(key, [...(spreads.get(key) ?? []), { ...known, guarantee: 'spread', spread: call }])
    }
    const read = (key: string, value: string | undefined) => {
      const spread = spreads
        .get(key)
        ?.findLast(({ spread }) => losses.isDue(spread, call, core.waitedFor(spread, run)))
      return [
        key,
        checkRead(call, key, value, later(own.get(key), spread), writes.get(key) ?? [], clocks, verdict),
      ] as const
    }
    const { values } = call
    let seen: (readonly [string, Call | undefined])[] = []
    if (call.op === 'get') seen = [read(key, call.value)]
    else if (values !== undefined)
      seen = [...new Set([...writes.keys(), ...Object.keys(values)])].map((key) => read(key, values[key]))
    else if (call.found !== false) seen = [[key, call]]
    verdict.admits(LAST_WRITER)
    const isWrite = seen[0]?.[1] === call
    const replaces = isWrite ? shown.get(`${run.id} ${key}`) : undefined
    if (isWrite || call.op === 'get') shown.set(`${run.id} ${key}`, call.op === 'set' ? call.id : call.value)
    return () => {
      for (const [key, write] of seen)
        if (write !== undefined)
          own.set(key, later(own.get(key), { write, guarantee: LAST_WRITER, replaces }) as Known)
    }
  }

  const open = new Map<Call, () => void>()
  const calls = successesOf(history, 'set', 'delete', 'get', 'entries', 'flush', 'spread')
  const moments = calls.flatMap((call) => [call.start, call.end].map((at) => ({ at, call })))
  for (const { call } of moments.sort((a, b) => a.at - b.at)) {
    open.get(call)?.()
    if (!open.delete(call)) open.set(call, begin(call))
  }
}

/**
 * When no member writes any more, all members and all watchers have the same values. A value may expire
 * between two reads.
 */
function checkQuiet(history: History, verdict: Verdict): void {
  const { mayBeGone } = clocksOf(history)
  const sets = new Map(callsOf(history, 'set').map((call) => [call.id, call]))
  const [first, ...others] = callsOf(history, 'entries', 'mirror').filter(
    ({ op, quiet }) => quiet || op === 'mirror',
  )
  for (const other of others) {
    const guarantee = other.op === 'mirror' ? 'watch' : 'Convergence'
    verdict.admits(guarantee)
    for (const key of new Set([first, other].flatMap((call) => Object.keys(call?.values ?? {})))) {
      const [a, b] = [first, other].map((call) => {
        const set = sets.get(call?.values?.[key] ?? '')
        return set !== undefined && mayBeGone(set, other.end) ? undefined : call?.values?.[key]
      })
      if (a !== b)
        verdict.fail(
          guarantee,
          other.end,
          `'${key}' stays ${a ?? 'missing'} on ${first?.run}, and ${b ?? 'missing'} in the ${other.op} of ${other.run}`,
        )
    }
  }
}

/** A watcher gets each version of a key once, and in order. An expiry has the version of its value. */
function checkWatchers(history: History, verdict: Verdict): void {
  const last = new Map<string, Call>()
  for (const change of callsOf(history, 'changed')) {
    const { run, key, value = '', from } = change
    const before = last.get(`${run} ${key}`)
    last.set(`${run} ${key}`, change)
    verdict.admits('watch')
    if (
      before?.value !== undefined &&
      (value < before.value || (value === before.value && from === before.from))
    )
      verdict.fail(
        'watch',
        change.end,
        `${run} got ${from} ${value} of '${key}' after ${before.from} ${before.value}`,
      )
  }
}

export function checkState(facts: Facts, verdict: Verdict): void {
  checkOrder(facts, verdict)
  checkQuiet(facts.history, verdict)
  checkWatchers(facts.history, verdict)
}
