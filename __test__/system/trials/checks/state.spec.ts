import test from 'ava'
import type { Call } from '../history.ts'
import { checkCounters } from './counters.ts'
import { call, fault, found, judge, killed, run, type Sketch, topologyWith } from './fixture.ts'
import { checkState } from './state.ts'

const set = (run: string, at: number, more?: Partial<Call>) => call('set', run, at, more)
const remove = (run: string, at: number, found = true) => call('delete', run, at, { found })
const get = (run: string, at: number, value?: string) => call('get', run, at, { value })
const entries = (run: string, at: number, values: Record<string, string>, quiet?: boolean) =>
  call('entries', run, at, { values, quiet })
const changed = (at: number, value: string, from = 'set') => call('changed', 'a', at, { value, from })
const restarted = (...calls: Call[]): Sketch => ({
  calls,
  runs: [killed('a', 15), run('b'), run('c'), run('a2', { start: 16 })],
  faults: [fault('crash', [0], 15, 16)],
})

test('histories that keep the guarantees of the state pass', (t) => {
  const kept: Record<string, Sketch | Call[]> = {
    'a write is replicating': [set('a', 0), set('a', 10), get('b', 20), get('b', 30, 'v0')],
    'two writes in one millisecond': [set('a', 0), set('b', 1), get('b', 10, 'v0')],
    'a later write follows a delete': [set('a', 0), remove('a', 10), set('b', 20), get('a', 30, 'v20')],
    'a delete found nothing': [set('a', 0), remove('b', 10, false), get('b', 20, 'v0')],
    'the writer was killed': [set('a', 0, { result: undefined }), get('b', 10, 'v0')],
    'a write after the flush is lost': restarted(call('flush', 'a', 0), set('a', 10), entries('a2', 20, {})),
    'a value expires': [set('a', 0, { ttlMs: 100 }), get('a', 900, 'v0'), get('a', 1_000)],
    'a value expires between two reads': [
      set('a', 0, { ttlMs: 100 }),
      entries('a', 90, { k: 'v0' }, true),
      entries('b', 110, {}, true),
    ],
    'a watcher sees a value and its expiry': [changed(0, '1'), changed(5, '1', 'expire'), changed(9, '2')],
  }
  for (const [name, history] of Object.entries(kept)) t.is(found(checkState, history), '', name)
})

test('each violation in the state is noticed', (t) => {
  const broken: [RegExp, Sketch | Call[]][] = [
    [/v5 from 'k', which no member wrote/, [set('a', 0), get('b', 10, 'v5')]],
    [/v20 from 'k', which no member wrote/, [get('b', 10, 'v20'), set('a', 20)]],
    [/which no member wrote/, [set('a', 0, { result: 'ERR_HEARSAY_STORE_FULL' }), get('b', 10, 'v0')]],
    [/v0 from 'other', which no member wrote/, [set('a', 0), entries('b', 10, { other: 'v0' })]],
    [
      /Convergence: 'k' stays v0 on a, and missing/,
      [set('a', 0), entries('a', 10, { k: 'v0' }, true), entries('b', 20, {}, true)],
    ],
    [/v0 from 'k' after the set v10/, [set('a', 0), set('b', 10), entries('b', 20, { k: 'v0' })]],
    [/v0 from 'k' after the set v10/, [set('a', 0), set('a', 10), get('b', 20, 'v10'), get('b', 30, 'v0')]],
    [/after the delete v10/, [set('a', 0), remove('a', 10), get('a', 20, 'v0')]],
    [
      /after the delete v10/,
      [set('a', 0), get('b', 5, 'v0'), remove('a', 10), get('b', 20), get('b', 30, 'v0')],
    ],
    [/nothing from 'k' after the set v10/, [remove('b', 0), set('a', 10), get('a', 20)]],
    [
      /Storage: flush: v20 read nothing/,
      restarted(set('a', 0), call('flush', 'a', 10), entries('a2', 20, {})),
    ],
    [/spread: v20 read nothing/, [set('a', 0), call('spread', 'a', 10), entries('b', 20, {})]],
    [/spread: v20 read nothing/, restarted(set('b', 0), call('spread', 'b', 10), entries('a2', 20, {}))],
    [/v50 read nothing/, [set('a', 0, { ttlMs: 100 }), get('a', 50)]],
    [/after its TTL/, [set('a', 0, { ttlMs: 100 }), get('b', 1_200, 'v0')]],
    [/watch: a got set 1 of 'k' after set 2/, [changed(0, '2'), changed(5, '1')]],
    [/watch: a got set 1 of 'k' after set 1/, [changed(0, '1'), changed(5, '1')]],
    [
      /watch: 'k' stays v0/,
      [set('a', 0), entries('a', 10, { k: 'v0' }, true), call('mirror', 'a', 11, { values: {} })],
    ],
  ]
  for (const [text, history] of broken) t.regex(found(checkState, history), text)
})

test('a spread during a partition binds the members that its caller considered live', (t) => {
  const reading = (reader: string, kind: 'partition' | 'memory' = 'partition') =>
    judge(checkState, {
      calls: [set('a', 0), call('spread', 'a', 10, { sees: ['a', 'c'] }), entries(reader, 20, {})],
      faults: [fault(kind, [1], 0, 30)],
    })
  const { violations, tallies } = reading('b')
  t.deepEqual([violations, tallies.spread], [[], { checked: 1, postponed: 1 }])
  t.is(reading('c').violations[0]?.guarantee, 'spread')
  t.is(reading('b', 'memory').violations[0]?.guarantee, 'spread')
})

test('clock skew excuses a lost write, unless its writer had the other value', (t) => {
  const skewed = (...calls: Call[]) =>
    found(checkState, { calls, topology: topologyWith({ aheadS: [2, 0, 0] }) })
  t.is(skewed(set('a', 0), set('b', 1_000), get('b', 1_500, 'v0')), '')
  t.regex(
    skewed(set('a', 0), get('b', 500, 'v0'), set('b', 1_000), get('b', 1_500, 'v0')),
    /after the set v1000/,
  )
  t.regex(skewed(set('a', 0), set('b', 2_100), get('b', 2_500, 'v0')), /after the set v2100/)
  t.is(skewed(set('a', 0, { ttlMs: 100 }), get('b', 3_000, 'v0')), '')
  t.regex(skewed(set('a', 0, { ttlMs: 100 }), get('b', 3_200, 'v0')), /after its TTL/)
})

test('a flush does not bind a process that has another disk', (t) => {
  const calls = [set('a', 0), call('flush', 'a', 10), entries('a2', 20, {})]
  t.is(
    found(checkState, {
      ...restarted(...calls),
      runs: [killed('a', 15), run('a2', { start: 16, hasOtherDisk: true })],
    }),
    '',
  )
})

test('a counter must have its replicated additions before a later fault may lose them', (t) => {
  const reading = (at: number, n: number, ...faults: ReturnType<typeof fault>[]): Sketch => ({
    calls: [
      call('add', 'a', 0),
      call('sum', 'b', at, { n }),
      call('sum', 'b2', 99_000, { n: 0, quiet: true }),
    ],
    runs: [...['a', 'b', 'c'].map((id) => killed(id, 60_000)), run('b2', { start: 61_000, readyAt: 61_000 })],
    faults: [...faults, fault('all', [0, 1, 2], 60_000, 61_000)],
    episodes: [...faults, { start: 59_000, end: 62_000 }],
  })
  t.regex(found(checkCounters, reading(40_000, 0)), /read 0, but 1 additions were due/)
  t.is(found(checkCounters, reading(40_000, 1)), '')
  t.deepEqual(judge(checkCounters, reading(40_000, 1)).tallies, { Counters: { checked: 1 } })
  for (const excused of [reading(1_000, 0), reading(40_000, 0, fault('entries', [1], 39_000, 41_000))]) {
    const { violations, tallies } = judge(checkCounters, excused)
    t.deepEqual([violations, tallies], [[], { Counters: { cancelled: 1 } }])
  }
})

test('after an episode, a member must have the additions of each process, even if all are lost later', (t) => {
  const having = (counts: Record<string, number>): Sketch => ({
    calls: [
      ...[call('add', 'a', 0), call('add', 'a', 4_900), call('add', 'c', 9_990)],
      call('additions', 'b', 10_000, { counts }),
      call('sum', 'b2', 99_000, { n: 0, quiet: true }),
    ],
    runs: [
      killed('a', 5_000),
      killed('b', 11_000),
      killed('c', 11_000),
      run('b2', { start: 12_000, readyAt: 12_000 }),
    ],
    faults: [fault('crash', [0], 5_000, 6_000), fault('all', [0, 1, 2], 11_000, 12_000)],
    episodes: [
      { start: 4_000, end: 9_000 },
      { start: 10_500, end: 13_000 },
    ],
  })
  for (const a of [1, 2]) {
    const { violations, tallies } = judge(checkCounters, having({ a, c: 1 }))
    t.deepEqual([violations, tallies], [[], { Counters: { checked: 2, cancelled: 1 } }])
  }
  t.regex(found(checkCounters, having({ c: 1 })), /b has 0 additions of a instead of 1 to 2/)
  t.regex(found(checkCounters, having({ a: 2 })), /b has 0 additions of c instead of 1 to 1/)
  t.regex(found(checkCounters, having({ a: 3, c: 1 })), /b has 3 additions of a/)
})

test('a leave must hand over its last addition', (t) => {
  const sketch = {
    calls: [call('add', 'c', 4_990), call('additions', 'b', 20_000, { counts: {} })],
    runs: [run('a'), run('b'), run('c', { stoppedAt: 5_000, end: 6_000, fate: 'left' })],
  }
  t.regex(found(checkCounters, sketch), /b has 0 additions of c/)
})

test('a counter counts each addition once, except the last ones of a killed member', (t) => {
  const sum = (run: string, n: number) => call('sum', run, 9_000, { n, quiet: true })
  const adds = [call('add', 'a', 0), call('add', 'a', 4_900), call('add', 'b', 10)]
  const ending = (...sums: Call[]) =>
    found(checkCounters, { calls: [...adds, ...sums], runs: [killed('a', 5_000), run('b'), run('c')] })
  t.is(ending(sum('b', 2), sum('c', 2)), '')
  t.regex(ending(sum('b', 4)), /read 4 after 3 additions/)
  t.regex(ending(sum('b', 1)), /b counts 1, but 2 additions had replicated/)
  t.regex(ending(sum('b', 2), sum('c', 3)), /c counts 3, and b counts 2/)
})

test('a spread may not skip a member on its own side of a partition', (t) => {
  const calls = [set('a', 0), call('spread', 'a', 10, { sees: ['a'] }), entries('c', 20, {})]
  t.regex(found(checkState, { calls, faults: [fault('partition', [1], 0, 30)] }), /spread: v20 read nothing/)
})
