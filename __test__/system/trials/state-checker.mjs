// Checks a history of the shared state against what docs/state.md, docs/storage.md and "Entries" in docs/protocol/records.md
// promise. Times are milliseconds of one monotonic clock that all processes share.
//
// A call is `{ op, id, name, run, start, end, result }`. `result` is `ok`, the code of an error, or undefined if the process ended before.
// Members make calls only after `ready()`, and while their wall clock is right. A value is the `id` of the call that wrote it.
//
// - `set` has `key` and maybe `ttlMs`. `delete` has `key`, and `found` for what it returned.
// - `get` has `key` and `value`. `entries` has the Map `values` with all keys; members that were asked when all was quiet have the same `quiet`.
// - `flush` has no more. `spread` has `key`, and waits for all members that run.

/** Writes in one millisecond have no order, and the milliseconds of the wall clock begin at other moments than those of the history. */
const TIE_MS = 2
/** Lifetimes end at a whole second. */
const SECOND_MS = 1_000

/** Whether `write` loses against `other` for certain. */
const losesTo = (write, other) => other !== undefined && write.end + TIE_MS < other.start
const later = (a, b) => (a === undefined || b?.start > a.start ? b : a)
const named = ({ op, id }) => `the ${op} ${id}`

/**
 * Checks one read of a key, by a member that must have the write `known` or a later one. Returns the earliest write that it may have seen, if
 * that says more than `known`.
 */
function checkRead(read, key, value, known, writes, fail) {
  const written = (matches) => writes.get(key)?.find((write) => write.start <= read.end && matches(write))
  if (value !== undefined) {
    const write = known?.id === value ? known : written(({ op, id }) => op === 'set' && id === value)
    if (write === undefined) return fail(`${read.id} gives '${key}' the value ${value}, which nobody wrote`)
    if (losesTo(write, known)) fail(`${read.id} gives '${key}' the value ${value} after ${named(known)}`)
    if (read.start > write.end + write.ttlMs + SECOND_MS + TIE_MS)
      fail(`${read.id} gives '${key}' the value ${value} after its lifetime`)
    return write
  }
  if (known === undefined) return undefined
  const isOver = (write) => write.op === 'delete' || write.start + write.ttlMs - TIE_MS <= read.end
  const end = written((write) => isOver(write) && !losesTo(write, known))
  if (end !== undefined) return end
  const what = known.ttlMs === undefined ? 'misses' : 'ends the lifetime early of'
  return fail(`${read.id} ${what} '${key}' after ${named(known)}`)
}

/**
 * The last writer wins, so no member goes back behind a write that it has made or read. Neither does its next run after a `flush`, nor any member
 * that is ready after a `spread`.
 */
function checkOrder(calls, fail) {
  const writes = new Map()
  for (const call of calls.filter(({ op }) => op === 'set' || op === 'delete')) {
    if (!writes.has(call.key)) writes.set(call.key, [])
    writes.get(call.key).push(call)
  }
  // The last write of each key that is known to a run, on the disk of a name, and to everybody.
  const [runs, disks, everybody] = [new Map(), new Map(), new Map()]
  const learn = (known, key, write) => write && known.set(key, later(known.get(key), write))

  /** Checks a call against what is known at its start. Returns a function that notes what is known at its end. */
  const begin = (call) => {
    if (!runs.has(call.run)) runs.set(call.run, new Map(disks.get(call.name)))
    const own = runs.get(call.run)
    const known = (key) => later(own.get(key), everybody.get(key))
    const read = (key, value) => [key, checkRead(call, key, value, known(key), writes, fail)]
    if (call.op === 'flush') {
      const saved = new Map(own)
      return () => disks.set(call.name, saved)
    }
    if (call.op === 'spread') {
      const write = known(call.key)
      return () => learn(everybody, call.key, write)
    }
    let seen = []
    if (call.op === 'get') seen = [read(call.key, call.value)]
    else if (call.op === 'entries')
      seen = [...new Set([...writes.keys(), ...call.values.keys()])].map((key) =>
        read(key, call.values.get(key)),
      )
    else if (call.op === 'set' || call.found) seen = [[call.key, call]]
    return () => {
      for (const [key, write] of seen) learn(own, key, write)
    }
  }

  const ends = new Map()
  const moments = calls
    .filter(({ result }) => result === 'ok')
    .flatMap((call) => [
      { at: call.start, act: () => ends.set(call, begin(call)) },
      {
        at: call.end,
        act: () => {
          ends.get(call)()
          ends.delete(call)
        },
      },
    ])
  for (const { act } of moments.sort((a, b) => a.at - b.at)) act()
}

/** When all is quiet, all members have the same values. Those with a lifetime may end between two members' reads. */
function checkQuiet(calls, fail) {
  const ending = new Map(
    calls.filter(({ ttlMs }) => ttlMs).map((set) => [set.id, set.start + set.ttlMs - TIE_MS]),
  )
  const firsts = new Map()
  for (const call of calls.filter(({ quiet, result }) => quiet !== undefined && result === 'ok')) {
    if (!firsts.has(call.quiet)) firsts.set(call.quiet, call)
    const first = firsts.get(call.quiet)
    const shown = (value) => (ending.get(value) <= Math.max(first.end, call.end) ? undefined : value)
    for (const key of new Set([...first.values.keys(), ...call.values.keys()])) {
      const [a, b] = [first, call].map(({ values }) => shown(values.get(key)))
      if (a !== b)
        fail(`'${key}' stays ${a ?? 'missing'} on ${first.name}, and ${b ?? 'missing'} on ${call.name}`)
    }
  }
}

/** The violations in a history, 10 at most. No call may fail. */
export function check(history) {
  const violations = []
  const fail = (text) => void violations.push(text)
  const calls = [...history].sort((a, b) => a.start - b.start)
  for (const call of calls) {
    if (call.result !== 'ok' && call.result !== undefined) fail(`${named(call)} failed with ${call.result}`)
  }
  checkQuiet(calls, fail)
  checkOrder(calls, fail)
  return violations.slice(0, 10)
}
