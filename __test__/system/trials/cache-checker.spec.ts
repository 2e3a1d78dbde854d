import test from 'ava'

interface History {
  calls: object[]
  splits?: object[]
  calms?: object[]
}
const rules = (await import('./cache-checker.mjs' as string)) as {
  check(history: History): string[]
}
const check = (history: History): string[] => rules.check({ splits: [], calms: [], ...history })

/** A call that takes 5 ms. A load or set has the value `v` with its time. Only `b` reads. */
const call = (op: string, at: number, more: object = {}): object => ({
  ...{ op, id: `v${at}`, run: 'a', key: 'k', tag: 't', ttlMs: 100, sees: ['a', 'b'] },
  ...{ start: at, end: at + 5, result: 'ok', ...more },
})
const get = (at: number, value: string, more?: object): object =>
  call('get', at, { run: 'b', value, ...more })
const load = call('load', 0)
const always = [{ start: 0, end: 10_000, key: 'k' }]
const healing = (members: number): object[] => [{ start: 0, end: 100, healsAt: 18, members }]
const unseen = call('delete', 10, { sees: ['a'] })

test('histories that keep the promises pass', (t) => {
  const kept: Record<string, History> = {
    'a get begins during the delete': { calls: [load, call('delete', 10), get(12, 'v0')] },
    'a load begins during the delete': { calls: [call('delete', 10), call('load', 12), get(20, 'v12')] },
    'two sets overlap': { calls: [call('set', 0), call('set', 2), get(20, 'v0')] },
    'others are deleted': {
      calls: [
        load,
        call('delete', 10, { key: 'other' }),
        call('deleteTag', 11, { tag: 'other' }),
        get(20, 'v0'),
      ],
    },
    'the delete failed': {
      calls: [load, call('delete', 10, { result: 'ERR_HEARSAY_TIMEOUT' }), get(20, 'v0')],
    },
    'the reader is on the other side': { calls: [load, unseen, get(20, 'v0')], splits: always },
    'a partition heals': {
      calls: [load, call('delete', 10), get(20, 'v0')],
      splits: healing(3),
    },
    'a copy was under way for long': { calls: [load, call('stall', 50), get(2_000, 'v0')] },
    'an owner stood still': { calls: [load, call('stall', 1), call('load', 2)], calms: always },
  }
  for (const [name, history] of Object.entries(kept)) t.deepEqual(check(history), [], name)
})

test('each broken promise is noticed', (t) => {
  const broken: [RegExp, History][] = [
    ...['delete', 'deleteTag', 'clear', 'set'].map((op): [RegExp, History] => [
      new RegExp(`old value v0, 5 ms after the ${op} v10`),
      { calls: [load, call(op, 10), get(20, 'v0')] },
    ]),
    [/old value v0/, { calls: [call('load', 0, { end: 18 }), call('delete', 10), get(20, 'v0')] }],
    [/old value v0/, { calls: [call('set', 0), call('delete', 10), get(20, 'v0')] }],
    [/old value v0/, { calls: [load, call('delete', 10), get(20, 'v0')], splits: always }],
    [/old value v0/, { calls: [load, unseen, get(20, 'v0')], splits: [{ start: 0, end: 18 }] }],
    [/old value v0/, { calls: [load, call('delete', 10), get(20, 'v0')], splits: healing(2) }],
    [/v7, which nobody loaded or set/, { calls: [load, get(20, 'v7')] }],
    [/v0, which nobody loaded or set/, { calls: [load, get(20, 'v0', { key: 'other' })] }],
    [/1895 ms after its lifetime/, { calls: [load, get(2_000, 'v0')] }],
    [/loaded 2 times/, { calls: [load, call('load', 2)], calms: always }],
    [/failed with ERR_HEARSAY_LOAD/, { calls: [get(0, '', { result: 'ERR_HEARSAY_LOAD' })], calms: always }],
  ]
  for (const [text, history] of broken) t.regex(check(history).join(), text)
})
