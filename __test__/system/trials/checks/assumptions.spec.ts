import test from 'ava'
import type { Injected, Run } from '../history.js'
import type { Topology } from '../topology.js'
import { Assumptions } from './assumptions.js'
import { checkErrors } from './errors.js'
import { call, fault, found, historyOf, killed, run, topologyWith } from './fixture.js'

/** The members of `slots` leave at 10 s and return at 20 s. Slot 3 is no seed, unless it shares a seed's pod. */
function restart(kind: Injected['kind'], slots: number[], changes: Partial<Topology>, ...others: Injected[]) {
  const topology = topologyWith({ hosts: [0, 1, 2, 3], pods: [0, 1, 2, 3], ...changes })
  const runs = [...'abcd'].flatMap((id, slot): Run[] => {
    const isOlder = topology.older.includes(slot)
    return slots.includes(slot)
      ? [{ ...killed(id, 10_000), fate: 'left', isOlder }, run(`${id}2`, { start: 20_000, isOlder })]
      : [run(id, { isOlder })]
  })
  const history = historyOf({
    topology,
    runs: runs.map((each) => ({ ...each, start: Math.max(0, each.start) })),
    faults: [fault(kind, slots, 10_000, 20_000), ...others],
  })
  const assumptions = new Assumptions(history)
  return {
    assumptions,
    secondGroup: assumptions.secondGroups.map(({ reason }) => reason).join(),
    needsOperator: history.episodes.some((episode) => assumptions.mayNeedOperator(episode)),
  }
}
const outage = fault('dns', [0, 1, 2, 3], 5_000, 60_000)
const workers = { hosts: [0, 1, 2, 2], pods: [0, 1, 2, 2] }

test('a DNS outage excuses only the members that start during it', (t) => {
  const { assumptions, secondGroup } = restart('crash', [3], { seedsBy: 'dns' }, outage)
  const allowedUntil = (slot: number) =>
    Math.max(...assumptions.outagesAllowed('lock', slot).map(({ end }) => end))
  t.deepEqual([allowedUntil(3), allowedUntil(0), secondGroup], [60_000, 20_000, ''])
  t.regex(restart('crash', [0, 1], { seedsBy: 'dns' }, outage).secondGroup, /most seeds restarted/)
})

test('a flood may delay repair only if the machine is saturated for most of it', (t) => {
  const allowed = (service: 'writes' | 'lock', waitsMs: number[], ...more: ReturnType<typeof fault>[]) => {
    const delays = waitsMs.map((queuedMs, n) => ({
      start: 1_000 * n,
      end: 1_000 * (n + 1),
      ms: 0,
      queuedMs,
      isPause: false,
    }))
    const history = historyOf({ faults: [fault('flood', [0], 0, 3_000), ...more], delays })
    return new Assumptions(history).outagesAllowed(service, 1).filter(({ end }) => end === 3_000).length
  }
  t.is(allowed('writes', [900, 900, 0]), 1)
  t.is(allowed('writes', [900, 700, 700]), 0)
  t.is(allowed('lock', [900, 900, 900]), 0)
  t.is(allowed('lock', [900, 900, 900], fault('pause', [1], 0, 500)), 1)
  t.is(allowed('lock', [700, 700, 700], fault('pause', [1], 0, 500)), 0)
})

test('a flood that saturates the machine excuses a starting member until it is ready', (t) => {
  const allowed = (service: 'lock' | 'request', slot: number, queuedMs: number) =>
    new Assumptions(
      historyOf({
        runs: [run('a'), run('b', { start: 1_000, readyAt: 20_000 })],
        faults: [fault('flood', [0], 0, 90_000)],
        delays: [{ start: 0, end: 90_000, ms: 0, queuedMs, isPause: false }],
      }),
    ).outagesAllowed(service, slot)
  t.deepEqual(allowed('lock', 1, 900), [{ start: 1_000, end: 20_000 }])
  t.deepEqual([allowed('lock', 1, 700), allowed('lock', 0, 900), allowed('request', 1, 900)], [[], [], []])
})

test('a broken link excuses a starting member only if it leads to the only seed', (t) => {
  const allowed = (seeds: number, link: number[], start: number) =>
    new Assumptions(
      historyOf({
        topology: topologyWith({ seeds }),
        runs: [run('a'), run('b'), run('c', { start, readyAt: 95_000 })],
        faults: [fault('link', link, 0, 90_000)],
      }),
    ).outagesAllowed('request', 2)
  t.deepEqual(allowed(1, [0, 2], 1_000), [{ start: 1_000, end: 90_000 }])
  t.deepEqual([allowed(2, [0, 2], 1_000), allowed(1, [1, 2], 1_000), allowed(1, [0, 2], -10)], [[], [], []])
})

test('neither a DNS outage nor a key rotation excuses a failed request', (t) => {
  const calls = [call('request', 'a', 20_000, { result: 'ERR_HEARSAY_TIMEOUT' })]
  for (const kind of ['dns', 'rotation'] as const)
    t.regex(found(checkErrors, { calls, faults: [{ ...outage, kind }] }), /the request v20000 failed/)
})

test('a call that began in an earlier episode may fail because of a later one', (t) => {
  const endingAt = (end: number) =>
    found(checkErrors, {
      calls: [call('update', 'a', 900, { end, result: 'ERR_HEARSAY_STORE_FULL' })],
      faults: [fault('block', [1], 0, 500), fault('memory', [0], 1_001, 5_000)],
      episodes: [
        { start: 0, end: 1_000 },
        { start: 1_001, end: 6_000 },
      ],
    })
  t.is(endingAt(2_000), '')
  t.regex(endingAt(950), /the update v900 failed/)
})

test('workers that share a port count as one seed', (t) => {
  t.is(restart('crash', [2, 3], workers, outage).secondGroup, '')
  t.is(restart('crash', [1, 2], workers, outage).secondGroup, '')
  t.regex(restart('crash', [1, 2, 3], workers, outage).secondGroup, /most seeds restarted/)
})

test('a worker may fail to start only while the other worker does not answer', (t) => {
  const calls = [call('start', 'd', 20_000, { result: 'ERR_HEARSAY_BIND' })]
  const paused = (slot: number) =>
    found(checkErrors, {
      calls,
      topology: topologyWith(workers),
      runs: [run('c'), run('d')],
      faults: [fault('pause', [slot], 0, 30_000)],
    })
  t.is(paused(2), '')
  t.regex(paused(1), /the start v20000 failed/)
})

test('seeds that move together excuse a second group only if they vanished', (t) => {
  const moving = { seedsBy: 'function', newAddresses: true } as const
  t.is(restart('seeds', [0, 1, 2], moving).secondGroup, '')
  t.regex(restart('lost', [0, 1], moving).secondGroup, /moved before they were declared dead/)
})

test('older members excuse neither a second group nor the loss of flushed values', (t) => {
  t.is(restart('seeds', [0, 1, 2], { older: [3], seedsBy: 'function' }).secondGroup, '')
  t.is(restart('seeds', [0, 1, 2], { older: [3], locks: false }).secondGroup, '')
  t.is(restart('crash', [2, 3], { ...workers, older: [2, 3] }, outage).secondGroup, '')
  t.true(restart('all', [0, 1, 2, 3], { older: [1] }).assumptions.lostValues[0]?.keepsFlushed)
})

test('the loss of one of three hosts or zones needs no operator', (t) => {
  const needsOperator = (slots: number[], zones: number) => restart('lost', slots, { zones }).needsOperator
  t.deepEqual(
    [needsOperator([1], 0), needsOperator([0, 3], 3), needsOperator([0, 3], 0), needsOperator([0, 2], 2)],
    [false, false, true, true],
  )
})

test('a pause excuses a second group only if no other running member reaches the restarted seeds', (t) => {
  const paused = (slots: number[]) =>
    restart('seeds', [0, 1], { seeds: 2 }, fault('pause', slots, 19_000, 30_000)).secondGroup
  t.is(paused([3]), '')
  t.regex(paused([2, 3]), /most seeds restarted/)
})
