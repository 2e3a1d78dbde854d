import test from 'ava'
import type { DelayMeter } from '../delays.ts'
import { FEATURES } from '../features.ts'
import type { Fleet } from '../fleet.ts'
import { type Call, NEVER } from '../history.ts'
import { awaitEqualRoots, awaitRecovery } from '../recovery.ts'
import { check } from './check.ts'
import { call, judge, topologyWith } from './fixture.ts'

const update = (run: string, at: number) => call('update', run, at, { saw: [null] })
const sees = ['a', 'b', 'c']

/** For each checker: the violated guarantee, a sound history, and the call that breaks it. */
const BREAKS: [guarantee: string, sound: Call[], broken: Call][] = [
  [
    'lock: lease renewal',
    [],
    call('lock', 'a', 0, { key: 'kept/a', began: 0, end: 4_500, result: 'ERR_HEARSAY_LOCK_LOST' }),
  ],
  ['lead: stable leader', [], call('leading', 'a', 0, { began: 0, end: 9_000 })],
  ['lock: mutual exclusion', [call('held', 'a', 0, { token: 1 })], call('held', 'b', 5, { token: 1 })],
  ['Atomic update', [update('a', 0)], update('b', 5)],
  [
    'Sessions',
    [call('login', 'a', 0, { sees }), call('logout', 'a', 5, { key: 'v0', sees })],
    call('sessions', 'b', 9, { items: ['v0'] }),
  ],
  ['broadcast', [call('subscribed', 'b', 0)], call('broadcast', 'a', 5, { n: 1 })],
  ['Last writer wins', [call('set', 'a', 0)], call('get', 'a', 5)],
  ['Counters', [call('add', 'a', 0)], call('sum', 'b', 5, { n: 2 })],
  [
    'Cache',
    [call('cache load', 'a', 0), call('cache delete', 'a', 5)],
    call('cache get', 'b', 9, { value: 'v0' }),
  ],
  ['ring', [], call('ring', 'a', 0, { items: ['a'], values: { k: 'b' } })],
  [
    'Rate limits',
    [call('hit', 'a', 5_000, { n: 1, from: 'c' })],
    call('hit', 'b', 5_005, { n: 1, from: 'c' }),
  ],
  ['Presence', [call('io connected', 'b', 0)], call('online', 'a', 5_000, { items: [] })],
  [
    'Restore and import',
    [call('backup', 'a', 0, { n: 7, values: {} }), call('restore', 'a', 5)],
    call('archive', 'b', 9, { n: 8 }),
  ],
  ['Errors', [], call('error', 'a', 0)],
  ['health', [], call('health', 'a', 0, { codes: ['overload'] })],
]

test('every checker takes part in the verdict, and one broken call fails it', (t) => {
  const violated = (calls: Call[]) => [
    ...new Set(judge(check, calls).violations.map(({ guarantee }) => guarantee)),
  ]
  for (const [guarantee, sound, broken] of BREAKS) {
    t.deepEqual(violated(sound), [], guarantee)
    t.true(violated([...sound, broken]).includes(guarantee), guarantee)
  }
})

test('a cluster has not recovered while a member has a defect', async (t) => {
  const view = { present: 'present/a,present/b', k: '1' }
  const worked = Object.fromEntries(FEATURES.map((feature) => [feature, NEVER]))
  const sound = { members: ['a', 'b'], ring: ['a', 'b'], hasDeadVoter: false, worked, view }
  const meter = { until: (_ms: number, probe: () => Promise<boolean>) => probe() } as DelayMeter
  const defectsWith = (changes: object) => {
    const all = [sound, { ...sound, ...changes }].map((status, n) => {
      const name = 'ab'[n]
      return { name, run: { id: name }, process: { call: async () => status } }
    })
    return awaitRecovery({ all, topology: topologyWith({}) } as unknown as Fleet, meter)
  }
  t.deepEqual(await defectsWith({}), [])
  t.deepEqual(await defectsWith({ members: ['b'] }), ['b has a wrong member list'])
  t.deepEqual(await defectsWith({ hasDeadVoter: true }), ['b lists a dead voter'])
  t.deepEqual(await defectsWith({ worked: { ...worked, lock: 0 } }), ["b has no 'lock'"])
  t.deepEqual(await defectsWith({ view: { ...view, k: '2' } }), ["'k' differs"])
})

test('members must have the same Merkle root, and at the same time unless their clocks differ', async (t) => {
  const meter = {
    until: async (_ms: number, probe: () => Promise<boolean>) => (await probe()) || probe(),
  } as DelayMeter
  const converges = (aheadS: number[], ...histories: string[][]) => {
    const all = histories.map((roots) => ({ process: { call: async () => ({ root: roots.shift() }) } }))
    return awaitEqualRoots({ all, topology: topologyWith({ aheadS }) } as unknown as Fleet, meter)
  }
  t.true(await converges([0, 0], ['x', 'y'], ['y', 'y']))
  t.false(await converges([0, 0], ['x', 'y'], ['y', 'z']))
  t.true(await converges([0, 5], ['x', 'y'], ['y', 'z']))
  t.false(await converges([0, 5], ['x', 'x'], ['y', 'z']))
})
