// Checks a history of a cache against "Guarantees" and the option `ttlMs` in docs/cache.md. Times are milliseconds of one monotonic clock
// that all processes share.
//
// - `calls`: `{ op, id, run, start, end, result }`. `result` is `ok`, the code of an error, or undefined if the process ended before. A value is
//   the `id` of the `load` or `set` that made it, and these have `key`, `tag` and `ttlMs`. The database changes all the time, so what a load gives
//   is old for all that begins after it. `get` has `key` and `value`, `delete` has `key`, and `deleteTag` has `tag`. These two, `clear` and `set`
//   have `sees`, the runs that their member saw before and after the call. A `stall` is a time in which an event loop did not turn.
// - `splits`: `{ start, end, healsAt, members }`. Not all members saw each other. After a partition they could reach each other from `healsAt` on;
//   members that started apart have no such time.
// - `calms`: `{ start, end, key }`. Nothing failed and nothing was deleted, and all members asked for this new key.

const FORGETTING = ['delete', 'deleteTag', 'clear', 'set']
/** A copy lives longer than its original by the time that it was under way. */
const UNDER_WAY_MS = 1_000

const overlap = (a, b) => a.start <= b.end && b.start <= a.end
const covers = (call, made) =>
  call.op === 'clear' || (call.op === 'deleteTag' ? call.tag === made.tag : call.key === made.key)

/**
 * During a split a delete binds only the readers that its member sees. While a partition heals, these may get old values from the other side,
 * until all see each other.
 */
function binds(call, get, split) {
  return call.sees.includes(get.run) && !(get.end >= split.healsAt && call.sees.length < split.members)
}

/** A `get` that begins after a delete or `set` has resolved never gives the old value. `deletes` are sorted by their start. */
function checkFresh(get, made, deletes, splits, fail) {
  const madeAt = made.op === 'load' ? made.start : made.end
  const during = splits.filter((split) => overlap(split, get))
  let [low, high] = [0, deletes.length]
  while (low < high) {
    const middle = (low + high) >>> 1
    if (deletes[middle].start > madeAt) high = middle
    else low = middle + 1
  }
  for (let n = low; n < deletes.length && deletes[n].start < get.start; n++) {
    const call = deletes[n]
    if (call.end >= get.start || !covers(call, made)) continue
    if (!during.every((split) => binds(call, get, split))) continue
    const ms = Math.round(get.start - call.end)
    return fail(
      `${get.id} gives '${get.key}' the old value ${made.id}, ${ms} ms after the ${call.op} ${call.id}`,
    )
  }
}

/** A value is not given after its `ttlMs`. `delays` are the times in which a copy may have been under way for long. */
function checkLifetime(get, made, delays, fail) {
  const overMs = get.start - made.end - made.ttlMs
  if (overMs <= UNDER_WAY_MS || delays.some((delay) => overlap(delay, { start: made.start, end: get.end })))
    return
  fail(`${get.id} gives '${get.key}' the value ${made.id}, ${Math.round(overMs)} ms after its lifetime`)
}

/** Where nothing fails, no call does, and all members that ask for a missing key cause one load. */
function checkCalm(calm, calls, fail) {
  const within = calls.filter(({ start, end }) => start >= calm.start && end <= calm.end)
  for (const { op, id, result } of within) {
    if (result !== 'ok') fail(`the ${op} ${id} failed with ${result}, though nothing else did`)
  }
  const loads = within.filter(({ op, key }) => op === 'load' && key === calm.key)
  if (loads.length > 1) fail(`'${calm.key}' was loaded ${loads.length} times`)
}

/** The violations in a history, 10 at most. */
export function check({ calls, splits, calms }) {
  const violations = []
  const fail = (text) => void violations.push(text)
  const done = calls.filter(({ result }) => result === 'ok')
  const values = new Map(
    calls.filter(({ op }) => op === 'load' || op === 'set').map((call) => [call.id, call]),
  )
  const deletes = done.filter(({ op }) => FORGETTING.includes(op)).sort((a, b) => a.start - b.start)
  const stalls = calls.filter(({ op }) => op === 'stall')
  const delays = [...stalls, ...splits]
  for (const get of done.filter(({ op }) => op === 'get')) {
    const made = values.get(get.value)
    if (made?.key !== get.key || made.start > get.end) {
      fail(`${get.id} gives '${get.key}' the value ${get.value}, which nobody loaded or set`)
      continue
    }
    // A `set` that failed may still be carried out at any later time.
    if (made.op === 'set' && made.result !== 'ok') continue
    checkFresh(get, made, deletes, splits, fail)
    checkLifetime(get, made, delays, fail)
  }
  for (const calm of calms) if (!stalls.some((stall) => overlap(stall, calm))) checkCalm(calm, calls, fail)
  return violations.slice(0, 10)
}
