import test from 'ava'
import { FEATURES, HOT_KEY } from '../features.ts'
import type { Call, Injected } from '../history.ts'
import { checkErrors } from './errors.ts'
import { call, fault, found, judge, run, type Sketch, topologyWith } from './fixture.ts'
import { checkLiveness } from './liveness.ts'

const END = 100_000
const SHAPES: Record<string, Partial<Call>> = {
  update: { key: HOT_KEY },
  create: { op: 'update', key: 'new/1' },
  lead: { op: 'held', key: 'task' },
  set: { key: 'other', ttlMs: 1 },
}

/** All features work on all members every 5 s, except `broken` on `a` from 10 s to 60 s. */
function working(broken: string, faults: Injected[], ...more: Call[]): Sketch {
  const calls = [...more]
  for (let at = 0; at < END; at += 5_000)
    for (const feature of FEATURES)
      for (const id of 'abc')
        if (feature !== broken || id !== 'a' || at <= 10_000 || at >= 60_000)
          calls.push(call(feature, id, at, SHAPES[feature]))
  return { calls, faults, episodes: [{ start: 10_000, end: END }] }
}
const health = (id: string, at: number, ...codes: string[]) => call('health', id, at, { codes })
const throughout = (kind: Injected['kind'], ...slots: number[]) => [fault(kind, slots, 10_000, 60_000)]

test('a feature must work again within the recovery time', (t) => {
  t.is(found(checkLiveness, working('', [])), '')
  for (const feature of FEATURES.filter((feature) => feature !== 'lead'))
    t.regex(
      found(checkLiveness, working(feature, [fault('pause', [1], 10_000, 20_000)])),
      new RegExp(`^recovery, .*a had no '${feature}' for 50 s`),
    )
  const afterPause = (slot: number) =>
    found(checkLiveness, working('lock', [fault('pause', [slot], 10_000, 35_000)]))
  t.notRegex(afterPause(0), /recovery/)
  t.regex(afterPause(1), /recovery/)
})

test('a fault postpones only the services that it takes from its targets', (t) => {
  const fails = (feature: string, faults: Injected[]) =>
    /recovery/.test(found(checkLiveness, working(feature, faults)))
  t.deepEqual(
    [fails('update', throughout('link', 0, 1)), fails('update', throughout('link', 1, 2))],
    [false, true],
  )
  t.deepEqual(
    [fails('create', throughout('memory', 0)), fails('create', throughout('memory', 1))],
    [false, true],
  )
  t.deepEqual(
    [fails('flush', throughout('disk', 0, 1, 2)), fails('lock', throughout('disk', 0, 1, 2))],
    [false, true],
  )
  t.deepEqual(
    [fails('lock', throughout('partition', 0)), fails('lock', throughout('partition', 1))],
    [false, true],
  )
  t.deepEqual([fails('lock', throughout('pause', 1, 2)), fails('lock', throughout('host', 1))], [false, true])
  t.deepEqual(
    [fails('claim', throughout('pause', 1, 2)), fails('set', throughout('pause', 1, 2))],
    [false, true],
  )
  t.true(fails('lock', throughout('memory', 0)))
})

test('the time that processes waited for a CPU extends a deadline, and no more', (t) => {
  const delayed = (ms: number) =>
    judge(checkLiveness, {
      ...working('lock', []),
      delays: [{ start: 10_000, end: 60_000, ms, queuedMs: ms, isPause: false }],
    })
  t.deepEqual(delayed(25_000).violations, [])
  t.is(delayed(15_000).violations[0]?.check, 'recovery')
})

test('a flood may delay repair only if the machine is saturated for most of it', (t) => {
  const calls = [call('set', 'b', 11_000), call('entries', 'a', 55_000, { values: {} })]
  const fails = (queuedMs: number) => {
    const delays = [{ start: 10_000, end: 60_000, ms: 0, queuedMs, isPause: false }]
    return found(checkLiveness, { ...working('lock', throughout('flood', 1), ...calls), delays })
  }
  t.regex(fails(700), /recovery, Repair/)
  t.notRegex(fails(900), /recovery, Repair/)
  t.regex(fails(900), /recovery, lock: availability/)
})

test('the deadline of a starting member is postponed only while it cannot join', (t) => {
  const fails = (seeds: number, ...faults: Injected[]) =>
    /recovery/.test(
      found(checkLiveness, {
        ...working('request', faults),
        topology: topologyWith({ seeds }),
        runs: [run('a', { slot: 1, start: 10_001, readyAt: 60_000 }), run('b', { slot: 0 }), run('c')],
      }),
    )
  t.deepEqual(
    [
      fails(1, ...throughout('link', 0, 1)),
      fails(2, ...throughout('link', 0, 1)),
      fails(1, ...throughout('link', 1, 2)),
    ],
    [false, true, true],
  )
  t.deepEqual([fails(1, ...throughout('dns')), fails(1, ...throughout('rotation'))], [false, true])
})

test('a stale value is noticed, and a full member must still apply deletes', (t) => {
  const stale = (op: string, faults: Injected[]) => {
    const calls = [
      call('set', 'b', 1),
      call(op, 'b', 11_000),
      call('entries', 'a', 55_000, { values: { k: 'v1' } }),
    ]
    return found(checkLiveness, working('', faults, ...calls, health('a', 35_000, 'store-full')))
  }
  t.regex(stale('set', throughout('flood', 1)), /recovery, Repair: .*'k' is v1 after the set v11000/)
  t.regex(stale('delete', throughout('entries', 0)), /recovery, Repair: .*after the delete v11000/)
  t.is(stale('set', throughout('entries', 0)), '')
  const after = (kind: Injected['kind']) =>
    stale('delete', [...throughout('entries', 0), fault(kind, [0], 10_000, 12_000)])
  t.regex(after('block'), /recovery, Repair/)
  t.is(after('pause'), '')
  const missing = working('', [], call('set', 'b', 11_000), call('entries', 'a', 55_000, { values: {} }))
  t.regex(found(checkLiveness, missing), /'k' is missing after the set v11000/)
})

test('health() must name the cause of a long outage, also of an excused one', (t) => {
  const reporting = (...reports: Call[]) =>
    found(checkLiveness, working('update', throughout('link', 0, 1), ...reports))
  t.regex(reporting(health('a', 50_000)), /^silent failure, health: a had no 'update' .* reported \[\]$/)
  t.regex(reporting(health('a', 35_000, 'store-filling')), /^silent failure/)
  t.regex(reporting(health('a', 12_000, 'member-unreachable')), /^silent failure/)
  t.regex(reporting(health('c', 35_000, 'member-unreachable')), /^silent failure/)
  t.is(reporting(health('a', 35_000, 'member-unreachable')), '')
})

test('health() must report nothing before the first fault', (t) => {
  t.regex(
    found(checkLiveness, working('', [], health('a', 5_000, 'overload'))),
    /a reported overload without any fault/,
  )
})

test('a call may fail only with an error that a fault explains', (t) => {
  const failing = (op: string, code: string, faults: Injected[] = []) =>
    found(checkErrors, { calls: [call(op, 'a', 20_000, { result: `ERR_HEARSAY_${code}` })], faults })
  t.regex(failing('request', 'TIMEOUT'), /the request v20000 failed with ERR_HEARSAY_TIMEOUT/)
  t.is(failing('request', 'TIMEOUT', throughout('pause', 1)), '')
  t.regex(failing('update', 'ARGUMENT', throughout('pause', 1)), /ERR_HEARSAY_ARGUMENT/)
  t.regex(failing('flush', 'STORAGE', throughout('pause', 1)), /ERR_HEARSAY_STORAGE/)
  t.is(failing('flush', 'STORAGE', throughout('disk', 0)), '')
  t.regex(failing('set', 'STORE_FULL', throughout('quota', 0)), /ERR_HEARSAY_STORE_FULL/)
  t.regex(found(checkErrors, [call('error', 'a', 0, { message: 'lost' })]), /a emitted an error: lost/)
  t.regex(found(checkErrors, [call('quota', 'a', 0, { n: 11, of: 10 })]), /wrote 11 bytes with a quota of 10/)
  t.regex(found(checkErrors, { runs: [run('a', { fate: 'exited' })] }), /a exited by itself/)
})
