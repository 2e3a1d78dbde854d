// Checks the cache. A value is the ID of the `cache load` or `cache set` that made it, and these have `key`,
// `tag` and `ttlMs`. The database changes all the time, so what a load returns is old for every call that
// begins later.
//
// - `cache get` has `key`, `value`, and the member's ID as `from`.
// - `cache delete` has `key`, and `cache deleteTag` has `tag`. These two, `cache clear` and `cache set` list
//   in `sees` the members that the caller saw both before and after the call.
// - `cache miss` is a load of a `key` that is never deleted, and `cache read` a `get` of it. The load is `quiet`
//   in the stampede at the end of a run, where `cache unrelated` invalidates other values.
import { runningMs } from '../delays.ts'
import { type Call, callsOf, groupBy, overlap, type Span, successesOf } from '../history.ts'
import { roundTripMs } from '../topology.ts'
import type { Facts } from './facts.ts'
import { touches } from './timeline.ts'
import type { Verdict } from './verdict.ts'

const CACHE = 'Cache'
/** A copy outlives its original by the time that it was in transit. */
const TRANSIT_MS = 1_000

/**
 * A time in which members may not see each other. From `mixesAt` on, they may reach members that they do not
 * see yet.
 */
interface Split extends Span {
  mixesAt: number
}

function splitsOf({ timeline, core }: Facts): Split[] {
  return [...core.splits, ...timeline.frozen].flatMap((span) => {
    const [fault, ...others] = timeline.during(span)
    if (others.length === 0 && fault?.kind === 'pause') return []
    const mixesAt = others.length === 0 && fault?.kind === 'partition' ? fault.end - TRANSIT_MS : span.start
    return [{ ...span, mixesAt }]
  })
}

const covers = (call: Call, made: Call): boolean =>
  call.op === 'cache clear' || (call.op === 'cache deleteTag' ? call.tag === made.tag : call.key === made.key)

/**
 * During a split, a delete binds only the readers that its member sees. While a split heals, these may get
 * old values from the other side.
 */
const binds = ({ sees = [] }: Call, get: Call, split: Split, members: number): boolean =>
  sees.includes(get.from as string) && (get.end < split.mixesAt || sees.length >= members)

/** Whether several members missed the key during this load, after an unrelated invalidation during it. */
function isStampede(load: Call, { history }: Facts): boolean {
  const unrelated = successesOf(history, 'cache unrelated').filter(({ start }) => start > load.start)
  const misses = callsOf(history, 'cache read').filter(
    ({ key, start }) => key === load.key && start < load.end && unrelated.some(({ end }) => end <= start),
  )
  return new Set(misses.map(({ run }) => run)).size > 1
}

export function checkCache(facts: Facts, verdict: Verdict): void {
  const { history, timeline, core, replicas } = facts
  const values = new Map(callsOf(history, 'cache load', 'cache set').map((call) => [call.id, call]))
  const deletes = successesOf(history, 'cache delete', 'cache deleteTag', 'cache clear', 'cache set')
  const splits = splitsOf(facts)
  const members = history.topology.hosts.length
  for (const get of successesOf(history, 'cache get')) {
    const fail = (text: string) =>
      verdict.fail(CACHE, get.end, `${get.id} read ${get.value} from '${get.key}', ${text}`)
    const made = values.get(get.value as string)
    if (made === undefined || made.key !== get.key || made.start > get.end) {
      fail('which no member loaded or set')
      continue
    }
    // A `set` that failed may still take effect at any later time.
    if (made.op === 'cache set' && made.result !== 'ok') continue
    const madeAt = made.op === 'cache load' ? made.start : made.end
    const life = { start: made.start, end: get.end }
    const later = deletes.filter((call) => call.start > madeAt && call.end < get.start && covers(call, made))
    // Once all members are back in the core, every delete binds again.
    const isWhole = core.statusOf(get, [], timeline.frozen) === 'checked' && core.isWhole(get)
    const during = isWhole ? [] : splits.filter((split) => overlap(split, get))
    const binding = later.find((call) => during.every((split) => binds(call, get, split, members)))
    verdict.admits(
      CACHE,
      during.every(({ mixesAt }) => get.end < mixesAt && core.has(get, timeline.runOf(get)))
        ? 'checked'
        : 'postponed',
    )
    if (binding !== undefined)
      fail(`${Math.round(get.start - binding.end)} ms after the ${binding.op} ${binding.id}`)

    const overMs = runningMs(history.delays, { start: made.end, end: get.start }) - (made.ttlMs ?? 0)
    const isDelayed =
      touches([...replicas.splits, ...timeline.frozen], life) || timeline.during(life, ['block']).length > 0
    if (overMs > TRANSIT_MS + roundTripMs(history.topology) && !isDelayed)
      fail(`${Math.round(overMs)} ms after its TTL`)
  }

  for (const [key, loads] of groupBy(callsOf(history, 'cache miss'), ({ key }) => key)) {
    const first = loads[0] as Call
    const span = { start: first.start, end: (loads.at(-1) as Call).end }
    // Any member can take part in a load, and a starting member can cause another.
    const status = replicas.wholeStatus({ ...span, start: span.start - timeline.contactMs }, span)
    if (!first.quiet) verdict.admits('Cache: one load, among faults', status)
    else verdict.admits('Cache: one load', isStampede(first, facts) ? status : 'starved')
    if (status === 'checked' && loads.length > 1)
      verdict.fail(CACHE, span.end, `'${key}' was loaded ${loads.length} times`)
  }
}
