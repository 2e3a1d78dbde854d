import test from 'ava'
import { type Call, type Injected, instant, type Run } from '../history.ts'
import type { Topology } from '../topology.ts'
import { checkErrors } from './errors.ts'
import { factsOf } from './facts.ts'
import {
  call,
  fault,
  found,
  historyOf,
  killed,
  members,
  run,
  type Sketch,
  topologyWith,
  voters,
} from './fixture.ts'

const factsFrom = (sketch: Sketch) => factsOf(historyOf(sketch))

/** The processes in the core at this time, and whether it has a quorum. */
function coreAt(time: number, faults: Injected[], more: Sketch = {}): string {
  const { history, core } = factsFrom({ faults, episodes: [{ start: 10_000, end: 60_000 }], ...more })
  const ids = history.runs.filter((each) => core.has(instant(time), each)).map(({ id }) => id)
  const hasQuorum = !core.withoutQuorum.some(({ start, end }) => start <= time && time <= end)
  return `${ids.join(' ')}${hasQuorum ? ', quorum' : ''}`
}
const short = (kind: Injected['kind'], ...slots: number[]) => fault(kind, slots, 10_000, 20_000)

test('the core is what the faults spare, and has a quorum if enough voters are in it', (t) => {
  const cores: [string, Injected[], Call[]?][] = [
    ['b c, quorum', [short('pause', 0)]],
    ['c', [short('pause', 0), short('cpu', 1)]],
    ['a c, quorum', [short('loss', 1)]],
    ['b c', [short('loss', 0)]],
    ['c, quorum', [short('pause', 0), short('block', 1)]],
    ['c, quorum', [short('link', 0, 1)]],
    ['', [short('link', 0, 1), short('pause', 2)]],
    ['b c, quorum', [short('partition', 0)]],
    ['a, quorum', [short('partition', 0)], voters(0, 'a', 'b')],
    ['a c, quorum', [short('pause', 1)], voters(0, 'a', 'b')],
    ['b c', [short('pause', 0)], voters(0, 'a', 'b')],
    ['b c, quorum', [short('host', 0)], voters(0, 'a', 'b')],
    ['a b c, quorum', [short('memory', 0), short('flood', 1), short('disk', 2), short('dns', 0, 1, 2)]],
  ]
  for (const [core, faults, calls = []] of cores)
    t.is(coreAt(15_000, faults, { calls }), core, JSON.stringify(faults))
})

test('a voter that leaves alone hands over its vote, and a killed one does not', (t) => {
  const stopping = (fate: Run['fate'], ...ids: string[]) =>
    coreAt(15_000, [short('crash')], {
      runs: [...'abc'].map((id) =>
        ids.includes(id) ? { ...killed(id, 10_000), end: 10_500, fate } : run(id),
      ),
      calls: ids.length === 1 ? voters(0, 'a', 'b') : [],
    })
  t.deepEqual(
    [stopping('left', 'a'), stopping('killed', 'a'), stopping('left', 'a', 'b')],
    ['b c, quorum', 'b c', 'c'],
  )
})

test('a process returns to the core once it has met the others, and no later than its episode ends', (t) => {
  const back = (time: number, ...calls: Call[]) =>
    coreAt(time, [short('pause', 0)], { calls }).startsWith('a')
  const [dead, met] = [members('b', 15_000, 'b', 'c'), members('b', 30_000, 'a', 'b', 'c')]
  t.deepEqual([back(22_000), back(23_500)], [false, true])
  t.deepEqual([back(32_000, dead, met), back(33_500, dead, met), back(63_500, dead)], [false, true, true])
})

test('a postponed deadline counts only running time in the core', (t) => {
  const deadline = (slot: number, waitedMs: number) => {
    const delays = [{ start: 30_000, end: 40_000, ms: waitedMs, queuedMs: waitedMs, isPause: false }]
    const { history, core } = factsFrom({ faults: [short('pause', 0)], delays })
    return core.deadline(5_000, 30_000, history.runs.slice(slot, slot + 1))
  }
  t.deepEqual([deadline(1, 0), deadline(0, 0), deadline(0, 4_000)], [35_000, 53_000, 57_000])
})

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
  const { losses } = factsOf(history)
  return {
    losses,
    secondGroup: losses.secondGroups.length > 0,
    needsOperator: history.episodes.some((episode) => losses.mayNeedOperator(episode)),
  }
}
const outage = fault('dns', [0, 1, 2, 3], 5_000, 60_000)
const diskless = { seedsBy: 'dns', storage: false } as const
const workers = { hosts: [0, 1, 2, 2], pods: [0, 1, 2, 2], storage: false }

test('a DNS outage allows a second group only if all seeds start during it without storage', (t) => {
  t.false(restart('crash', [0, 1, 3], diskless, outage).secondGroup)
  t.true(restart('crash', [0, 1, 2], diskless, outage).secondGroup)
  t.false(restart('crash', [0, 1, 2], { ...diskless, storage: true }, outage).secondGroup)
  t.true(restart('crash', [0, 1], { ...diskless, storage: true, older: [1] }, outage).secondGroup)
})

test('a request between members of the core may not fail, whatever happens to others', (t) => {
  const failing = (to: string) =>
    found(checkErrors, {
      calls: [call('request', 'a', 15_000, { to, result: 'ERR_HEARSAY_TIMEOUT' })],
      faults: [short('pause', 1)],
    })
  t.is(failing('b'), '')
  t.regex(failing('c'), /the request v15000 failed/)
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
  t.false(restart('crash', [2, 3], workers, outage).secondGroup)
  t.false(restart('crash', [0, 1, 2], workers, outage).secondGroup)
  t.true(restart('crash', [0, 1, 2, 3], workers, outage).secondGroup)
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
  t.false(restart('seeds', [0, 1, 2], moving).secondGroup)
  t.false(restart('lost', [0, 1], moving).secondGroup)
  t.true(restart('lost', [0, 1, 2], moving).secondGroup)
})

test('older members excuse neither a second group nor the loss of flushed values', (t) => {
  t.false(restart('seeds', [0, 1, 2], { older: [3], seedsBy: 'function' }).secondGroup)
  t.false(restart('seeds', [0, 1, 2], { older: [3], locks: false }).secondGroup)
  t.false(restart('crash', [2, 3], { ...workers, older: [2, 3] }, outage).secondGroup)
  t.true(restart('all', [0, 1, 2, 3], { older: [1] }).losses.lostValues[0]?.keepsFlushed)
})

test('a long episode cancels checks only at its exits, and until two groups must have merged', (t) => {
  const full = fault('bytes', [0, 1, 2, 3], 5_000, 200_000)
  const hidden = fault('dns', [0, 1, 2, 3], 5_000, 25_000)
  const { losses } = restart('crash', [0, 1, 2], diskless, hidden, full)
  const write = (at: number) => call('update', 'c', at)
  t.deepEqual([losses.mayLose(write(9_000), 30_000), losses.mayLose(write(25_000), 150_000)], [true, false])
  t.deepEqual(losses.secondGroups, [{ start: 20_000, end: 55_000 }])
})

test('starvation allows an operator only if it hides the exits', (t) => {
  const needsOperator = (at: number) =>
    restart('crash', [0, 1, 2], {}, fault('starved', [0, 1, 2, 3], at, at + 1_000)).needsOperator
  t.deepEqual([needsOperator(10_000), needsOperator(19_000)], [true, false])
})

test('the loss of one of three hosts or zones needs no operator', (t) => {
  const needsOperator = (slots: number[], zones: number) => restart('lost', slots, { zones }).needsOperator
  t.deepEqual(
    [needsOperator([1], 0), needsOperator([0, 3], 3), needsOperator([0, 1], 0), needsOperator([0, 2], 2)],
    [false, false, true, true],
  )
})

test('a pause excuses a second group only if no other running member reaches the restarted seeds', (t) => {
  const paused = (slots: number[]) =>
    restart('seeds', [0, 1], { seeds: 2, storage: false }, fault('pause', slots, 19_000, 30_000)).secondGroup
  t.false(paused([3]))
  t.true(paused([2, 3]))
})
