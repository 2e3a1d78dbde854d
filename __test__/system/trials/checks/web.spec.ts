import test from 'ava'
import type { Call, Injected } from '../history.ts'
import { checkChat } from './chat.ts'
import { checkErrors } from './errors.ts'
import { call, fault, found, judge, killed, members, run, type Sketch, topologyWith } from './fixture.ts'
import { checkRateLimits } from './rate-limits.ts'
import { checkSessions } from './sessions.ts'

type Histories = Record<string, Sketch | Call[]>
type Violations = [RegExp, Sketch | Call[]][]

const login = (more?: Partial<Call>) => call('login', 'a', 0, { sees: ['a', 'b', 'c'], ...more })
const logout = (more?: Partial<Call>) =>
  call('logout', 'c', 10, { key: 'v0', sees: ['a', 'b', 'c'], ...more })
const sessions = (at: number, items: string[], by = 'b', quiet?: boolean) =>
  call('sessions', by, at, { items, quiet })
const partition = [fault('partition', [1], 0, 20_000)]
const busy = [{ start: 0, end: 1_000, ms: 0, queuedMs: 400, isPause: false }]
const saturated = (from: number, seconds: number) =>
  Array.from({ length: seconds }, (_, n) => from + 1_000 * n).map((start) => ({
    start,
    end: start + 1_000,
    ms: 0,
    queuedMs: 700,
    isPause: false,
  }))
const replaced = (at: number, ...calls: Call[]): Sketch => ({
  calls,
  runs: [run('a'), killed('b', at - 1), run('c'), run('b2', { start: at, readyAt: at + 1 })],
  faults: [fault('crash', [1], at - 1, at)],
})
const skipping = (reader: string) => [
  login({ end: 500 }),
  login({ id: 'next', start: 5_000, end: 5_001 }),
  sessions(6_000, ['v0'], reader),
]
const olderReader = [run('a'), run('b', { isOlder: true }), run('c')]
const flood = [fault('flood', [0], 0, 20_000)]

test('histories that keep the guarantee of sessions pass', (t) => {
  const kept: Histories = {
    'a login and a logout': [login(), sessions(5, ['v0']), logout(), sessions(20, [])],
    'a logout is in progress': [login(), logout({ end: 30 }), sessions(15, []), sessions(20, ['v0'], 'a')],
    'a session expires': [login(), sessions(90_000, [])],
    'the server is on the other side': {
      calls: [login({ sees: ['a', 'c'] }), sessions(5, [])],
      faults: partition,
    },
    'the server is skipped after a timeout': { calls: skipping('b'), faults: partition },
    'a busy machine delayed the answer': { calls: [login({ end: 500 }), sessions(600, [])], delays: busy },
    'the machine stays busy after a timeout': { calls: skipping('b'), delays: saturated(0, 6) },
    'a server starts during replication': replaced(100, login(), sessions(200, [], 'b2')),
  }
  for (const [name, history] of Object.entries(kept)) t.is(found(checkSessions, history), '', name)
})

test('each violation of sessions is noticed', (t) => {
  const broken: Violations = [
    [/which no server wrote/, [sessions(5, ['v0'])]],
    [/v5 lacks the session v0 4 ms after the login/, [login(), sessions(5, [])]],
    [/v20 has the session v0 9 ms after the logout/, [login(), logout(), sessions(20, ['v0'])]],
    [/lacks the session next/, { calls: skipping('c'), faults: partition }],
    [/v600 lacks/, { calls: [login({ end: 500 }), sessions(600, [], 'c')], faults: partition }],
    [
      /lacks the session next/,
      { calls: skipping('b'), delays: [...saturated(0, 3), ...saturated(4_000, 2)] },
    ],
    [/v600 lacks/, [login({ end: 500 }), sessions(600, [])]],
    [/v5 lacks/, { calls: [login(), sessions(5, [])], faults: [fault('link', [0, 2], 0, 20_000)] }],
    [/v5 lacks/, { calls: [login({ sees: ['a', 'c'] }), sessions(5, [], 'c')], faults: partition }],
    [/v12000 has/, { calls: [login(), logout(), sessions(20, []), sessions(12_000, ['v0'])], faults: flood }],
    [/v12000 lacks/, { calls: [login(), sessions(12_000, [])], runs: olderReader, faults: flood }],
    [/v6000 lacks/, replaced(5_000, login(), sessions(6_000, [], 'b2'))],
    [
      /v50000 has/,
      { calls: [login(), logout({ sees: ['c'] }), sessions(50_000, ['v0'], 'b', true)], faults: partition },
    ],
  ]
  for (const [text, history] of broken) t.regex(found(checkSessions, history), text)
})

test('only a restart without other faults counts towards the floor of restarted servers', (t) => {
  const plain = replaced(5_000, login(), sessions(6_000, ['v0'], 'b2'))
  t.deepEqual(judge(checkSessions, plain).tallies, { 'Sessions, after a restart': { checked: 1 } })
  t.deepEqual(judge(checkSessions, { ...plain, faults: [...partition, ...(plain.faults ?? [])] }).tallies, {
    'Sessions, after a restart among faults': { postponed: 1 },
  })
})

test('a server that restarts after or beside other faults must have the earlier logins and logouts', (t) => {
  const earlier = fault('partition', [1], 5_000, 10_000)
  const beside = fault('block', [2], 19_000, 22_000)
  const wrong: [RegExp, Call[]][] = [
    [/v21000 lacks the session v0/, [login(), sessions(21_000, [], 'b2')]],
    [/v21000 has the session v0/, [login(), logout(), sessions(21_000, ['v0'], 'b2')]],
  ]
  for (const [text, calls] of wrong)
    for (const others of [[earlier], [earlier, beside]]) {
      const { faults = [], ...restart } = replaced(20_000, ...calls)
      const history = { ...restart, faults: [...others, ...faults], episodes: [earlier, beside] }
      t.regex(found(checkSessions, history), text)
      t.deepEqual(judge(checkSessions, history).tallies, {
        'Sessions, after a restart among faults': { checked: 1 },
      })
    }
})

test('a server that restarts during a partition must have the earlier logins after the recovery time', (t) => {
  const listing = (at: number) => {
    const { faults = [], ...restart } = replaced(5_000, login(), sessions(at, [], 'b2'))
    return found(checkSessions, { ...restart, faults: [...partition, ...faults] })
  }
  t.is(listing(52_000), '')
  t.regex(listing(54_000), /v54000 lacks the session v0/)
})

test('a logout may not return, even if a slow request saves the session', (t) => {
  const calls = [
    login(),
    logout(),
    sessions(20, []),
    call('save', 'a', 30, { key: 'v0' }),
    sessions(40, ['v0']),
  ]
  t.regex(found(checkSessions, calls), /v40 has the session v0 29 ms after the logout/)
})

test('outside the core, a change of a session is due at the end of the recovery time', (t) => {
  const listing = (at: number) =>
    found(checkSessions, { calls: [login({ sees: ['a', 'c'] }), sessions(at, [])], faults: partition })
  t.is(listing(52_000), '')
  t.regex(listing(54_000), /v54000 lacks the session v0/)
})

test('the final check covers a writer that has restarted, unless its change cannot have replicated', (t) => {
  const ending = (fate: 'left' | 'killed', at: number) =>
    found(checkSessions, {
      calls: [login(), logout({ sees: ['a', 'c'] }), sessions(29_000, ['v0'], 'b', true)],
      runs: [run('a'), run('b'), { ...killed('c', at), fate }],
      faults: [...partition, fault('crash', [2], at, at)],
    })
  t.regex(ending('killed', 10_000), /v29000 has the session v0/)
  t.regex(ending('left', 100), /v29000 has the session v0/)
  t.is(ending('killed', 100), '')
})

const hit = (by: string, at: number, n: number, more?: Partial<Call>) =>
  call('hit', by, 10_000 + at, { n, from: 'c', ...more })
const stillSkipped = [hit('a', 0, 1, { end: 10_300 }), hit('a', 7_000, 2), hit('b', 7_010, 1)]
/** A partition that is over long before its episode. */
const longEpisode = [fault('partition', [1], 9_000, 20_000), fault('disk', [0], 6_000, 60_000)]
const rolling = (fate: 'left' | 'killed', ...calls: Call[]): Sketch => ({
  calls,
  runs: [run('a'), run('b'), { ...killed('c', 11_000), fate }],
  faults: [fault('rolling', [2], 11_000, 12_000)],
})

test('histories that keep the guarantee of rate limits pass', (t) => {
  const kept: Histories = {
    'hits in turn': [hit('a', 0, 1), hit('b', 10, 2)],
    'concurrent hits': [hit('a', 0, 2, { end: 10_020 }), hit('b', 10, 1)],
    'each side counts': { calls: [hit('a', 0, 1), hit('b', 10, 1)], faults: partition },
    'the owner crashed': rolling('killed', hit('a', 0, 1), hit('b', 5_000, 1, { from: 'b' })),
    'a count is being handed over': rolling('left', hit('a', 900, 1), hit('b', 1_100, 1, { from: 'b' })),
    'a handover includes a hit that then times out': rolling('left', hit('a', 900, 2, { end: 11_200 })),
    'the owner was paused': {
      calls: [hit('a', 0, 1), hit('b', 10, 1)],
      faults: [fault('pause', [2], 0, 20_000)],
    },
    'the owner was slow': { calls: [hit('a', 0, 1, { end: 10_300 }), hit('b', 400, 1)], faults: flood },
    'the machine stays busy after a timeout': { calls: stillSkipped, delays: saturated(10_000, 8) },
    'the owner counted at another member': {
      calls: [hit('a', 0, 1), hit('c', 10, 1, { from: 'b' }), hit('a', 20, 1)],
      faults: partition,
    },
  }
  for (const [name, history] of Object.entries(kept)) t.is(found(checkRateLimits, history), '', name)
})

test('each violation of rate limits is noticed', (t) => {
  const local = [hit('a', 0, 1), hit('b', 10, 1, { end: 10_260 })]
  const broken: Violations = [
    [/counted 1 hits of 'k' instead of 2 to 2/, local],
    [/counted 1 hits/, { calls: local, topology: topologyWith({ delaysMs: [70, 70, 70] }) }],
    [
      /counted 1 hits/,
      { calls: [hit('a', 0, 1), hit('b', 10, 1)], faults: [fault('memory', [0], 0, 20_000)] },
    ],
    [
      /counted 4 hits/,
      {
        calls: [hit('a', 0, 1, { from: 'b' }), hit('b', 10, 2, { end: 10_300 }), hit('a', 400, 4)],
        faults: flood,
      },
    ],
    [/counted 1 hits/, { calls: stillSkipped, delays: saturated(10_000, 2) }],
    [/counted 3 hits/, [hit('a', 0, 1), hit('b', 10, 3)]],
    [/counted 2 hits/, { calls: [hit('a', 0, 2, { end: 10_300 })], faults: flood }],
    [/counted 3 hits/, rolling('left', hit('a', 900, 3, { end: 11_200 }))],
    [/were both hit 1/, [hit('a', 0, 1, { end: 10_020 }), hit('b', 10, 1)]],
    [/counted 1 hits/, rolling('left', hit('a', 0, 1), hit('b', 5_000, 1, { from: 'b' }))],
    [/counted 3 hits/, { calls: [hit('a', 0, 1), hit('b', 10, 3)], faults: partition }],
    [
      /counted 1 hits/,
      { calls: [hit('a', 0, 1), hit('b', 5, 1, { end: 10_300 }), hit('c', 400, 1)], faults: partition },
    ],
    [
      /counted 1 hits/,
      { calls: [hit('a', 0, 1), hit('b', 10, 1)], faults: [fault('link', [0, 1], 0, 20_000)] },
    ],
    [
      /counted 1 hits/,
      { calls: [hit('a', 0, 1), hit('b', 10, 1)], faults: [fault('crash', [3], 0, 20_000)] },
    ],
    [/counted 1 hits/, { calls: [hit('a', 20_000, 1), hit('b', 20_010, 1)], faults: longEpisode }],
    [/counted 1 hits/, { calls: local, faults: flood, topology: topologyWith({ delaysMs: [70, 70, 70] }) }],
  ]
  for (const [text, history] of broken) t.regex(found(checkRateLimits, history), text)
})

/** The client `k` of the server `b`. */
const connected = call('io connected', 'b', 0)
const closed = call('io closed', 'b', 10_000)
const emit = (n: number, tag = 'all') => call('io emit', 'a', 10_000 + n, { n, tag })
const got = (at: number, n: number) => call('io got', 'b', 10_000 + at, { n, from: 'a' })
const list = (op: string, at: number, ...items: string[]) => call(op, 'a', at, { items })
const merging = (at: number) => [members('a', 15_000, 'a', 'c'), members('a', at, 'a', 'b', 'c')]
const elsewhere = (kind: Injected['kind']) => [fault(kind, [2], 9_000, 20_000)]
const later = [fault('partition', [1], 9_000, 20_000)]

test('histories that keep the guarantees of Socket.IO and presence pass', (t) => {
  const kept: Histories = {
    'broadcasts arrive in order': [connected, emit(1), emit(2, 'room'), got(5, 1), got(6, 2)],
    'the client has closed': [connected, closed, emit(1)],
    'the sender was killed': { calls: [connected, emit(1)], runs: [killed('a', 10_002), run('b'), run('c')] },
    'the client closed during a partition': {
      calls: [connected, emit(1), { ...closed, start: 19_000 }],
      faults: later,
    },
    'the server reported a loss': { calls: [connected, emit(1), call('lagged', 'b', 21_000)], faults: later },
    'the sides have not merged yet': {
      calls: [connected, ...merging(29_000), list('online', 30_000)],
      faults: longEpisode,
    },
    'a user stays until its server is declared dead': {
      calls: [connected, ...merging(29_000), list('online', 20_000, 'k')],
      faults: longEpisode,
    },
    'a client has just connected': [
      { ...connected, start: 4_000, end: 4_001 },
      list('io fetch', 5_000),
      list('online', 5_001),
    ],
    'a user stays for the grace time': [
      connected,
      closed,
      list('online', 15_000, 'k'),
      list('online', 19_000),
    ],
    'each side has its own users': { calls: [connected, list('online', 19_000)], faults: later },
  }
  for (const [name, history] of Object.entries(kept)) t.is(found(checkChat, history), '', name)
})

test('each violation of Socket.IO and presence is noticed', (t) => {
  const broken: Violations = [
    [/got number 1 from a, which no server sent/, [connected, got(5, 1)]],
    [/got number 1 from a twice/, [connected, emit(1), got(5, 1), got(6, 1)]],
    [/got number 1 from a after 2/, [connected, emit(1, 'room'), emit(2), got(5, 2), got(6, 1)]],
    [/missed 1 broadcasts/, [connected, emit(1, 'room')]],
    [/missed 1 broadcasts/, { calls: [connected, emit(1)], faults: later }],
    [/missed 1 broadcasts/, { calls: [connected, emit(1, 'room')], faults: later }],
    [
      /missed 1 broadcasts/,
      { calls: [connected, emit(1), { ...closed, start: 19_000 }], faults: elsewhere('partition') },
    ],
    [/io fetch v15000 lacks/, { calls: [connected, list('io fetch', 15_000)], faults: elsewhere('pause') }],
    [/online v15000 lacks/, { calls: [connected, list('online', 15_000)], faults: elsewhere('loss') }],
    [
      /online v15000 lacks/,
      { calls: [connected, call('online', 'b', 15_000)], faults: elsewhere('partition') },
    ],
    [
      /online v30000 lacks/,
      { calls: [connected, ...merging(21_000), list('online', 30_000)], faults: longEpisode },
    ],
    [/online v19000 lacks/, [connected, ...merging(29_000), list('online', 19_000)]],
    [
      /9000 ms after that server was gone/,
      { calls: [connected, ...merging(29_000), list('online', 24_000, 'k')], faults: longEpisode },
    ],
    [
      /9000 ms after it left/,
      { calls: [connected, closed, list('online', 19_000, 'k')], faults: elsewhere('block') },
    ],
    [/Socket.IO: the io fetch v5000 lacks the client k/, [connected, list('io fetch', 5_000)]],
    [
      /Socket.IO: .* has the client k of b 5000 ms after it left/,
      [connected, closed, list('io fetch', 15_000, 'k')],
    ],
    [/online v30000 lacks/, { calls: [connected, list('online', 30_000)], faults: later, runs: olderReader }],
    [/lists a client twice/, [connected, list('online', 5_000, 'k', 'k')]],
    [/Presence: the online v30000 lacks/, { calls: [connected, list('online', 30_000)], faults: later }],
    [/Presence: .* 9000 ms after it left/, [connected, closed, list('online', 19_000, 'k')]],
    [
      /Presence: .* 19900 ms after that server was gone/,
      replaced(10_000, connected, list('online', 30_000, 'k')),
    ],
  ]
  for (const [text, history] of broken) t.regex(found(checkChat, history), text)
})

test('a Socket.IO server may miss an answer only while a server is outside the core', (t) => {
  const timeout = (at: number) => call('io fetch', 'a', at, { result: 'Error', message: 'timeout reached' })
  const warning = (at: number) =>
    call('warning', 'a', at, {
      codes: ['ERR_HEARSAY_TIMEOUT'],
      message: 'Socket.IO namespace /: other servers did not get a message',
    })
  const crash = (...calls: Call[]): Sketch => ({
    calls: [members('a', 11_000, 'a', 'c'), members('c', 11_000, 'a', 'c'), ...calls],
    runs: [run('a'), killed('b', 10_000), run('c')],
    faults: [fault('crash', [1], 10_000, 60_000)],
  })
  for (const miss of [timeout, warning]) {
    t.is(found(checkErrors, { calls: [miss(15_000)], faults: longEpisode }), '')
    t.is(found(checkErrors, crash(miss(10_500))), '')
    t.not(found(checkErrors, { calls: [miss(40_000)], faults: longEpisode }), '')
    t.not(found(checkErrors, crash(miss(40_000))), '')
  }
})
