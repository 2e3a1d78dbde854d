import test from 'ava'
import type { Call, Injected } from '../history.ts'
import { call, fault, found, killed, run, type Sketch, topologyWith } from './fixture.ts'
import { checkLocks } from './locks.ts'
import { checkUpdates } from './updates.ts'

const LOST = 'ERR_HEARSAY_LOCK_LOST'
const lock = (token: number, [start, began, done]: [number, number, number], result = 'ok') =>
  call('lock', 'a', start, { token, began, done, end: done + 1, result })
const held = (token: number, at: number, untaggedMs?: number) => call('held', 'a', at, { token, untaggedMs })
const claim = (at: number, isTaken = false) => call('claim', 'a', at, { found: isTaken })
/** An update that read what the update at the time `by` wrote. */
const update = (run: string, at: number, n = 0, by = 0, more?: Partial<Call>) =>
  call('update', run, at, { saw: [n === 0 ? null : { n, by: `v${by}` }], ...more })

/** Two of the three seeds restart at 50. */
const seedsRestart = (calls: Call[], ...others: ReturnType<typeof fault>[]): Sketch => ({
  calls,
  runs: [killed('a', 40), killed('b', 40), run('c'), run('a2', { start: 50 }), run('b2', { start: 50 })],
  faults: [fault('crash', [0, 1], 40, 50), ...others],
})
const allRestart = (calls: Call[]): Sketch => ({
  calls,
  runs: [killed('a', 40), killed('b', 40), killed('c', 40), run('a2', { start: 50 })],
  faults: [fault('all', [0, 1, 2], 40, 50)],
})

test('a history that keeps the guarantees of locks passes', (t) => {
  const calls = [
    lock(1, [0, 1, 5]),
    lock(2, [0, 6, 20], LOST),
    lock(3, [2, 10, 15]),
    claim(1),
    claim(2, true),
  ]
  const uses = [held(3, 12), held(1, 3), held(1, 4, 1_000), held(2, 7)]
  t.is(found(checkLocks, { calls: [...calls, ...uses], faults: [fault('pause', [0], 7, 19)] }), '')
})

test('each violation of locks, leaders and claims is noticed', (t) => {
  const broken: [RegExp, Sketch | Call[]][] = [
    [/with token 1 after a with 2/, [held(1, 1), held(2, 3), held(1, 5)]],
    [/b and a both held/, [held(1, 1), { ...held(1, 3), run: 'b' }]],
    [/with token 1 after 2/, [lock(2, [0, 1, 2]), lock(1, [3, 4, 5])]],
    [/resolved, but a got 'k' before/, [lock(1, [0, 1, 9]), lock(2, [0, 3, 5])]],
    [/began to lead 'k' without the tags/, [held(1, 1), held(2, 3, 0)]],
    [/led 'k' for 1005 ms without the tags/, [held(1, 1), held(1, 3, 1_005)]],
    [/granted to v1 and v2/, [claim(1), claim(2)]],
  ]
  for (const [text, history] of broken) t.regex(found(checkLocks, history), text)
})

test('two holders after a restart of most seeds are not excused, even behind a partition', (t) => {
  const calls = [
    { ...held(2, 60), run: 'a2' },
    { ...held(1, 61), run: 'c' },
  ]
  t.regex(found(checkLocks, seedsRestart(calls)), /mutual exclusion/)
  t.regex(found(checkLocks, seedsRestart(calls, fault('partition', [2], 45, 70))), /mutual exclusion/)
})

test('histories that keep the guarantees of updates pass', (t) => {
  const unsure = { result: 'ERR_HEARSAY_TIMEOUT', mayHaveRun: true }
  const kept: Record<string, Sketch | Call[]> = {
    'a chain': [update('a', 0), update('b', 10, 1, 0), call('peek', 'c', 20, { n: 2 })],
    'overlapping calls in either order': [update('a', 0, 1, 5, { end: 20 }), update('b', 5)],
    'an unconfirmed update took effect': [update('a', 0, 0, 0, unsure), update('b', 10, 1, 0)],
    'an unconfirmed update was lost': [update('a', 0, 0, 0, unsure), update('b', 10)],
    'all members crashed before a flush': allRestart([update('a', 0), update('a2', 60)]),
  }
  for (const [name, history] of Object.entries(kept)) t.is(found(checkUpdates, history), '', name)
})

test('each violation of updates is noticed', (t) => {
  const rejected = { result: LOST, mayHaveRun: false }
  const fenced = call('update', 'b', 10, { token: 1, saw: [{ n: 1, by: 'v0', token: 2 }] })
  const broken: [RegExp, Sketch | Call[]][] = [
    [/v5 got number 1 of 'k' after v0 got 1/, [update('a', 0, 0, 0, { end: 20 }), update('b', 5)]],
    [/v20 got number 1 of 'k' after v10 got 2/, [update('a', 0), update('a', 10, 1, 0), update('b', 20)]],
    [/v60 got number 1/, seedsRestart([update('c', 0), update('a2', 60)])],
    [/v60 got number 1/, allRestart([update('a', 0), call('flush', 'a', 10), update('a2', 60)])],
    [/read 3 from 'k', which no update wrote/, [update('a', 0), update('b', 10, 3, 0)]],
    [/mayHaveRun: false/, [update('a', 0, 0, 0, rejected), update('b', 10, 1, 0)]],
    [/ran 2 times/, [call('update', 'a', 0, { saw: [null, null] })]],
    [/Fenced write: v10 with token 1 overwrote v0 with 2/, [update('a', 0, 0, 0, { token: 2 }), fenced]],
    [/Visibility of an update: v10 read 0/, [update('a', 0), call('peek', 'b', 10, { n: 0 })]],
  ]
  for (const [text, history] of broken) t.regex(found(checkUpdates, history), text)
})

test('an update is visible on the members that its caller reached and that have room', (t) => {
  const stale = (reader: string, sees: string[], injected: Injected) =>
    /Visibility/.test(
      found(checkUpdates, {
        calls: [update('a', 5_000, 0, 0, { sees }), call('peek', reader, 5_010, { n: 0 })],
        faults: [injected],
      }),
    )
  const [all, near] = [
    ['a', 'b', 'c'],
    ['a', 'c'],
  ]
  const partition = fault('partition', [1], 4_000, 6_000)
  t.deepEqual(
    [stale('b', near, partition), stale('c', near, partition), stale('b', all, partition)],
    [false, true, true],
  )
  for (const injected of [fault('memory', [1], 4_000, 6_000), fault('link', [0, 1], 4_000, 6_000)])
    t.deepEqual([stale('b', all, injected), stale('c', all, injected)], [false, true], injected.kind)
})

test('a claim with default options survives a restart of the seeds, unless there is only one', (t) => {
  const twice = (seeds: number, ...others: Injected[]) =>
    found(checkLocks, {
      topology: topologyWith({ seeds }),
      calls: [call('report', 'c', 0, { found: false }), call('report', 'a2', 9_000, { found: false })],
      runs: [killed('a', 5_000), killed('b', 5_000), run('c'), run('a2', { start: 8_000, readyAt: 8_500 })],
      faults: [fault('seeds', [0, 1], 5_000, 8_000), ...others],
    })
  t.regex(twice(2), /'k' was granted to v0 and v9000/)
  t.is(twice(1), '')
  t.is(twice(2, fault('pause', [2], 7_000, 9_500)), '')
})

test('a claim survives a restart from disk if all members start together', (t) => {
  const twice = (lastStart: number) =>
    found(checkLocks, {
      calls: [
        call('report', 'c', 0, { found: false }),
        call('report', 'a2', 8_000, { found: false, end: 20_000 }),
      ],
      runs: [
        ...[...'abc'].map((id) => killed(id, 5_000)),
        run('a2', { start: 8_000 }),
        run('b2', { start: 8_000 }),
        run('c2', { start: lastStart }),
      ],
      faults: [fault('all', [0, 1, 2], 5_000, lastStart)],
    })
  t.regex(twice(9_000), /'k' was granted to v0 and v8000/)
  t.is(twice(15_000), '')
})

test('a partition excuses no second claim', (t) => {
  const twice = (caller: string, cutAt: number) =>
    found(checkLocks, {
      calls: [call('report', 'a', 1, { found: false }), call('report', caller, 9_000, { found: false })],
      faults: [fault('partition', [1], cutAt, 20_000)],
    })
  t.regex(twice('b', 0), /was granted/)
  t.regex(twice('c', 0), /was granted/)
  t.regex(twice('b', 5_000), /was granted/)
})

test('a partition excuses a second claim only if a caller runs the previous release', (t) => {
  const twice = (older: string) =>
    found(checkLocks, {
      calls: [call('report', 'a', 1, { found: false }), call('report', 'b', 9_000, { found: false })],
      runs: ['a', 'b', 'c'].map((id) => run(id, { isOlder: id === older })),
      faults: [fault('partition', [1], 0, 20_000)],
    })
  t.deepEqual([twice('a'), twice('b')], ['', ''])
  t.regex(twice('c'), /was granted/)
})

test('a postponed claim or update is due at the end of the recovery time', (t) => {
  const faults = [fault('partition', [1], 0, 20_000)]
  const claimAt = (at: number) =>
    found(checkLocks, {
      topology: topologyWith({ seeds: 1 }),
      calls: [call('report', 'a', 1, { found: false }), call('report', 'b', at, { found: false })],
      faults,
    })
  const peekAt = (at: number) =>
    found(checkUpdates, {
      calls: [update('a', 5_000, 0, 0, { sees: ['a', 'c'] }), call('peek', 'b', at, { n: 0 })],
      faults,
    })
  t.deepEqual([claimAt(50_000), peekAt(50_000)], ['', ''])
  t.regex(claimAt(55_000), /was granted/)
  t.regex(peekAt(55_000), /Visibility/)
})
