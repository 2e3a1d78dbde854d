import test from 'ava'
import type { Call, Run } from '../history.ts'
import { call, fault, found, killed, members, run } from './fixture.ts'
import { checkMessages } from './messages.ts'

const sent = (n: number) => call('broadcast', 'a', n, { n })
const heard = (at: number, n: number, by = 'b') => call('heard', by, at, { n, from: 'a' })
const ran = (by: string, at = 1) => call('ran', by, at, { value: 'v0' })
const request = (more: Partial<Call> = {}, op = 'request') =>
  call(op, 'a', 0, { answers: [{ asked: 'v0', run: 'b' }], ...more })
/** `b` subscribes, and the run reaches its quiet end. */
const WHOLE = [call('subscribed', 'b', -5), call('entries', 'b', 9_000, { quiet: true })]

test('histories that keep the guarantees of messages pass', (t) => {
  const kept: Record<string, Call[]> = {
    'a broadcast arrives': [sent(1), heard(5, 1), call('reached', 'a', 2, { value: 'a 1', n: 1, of: 3 })],
    'a loss is reported': [sent(1), call('lagged', 'b', 5, { n: 1 })],
    'a request is answered': [request(), ran('b')],
    'a request may have run': [request({ result: 'ERR_HEARSAY_TIMEOUT', mayHaveRun: true }), ran('b')],
    'a query runs on two members': [request({}, 'query'), ran('b'), ran('c')],
  }
  for (const [name, calls] of Object.entries(kept)) t.is(found(checkMessages, [...WHOLE, ...calls]), '', name)
})

test('the broadcast of a killed sender must reach all members if it reached one', (t) => {
  const runs = [killed('a', 2), run('b'), run('c')]
  t.is(found(checkMessages, { runs, calls: [...WHOLE, sent(1)] }), '')
  t.regex(
    found(checkMessages, { runs, calls: [...WHOLE, sent(1), heard(5, 1, 'c')] }),
    /b missed 1 broadcasts/,
  )
})

test('a broadcast may not be lost by a subscriber that stops later, nor long before its sender is killed', (t) => {
  const missed = (...runs: Run[]) =>
    found(checkMessages, { runs, calls: [call('subscribed', 'b', -5), sent(1)] })
  t.regex(missed(run('a'), killed('b', 5_000)), /b missed 1 broadcasts/)
  t.regex(missed(killed('a', 5_000), run('b')), /b missed 1 broadcasts/)
  t.is(missed(run('a'), killed('b', 1_000)), '')
})

test('each violation of messages is noticed', (t) => {
  const refused = { result: 'ERR_HEARSAY_UNKNOWN_MEMBER', mayHaveRun: false }
  const twice = [
    { from: 'b', asked: 'v0', run: 'b' },
    { from: 'b', code: 'ERR_HEARSAY_NO_ANSWER' },
  ]
  const broken: [RegExp, Call[]][] = [
    [/got number 1 from a after 1/, [sent(1), heard(5, 1), heard(6, 1)]],
    [/got number 1 from a after 2/, [sent(1), sent(2), heard(5, 2), heard(6, 1)]],
    [/b missed 1 broadcasts and was told of 0/, [sent(1)]],
    [
      /reached 2 of 3 members, but 1 got/,
      [sent(1), heard(5, 1), call('reached', 'a', 2, { value: 'a 1', n: 2, of: 3 })],
    ],
    [/handled v0 before it was sent/, [request(), ran('b', -3)]],
    [/request: v0 may run once/, [request(), ran('b'), ran('c')]],
    [/send: v0 may run once/, [call('send', 'a', 0), ran('b'), ran('b', 2)]],
    [/mayHaveRun: false, and was handled by \[b\]/, [request(refused), ran('b')]],
    [/without trying another/, [request(refused, 'any')]],
    [/request: v0 got .*handled by \[c\]/, [request(), ran('c')]],
    [/request: v0 got \[\], and was handled by \[\]/, [request({ answers: [] }, 'charge')]],
    [/query: v0 got/, [request({ answers: twice }, 'query'), ran('b')]],
  ]
  for (const [text, calls] of broken) t.regex(found(checkMessages, [...WHOLE, ...calls]), text)
})

test('a name may answer a query twice only while the caller still lists its previous process', (t) => {
  const answers = [
    { from: 'b', asked: 'v0', run: 'b2' },
    { from: 'b', code: 'ERR_HEARSAY_NO_ANSWER' },
  ]
  const noticedAt = (at: number) =>
    found(checkMessages, {
      calls: [members('a', at, 'a', 'b2'), request({ answers }, 'query'), ran('b2')],
      runs: [run('a'), killed('b', -5), run('b2', { start: -4 })],
      faults: [fault('crash', [1], -5, -4)],
    })
  t.is(noticedAt(1), '')
  t.regex(noticedAt(-1), /query: v0 got/)
})

test('a sender that leaves during a partition must still reach its own side', (t) => {
  const runs = [run('a', { stoppedAt: 50, end: 50, fate: 'left' }), run('b'), run('c')]
  const missed = (slot: number) =>
    found(checkMessages, { runs, calls: [...WHOLE, sent(1)], faults: [fault('partition', [slot], 0, 100)] })
  t.is(missed(1), '')
  t.regex(missed(2), /b missed 1 broadcasts/)
})
