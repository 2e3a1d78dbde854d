import test from 'ava'
import type { Call } from '../history.ts'
import { checkCache } from './cache.ts'
import { fault, found, judge, call as made, type Sketch } from './fixture.ts'

/** A call of `a` that takes 5 ms. Only `b` reads. */
const call = (op: string, at: number, more: Partial<Call> = {}) =>
  made(`cache ${op}`, 'a', at, { tag: 't', ttlMs: 100, sees: ['a', 'b'], end: at + 5, ...more })
const get = (at: number, value: string, more?: Partial<Call>) =>
  call('get', at, { run: 'b', from: 'b', value, ...more })
const load = call('load', 0)
const unseen = call('delete', 10, { sees: ['a'] })
const partitioned = [fault('partition', [2], 0, 9_000)]
const healing = [fault('partition', [2], 0, 18)]

test('histories that keep the guarantee of the cache pass', (t) => {
  const kept: Record<string, Sketch | Call[]> = {
    'a get begins during the delete': [load, call('delete', 10), get(12, 'v0')],
    'a load begins during the delete': [call('delete', 10), call('load', 12), get(20, 'v12')],
    'two sets overlap': [call('set', 0), call('set', 2), get(20, 'v0')],
    'other keys are deleted': [
      load,
      call('delete', 10, { key: 'other' }),
      call('deleteTag', 11, { tag: 'other' }),
      get(20, 'v0'),
    ],
    'the delete failed': [load, call('delete', 10, { result: 'ERR_HEARSAY_TIMEOUT' }), get(20, 'v0')],
    'the reader is on the other side': { calls: [load, unseen, get(20, 'v0')], faults: partitioned },
    'a partition heals': { calls: [load, call('delete', 10), get(20, 'v0')], faults: healing },
    'a copy was in transit for long': {
      calls: [load, get(2_000, 'v0')],
      faults: [fault('block', [1], 50, 1_990)],
    },
    'an owner was paused': {
      calls: [call('miss', 5_000), call('miss', 5_002)],
      faults: [fault('pause', [0], 5_001, 5_002)],
    },
  }
  for (const [name, history] of Object.entries(kept)) t.is(found(checkCache, history), '', name)
})

test('each violation in the cache is noticed', (t) => {
  const broken: [RegExp, Sketch | Call[]][] = [
    ...['delete', 'deleteTag', 'clear', 'set'].map((op): [RegExp, Call[]] => [
      new RegExp(`5 ms after the cache ${op} v10`),
      [load, call(op, 10), get(20, 'v0')],
    ]),
    [/after the cache delete/, [call('load', 0, { end: 18 }), call('delete', 10), get(20, 'v0')]],
    [/after the cache delete/, [call('set', 0), call('delete', 10), get(20, 'v0')]],
    [/after the cache delete/, [load, unseen, get(20, 'v0')]],
    [/after the cache delete/, { calls: [load, call('delete', 10), get(20, 'v0')], faults: partitioned }],
    [
      /after the cache delete/,
      { calls: [load, call('delete', 10, { sees: ['a', 'b', 'c'] }), get(20, 'v0')], faults: healing },
    ],
    [/v7 from 'k', which no member loaded or set/, [load, get(20, 'v7')]],
    [/v0 from 'other', which no member loaded or set/, [load, get(20, 'v0', { key: 'other' })]],
    [/1895 ms after its TTL/, [load, get(2_000, 'v0')]],
    [/loaded 2 times/, [call('miss', 5_000), call('miss', 5_002)]],
  ]
  for (const [text, history] of broken) t.regex(found(checkCache, history), text)
})

test('a single load counts towards the floor only if members missed its key meanwhile', (t) => {
  const miss = call('miss', 5_000, { quiet: true, end: 6_000 })
  const unrelated = call('unrelated', 5_100)
  const reads = (at: number) => [call('read', 5_200), call('read', at, { run: 'b' })]
  const tally = (...calls: Call[]) => judge(checkCache, calls).tallies['Cache: one load']
  t.deepEqual(tally(miss, unrelated, ...reads(5_300)), { checked: 1 })
  t.deepEqual(tally(miss, unrelated, ...reads(6_300)), { starved: 1 })
  t.deepEqual(tally(miss, ...reads(5_300)), { starved: 1 })
  t.regex(found(checkCache, [miss, call('miss', 5_200, { quiet: true })]), /loaded 2 times/)
})

test('a second load is noticed before, between and after faults, and beside a harmless one', (t) => {
  const faults = [fault('pause', [0], 10_000, 12_000), fault('partition', [2], 30_000, 40_000)]
  const loadedTwice = (at: number) => {
    const { tallies, violations } = judge(checkCache, {
      calls: [call('miss', at), call('miss', at + 2)],
      faults: [...faults, fault('rotation', [0, 1, 2], 50_000, 60_000)],
    })
    return [tallies['Cache: one load, among faults'], violations.length]
  }
  for (const at of [9_000, 18_500, 46_500, 55_000, 61_000])
    t.deepEqual(loadedTwice(at), [{ checked: 1 }, 1], `at ${at}`)
  for (const at of [11_000, 17_500, 35_000]) t.deepEqual(loadedTwice(at), [{ postponed: 1 }, 0], `at ${at}`)
})
