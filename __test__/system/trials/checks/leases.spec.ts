import test from 'ava'
import type { Call, Injected } from '../history.ts'
import { checkErrors } from './errors.ts'
import { call, fault, found, judge, killed, run, type Sketch } from './fixture.ts'
import { checkLeases, RENEWAL, STABILITY } from './leases.ts'

const LOST = 'ERR_HEARSAY_LOCK_LOST'
/** `b` gets its lock, or becomes the leader, at 0 s and loses that lease at 20 s. */
const lock = call('lock', 'b', 0, { key: 'kept/b', began: 0, end: 20_000, result: LOST })
const leading = call('leading', 'b', 0, { key: 'task', began: 0, end: 20_000 })
const hit = (kind: Injected['kind'], ...slots: number[]) => fault(kind, slots, 16_000, 30_000)
const waited = (ms: number) => [{ start: 17_000, end: 19_000, ms, queuedMs: ms, isPause: false }]

for (const [guarantee, lease] of [
  [RENEWAL, lock],
  [STABILITY, leading],
] as [string, Call][]) {
  const lost = (sketch: Sketch) => found(checkLeases, { calls: [lease], ...sketch })

  test(`${guarantee}: a lease that is lost in the core is noticed`, (t) => {
    const broken: Record<string, Sketch> = {
      'no fault': {},
      'the coordinator is paused': { faults: [hit('pause', 0)] },
      'the coordinator crashes': {
        faults: [hit('crash', 0)],
        runs: [killed('a', 16_000), run('b'), run('c')],
      },
      'another member is partitioned': { faults: [hit('partition', 2)] },
      'the holder is full': { faults: [hit('memory', 1)] },
      'the holder has recovered': { faults: [fault('pause', [1], 5_000, 6_000)] },
      'the machine is a little busy': { delays: waited(600) },
    }
    for (const [name, sketch] of Object.entries(broken))
      t.is(lost(sketch).split(' lost ')[0], `safety, ${guarantee}: v0`, name)
    t.regex(lost({ calls: [{ ...lease, end: 2_250 }] }), /after 2250 ms/)
  })

  test(`${guarantee}: a lease may be lost outside the core, without a quorum or without CPU time`, (t) => {
    const kept: Record<string, Sketch> = {
      'the holder is paused': { faults: [hit('pause', 1)] },
      'the holder is partitioned': { faults: [hit('partition', 1)] },
      'the holder leaves': { runs: [run('a'), { ...killed('b', 19_000), fate: 'left' }, run('c')] },
      'most voters are paused': { faults: [hit('pause', 0, 2)] },
      'the machine is starved': { delays: waited(1_500) },
    }
    for (const [name, sketch] of Object.entries(kept)) t.is(lost(sketch), '', name)
  })

  test(`${guarantee}: a lease that is lost at rest and taken anew does not count as checked`, (t) => {
    const again = { ...lease, start: 20_500, began: 20_500, end: 1e9, result: undefined }
    const runs = [run('a'), run('b', { stoppedAt: 23_000 }), run('c')]
    const { tallies } = judge(checkLeases, { calls: [lease, again], runs, delays: waited(1_500) })
    t.deepEqual(tallies[`${guarantee}, at rest`], { starved: 1 })
  })

  test(`${guarantee}: each lease period is one check`, (t) => {
    const { tallies } = judge(checkLeases, { calls: [lease], faults: [hit('pause', 1)] })
    t.deepEqual(tallies, {
      [guarantee]: { checked: 3, postponed: 2 },
      [`${guarantee}, beside a fault`]: { postponed: 2 },
    })
  })
}

test('a short lock may neither be lost nor time out in the core', (t) => {
  for (const result of [LOST, 'ERR_HEARSAY_TIMEOUT']) {
    const calls = [call('lock', 'b', 19_000, { end: 20_000, result })]
    t.regex(found(checkErrors, { calls, faults: [hit('pause', 2)] }), /the lock v19000 failed/)
    t.is(found(checkErrors, { calls, faults: [hit('pause', 1)] }), '')
  }
})
